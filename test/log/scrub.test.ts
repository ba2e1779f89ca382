/** Tests the background scrub of sealed segments. */

import { mkdtempSync, openSync, readFileSync, rmSync, writeSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, expect, test } from "vitest";
import { LogCorruptionError } from "../../src/log/errors.ts";
import { openLog } from "../../src/log/open-log.ts";
import type { SegmentedLog } from "../../src/log/segmented-log.ts";
import type { SimulatedDisk } from "../sim/disk.ts";
import { Bench, entry, hard } from "./harness.ts";

const HOUR_MS = 3_600_000;
const OPTIONS = { segmentBytes: 2048, cacheBytes: 0, scrubIntervalMs: HOUR_MS };

function advance(bench: Bench, ms: number): void {
  const end = bench.scheduler.nowMs + ms;
  while (bench.scheduler.step(end));
}

/** Creates a log with many segments and collects the failures that it reports. */
function filled(options = OPTIONS): { bench: Bench; log: SegmentedLog; failures: Error[] } {
  const bench = new Bench(11);
  const log = bench.open(options);
  const failures: Error[] = [];
  log.onFailure = (error) => failures.push(error);
  for (let index = 1; index <= 60; index += 1) {
    log.append(hard(1), [entry(index, 1, Buffer.alloc(index * 3, `entry ${index} `))], () => {});
    advance(bench, 10);
  }
  return { bench, log, failures };
}

function segments(disk: SimulatedDisk): string[] {
  return disk.paths().filter((path) => path.endsWith(".wal"));
}

/** Returns the offset just past the last nonzero byte. */
function usedBytes(bytes: Uint8Array): number {
  return Buffer.from(bytes).findLastIndex((byte) => byte !== 0) + 1;
}

describe("the scrub", () => {
  test("the scrub reads every sealed segment once per interval, pausing between reads, and finds no corruption", () => {
    const { bench, failures } = filled();
    const reads: { path: string; atMs: number }[] = [];
    bench.disk.onOperation = (operation, path) => {
      if (operation === "read") reads.push({ path, atMs: bench.scheduler.nowMs });
      return null;
    };
    advance(bench, HOUR_MS + 60_000);
    const sealed = segments(bench.disk).slice(0, -2);
    expect(sealed.length).toBeGreaterThan(5);
    expect(reads.map(({ path }) => path)).toEqual(sealed);
    for (const [at, read] of reads.entries()) {
      const before = reads[at - 1];
      if (before !== undefined) expect(read.atMs - before.atMs).toBeGreaterThanOrEqual(50);
    }
    advance(bench, 2 * HOUR_MS);
    expect(reads).toHaveLength(3 * sealed.length);
    expect(failures).toEqual([]);
  });

  test("the scrub detects a flipped bit in any written byte, fails the log and leaves a marker", () => {
    const { bench } = filled();
    const [, second] = segments(bench.disk) as [string, string];
    const used = usedBytes(bench.disk.content(second));
    expect(used).toBeGreaterThan(1_000);
    for (let at = 0; at < used; at += 7) {
      const copy = new Bench(at, bench.disk);
      const log = copy.open(OPTIONS);
      const failures: Error[] = [];
      log.onFailure = (error) => failures.push(error);
      copy.disk.flipBit(second, at, at % 8);
      advance(copy, HOUR_MS + 60_000);
      expect(failures, `byte ${at}`).toHaveLength(1);
      expect(failures[0]).toBeInstanceOf(LogCorruptionError);
      // The marker still applies even if the disk returns the correct bytes again.
      copy.disk.flipBit(second, at, at % 8);
      copy.disk.crash();
      expect(() => copy.open(OPTIONS)).toThrow(LogCorruptionError);
    }
  });

  test("the scrub uses the next segment's checksum chain to detect batches missing from the end of a segment", () => {
    const { bench, failures } = filled();
    const [, second, third] = segments(bench.disk) as [string, string, string];
    const bytes = Buffer.from(bench.disk.content(second));
    const last = bytes.lastIndexOf("BTCH");
    expect(last).toBeGreaterThan(128);
    for (let at = last; at < bytes.length; at += 1) {
      for (let bit = 0; bit < 8; bit += 1) {
        if (((bytes[at] as number) >> bit) & 1) bench.disk.flipBit(second, at, bit);
      }
    }
    advance(bench, HOUR_MS + 60_000);
    expect(failures).toMatchObject([
      { file: third, reason: expect.stringMatching(/before it is missing/) },
    ]);
  });

  test("the scrub reports an unreadable sector as corruption", () => {
    const { bench, failures } = filled();
    const error = Object.assign(new Error("EIO: i/o error, read"), { code: "EIO" });
    bench.disk.onOperation = (operation) => (operation === "read" ? error : null);
    advance(bench, HOUR_MS + 1_000);
    expect(failures).toMatchObject([{ code: "LOG_CORRUPTED" }]);
  });

  test("the log can be compacted and closed at any point during a scrub", () => {
    for (let stop = 0; stop < 60; stop += 1) {
      const { bench, log, failures } = filled();
      const isOpen = new Set(segments(bench.disk));
      let reading = "";
      bench.disk.onOperation = (operation, path) => {
        if (operation === "remove") {
          expect(reading, path).not.toBe(path);
          isOpen.delete(path);
        }
        if (operation === "read") {
          expect(isOpen.has(path), path).toBe(true);
          reading = path;
          return 20;
        }
        return null;
      };
      bench.disk.onCompleted = (operation) => {
        if (operation === "read") reading = "";
      };
      // Advance to just before the scrub starts.
      advance(bench, HOUR_MS - 1 - bench.scheduler.nowMs);
      for (let step = 0; step < stop; step += 1) bench.step();
      log.compactTo(20 + (stop % 30), () => {});
      for (let step = 0; step < 12; step += 1) bench.step();
      let closed = false;
      log.close(() => {
        closed = true;
        isOpen.clear();
      });
      advance(bench, HOUR_MS);
      expect(closed).toBe(true);
      bench.disk.onOperation = () => null;
      expect(failures).toEqual([]);
      expect(bench.open(OPTIONS).lastIndex()).toBe(60);
    }
  });
});

test("the scrub detects a modified byte in a real file while the log is open", async () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-scrub-"));
  const options = { dir, nodeId: 1, segmentBytes: 4096, cacheBytes: 0, scrubIntervalMs: 20 };
  const log = openLog(options);
  const halted = new Promise<Error>((resolve) => {
    log.onFailure = resolve;
  });
  for (let index = 1; index <= 40; index += 1) {
    const payload = Buffer.alloc(300, `entry ${index} `);
    await new Promise<void>((done) => log.append(null, [entry(index, 1, payload)], done));
  }
  const path = join(dir, "00000002.wal");
  const at = readFileSync(path).indexOf("entry ");
  writeSync(openSync(path, "r+"), "X", at);
  expect(await halted).toMatchObject({ code: "LOG_CORRUPTED", file: path });
  await new Promise<void>((done) => log.close(done));
  expect(() => openLog(options)).toThrow(LogCorruptionError);
  expect(JSON.parse(readFileSync(join(dir, "poisoned.json"), "utf8"))).toMatchObject({
    kind: "damaged",
    file: path,
  });
  rmSync(dir, { recursive: true });
});
