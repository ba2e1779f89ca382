/** Tests the log on a real file system. */

import {
  constants,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { LogCorruptionError } from "../../src/log/errors.ts";
import { FsDisk } from "../../src/log/fs-disk.ts";
import { openLog } from "../../src/log/open-log.ts";
import type { Log } from "../../src/ports/log.ts";
import { describeEntry, entry, hard } from "./harness.ts";

let dir = "";

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-log-"));
});

afterEach(() => {
  rmSync(dir, { recursive: true, force: true });
});

async function append(log: Log, from: number, to: number): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    log.onFailure = reject;
    for (let index = from; index < to; index += 1) {
      log.append(hard(1, 1, index - 1), [entry(index, 1)], () => {
        if (index === to - 1) resolve();
      });
    }
  });
}

/** Creates a disk that behaves as it would on the given platform. */
function diskOf(platform: string): FsDisk {
  vi.stubGlobal("process", Object.create(process, { platform: { value: platform } }));
  const disk = new FsDisk();
  vi.unstubAllGlobals();
  return disk;
}

const close = (log: Log): Promise<void> => new Promise((resolve) => log.close(resolve));

test.for([
  ["linux", true],
  ["darwin", false],
] as const)(
  "a log file is opened with O_DSYNC only on Linux (platform: %s, O_DSYNC: %s)",
  { tags: ["linux"] },
  ([platform, isSynchronous]) => {
    const path = join(dir, "a");
    writeFileSync(path, "");
    const file = diskOf(platform).openNow(path);
    const fd = readdirSync("/proc/self/fd").find((name) => {
      return name !== "0" && linkOf(name) === path;
    });
    const flags = /^flags:\s+(\d+)/m.exec(readFileSync(`/proc/self/fdinfo/${fd}`, "utf8"))?.[1];
    file.closeNow();
    expect((Number.parseInt(flags ?? "", 8) & constants.O_DSYNC) !== 0).toBe(isSynchronous);
  },
);

function linkOf(fd: string): string {
  try {
    return readlinkSync(`/proc/self/fd/${fd}`);
  } catch {
    return "";
  }
}

describe.each(["linux", "darwin"])("with durable writes as implemented on %s", (platform) => {
  test("a log is unchanged after it is closed and reopened", async () => {
    const options = {
      dir: join(dir, "deep", "log"),
      nodeId: 4,
      disk: diskOf(platform),
      segmentBytes: 4096,
      cacheBytes: 1_000,
    };
    const log = openLog(options);
    for (let index = 1; index <= 200; index += 20) await append(log, index, index + 20);
    const identity = { ...log.identity, clusterId: "a".repeat(32), phase: "formed", members: [4] };
    await new Promise<void>((resolve) => {
      log.setIdentity({ ...identity, phase: "formed" }, resolve);
    });
    await close(log);
    const again = openLog(options);
    expect(again.identity).toEqual(identity);
    expect(again.hardState).toEqual(hard(1, 1, 199));
    expect(again.entries(1, 201, 1e9).map(describeEntry)).toEqual(
      Array.from({ length: 200 }, (_, at) => describeEntry(entry(at + 1, 1))),
    );
    await append(again, 201, 210);
    await close(again);
    const names = readdirSync(options.dir);
    expect(names.filter((name) => name.endsWith(".new"))).toEqual([]);
    expect(names.filter((name) => name.endsWith(".wal")).length).toBeGreaterThan(5);
  });
});

test("opening a log fails if the path is a file", async () => {
  const file = join(dir, "file");
  writeFileSync(file, "");
  for (const path of [file, join(file, "below")]) {
    expect(() => openLog({ dir: path, nodeId: 1 })).toThrow(
      expect.objectContaining({
        name: "LogOpenError",
        code: "NOT_A_DIRECTORY",
      }),
    );
  }
});

test("opening a log fails if the directory cannot be created", async () => {
  expect(() => openLog({ dir: "/proc/balsa/log", nodeId: 1 })).toThrow(
    expect.objectContaining({
      name: "LogOpenError",
      code: "UNUSABLE_DIRECTORY",
    }),
  );
});

test("opening a log with a corrupt segment fails and changes nothing", async () => {
  const log = openLog({ dir, nodeId: 1, segmentBytes: 4096 });
  await append(log, 1, 50);
  await close(log);
  const before = readdirSync(dir);
  const path = join(dir, "00000001.wal");
  const disk = new FsDisk();
  const file = disk.openNow(path);
  file.writeNow(Buffer.from("?"), 300);
  file.closeNow();
  expect(() => openLog({ dir, nodeId: 1 })).toThrow(LogCorruptionError);
  expect(readdirSync(dir)).toEqual(before);
});
