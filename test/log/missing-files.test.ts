/**
 * An open log must stop acknowledging appends once another program deletes, moves or replaces its
 * files.
 */

import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { LogMissingError } from "../../src/log/errors.ts";
import { FsDisk } from "../../src/log/fs-disk.ts";
import { MARKER_NAME } from "../../src/log/marker.ts";
import { openLog } from "../../src/log/open-log.ts";
import { segmentName } from "../../src/log/segment.ts";
import type { Log } from "../../src/ports/log.ts";
import { entry, hard } from "./harness.ts";

let home = "";
let log: Log;
let disk: FsDisk;

const data = (...names: string[]) => join(home, "data", ...names);
const older = (...names: string[]) => join(home, "older", ...names);
const FIRST = segmentName(1);
const ACTIVE = segmentName(2);

/** Appends an entry. Resolves to the log's error, or to null if the append was acknowledged. */
function append(bytes = 10): Promise<Error | null> {
  return new Promise((resolve) => {
    log.onFailure = resolve;
    const payload = Buffer.alloc(bytes, 1);
    log.append(hard(1, 1), [entry(log.lastIndex() + 1, 1, payload)], () => resolve(null));
  });
}

beforeEach(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-missing-"));
  disk = new FsDisk();
  log = openLog({ dir: data("log"), nodeId: 1, segmentBytes: 4096, disk });
  await append(3_000);
  await append(2_000);
  await expect
    .poll(() => existsSync(data("log", segmentName(3))), { interval: 2, timeout: 20_000 })
    .toBe(true);
  cpSync(data(), older(), { recursive: true });
  await append();
});

afterEach(async () => {
  await new Promise<void>((resolve) => log.close(resolve));
  rmSync(home, { recursive: true, force: true });
});

/**
 * Removes a file and makes sure that the directory's timestamp changes, even if the log modified it
 * within the same clock tick.
 */
function remove(name: string): void {
  rmSync(data("log", name));
  const { mtimeMs } = statSync(data("log"));
  for (let attempt = 0; statSync(data("log")).ctimeMs === mtimeMs && attempt < 1e6; attempt += 1) {
    utimesSync(data("log"), 1, 1);
  }
}

const FAULTS: Record<string, () => void> = {
  "the data directory is deleted": () => rmSync(data(), { recursive: true }),
  "the log directory is renamed": () => renameSync(data("log"), data("moved")),
  "only an empty mount point is left": () => {
    renameSync(data(), join(home, "volume"));
    mkdirSync(data());
  },
  "the data directory is replaced by a copy": () => {
    renameSync(data(), join(home, "moved"));
    renameSync(older(), data());
  },
  "the active segment is deleted": () => remove(ACTIVE),
  "the active segment loses its end": () => truncateSync(data("log", ACTIVE), 4_000),
  "the active segment is truncated": () => truncateSync(data("log", ACTIVE)),
  "the active segment is overwritten by an older copy": () =>
    writeFileSync(data("log", ACTIVE), readFileSync(older("log", ACTIVE))),
  "an earlier segment is deleted": () => remove(FIRST),
  "an identity file is deleted": () => remove("meta.b"),
};

describe.each(Object.entries(FAULTS))("when %s", (_, inject) => {
  test("the next append is not acknowledged and no files are created", async () => {
    inject();
    const before = readdirSync(home, { recursive: true });
    expect(await append()).toBeInstanceOf(LogMissingError);
    expect(readdirSync(home, { recursive: true })).toEqual(before);
  });

  test("the next append is not acknowledged, even if the directory was unchanged for long", async () => {
    log.checkFiles();
    disk.wallMs = () => Date.now() + 2_000;
    log.checkFiles();
    inject();
    expect(await append()).toBeInstanceOf(LogMissingError);
  });

  test("an idle log detects the problem at its next check", () => {
    log.onFailure = () => {};
    expect(log.checkFiles()).toBe(true);
    inject();
    expect(log.checkFiles()).toBe(false);
  });
});

test("a deleted segment is detected even if the directory's recent timestamp does not change", async () => {
  disk.directoryVersionNow = () => "recent";
  log.checkFiles();
  rmSync(data("log", ACTIVE));
  expect(await append()).toBeInstanceOf(LogMissingError);
});

test("compaction, identity updates and unrelated files are not mistaken for missing files", async () => {
  writeFileSync(data("log", "notes.txt"), "");
  for (let round = 0; round < 4; round += 1) {
    await new Promise<void>((resolve) => log.compactTo(log.lastIndex(), resolve));
    await new Promise<void>((resolve) =>
      log.setIdentity({ ...log.identity, votesFrom: round }, resolve),
    );
    expect(await append(3_000)).toBeNull();
    expect(log.checkFiles()).toBe(true);
  }
  expect(existsSync(data("log", MARKER_NAME))).toBe(false);
});
