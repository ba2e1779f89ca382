/** Simulates a crash after each disk operation, with every subset of the unsynced sectors. */

import { describe, expect, test } from "vitest";
import { LogCorruptionError } from "../../src/log/errors.ts";
import type { CrashChoices, SimulatedDisk } from "../sim/disk.ts";
import { stride } from "../support/runner/cases.ts";
import { Bench, contentOf, entry, Model, type Step, script } from "./harness.ts";

/** All subsets are tried if there are at most this many dirty sectors. */
const ALL_SUBSETS_UP_TO = 6;

interface Moment {
  readonly disk: SimulatedDisk;
  /** The number of steps that had been acknowledged and started at this moment. */
  readonly acknowledged: number;
  readonly started: number;
}

/** Runs the steps, some of which share a sync, and copies the disk after each operation. */
function record(steps: readonly Step[], seed: number): Moment[] {
  const bench = new Bench(seed);
  const moments: Moment[] = [];
  let acknowledged = 0;
  let started = 0;
  let seen = -1;
  const keep = (): void => {
    if (seen === bench.disk.operations) return;
    seen = bench.disk.operations;
    moments.push({ disk: bench.disk.clone(), acknowledged, started });
  };
  const log = bench.open();
  const next = (): void => {
    for (let burst = 1 + Math.floor(bench.random.next() * 3); burst > 0; burst -= 1) {
      const step = steps[started];
      if (step === undefined) return;
      started += 1;
      log.append(step.hardState, step.entries, () => {
        acknowledged += 1;
        if (acknowledged === started) next();
      });
    }
  };
  next();
  keep();
  while (bench.step()) keep();
  expect(acknowledged).toBe(steps.length);
  return moments;
}

/**
 * Yields the combinations of sectors that survive a crash. A segment that is being prepared holds
 * only zeros, so its sectors are picked at random.
 */
function* fates(disk: SimulatedDisk, random: () => number): Generator<CrashChoices> {
  const dirty = disk.unsynced().filter(({ path }) => !path.endsWith(".new"));
  const changes = disk.unsyncedDirectoryChanges;
  for (let kept = 0; kept <= changes; kept += 1) {
    const directoryChanges = (): number => kept;
    const latest = new Map(
      dirty.map(({ path, sector, states }) => [`${path}:${sector}`, states - 1]),
    );
    const keepBy = (keeps: (at: number) => boolean): CrashChoices => {
      const kept = new Set(
        dirty.flatMap(({ path, sector }, at) => (keeps(at) ? [`${path}:${sector}`] : [])),
      );
      const sector = (path: string, at: number, states: number): number => {
        const name = `${path}:${at}`;
        if (path.endsWith(".new")) return Math.floor(random() * states);
        return kept.has(name) ? (latest.get(name) as number) : 0;
      };
      return { directoryChanges, sector };
    };
    if (dirty.length <= ALL_SUBSETS_UP_TO) {
      for (let subset = 0; subset < 2 ** dirty.length; subset += 1) {
        yield keepBy((at) => ((subset >> at) & 1) === 1);
      }
      continue;
    }
    yield keepBy(() => true);
    yield keepBy(() => false);
    for (let one = 0; one < dirty.length; one += 1) {
      yield keepBy((at) => at === one);
      yield keepBy((at) => at !== one);
    }
    for (let count = 0; count < 8; count += 1) yield keepBy(() => random() < 0.5);
  }
}

/**
 * Opens the log and checks that it contains every acknowledged step and no step that was never
 * started.
 */
function check(bench: Bench, model: Model, moment: Moment): void {
  const log = bench.open();
  const content = contentOf(log);
  const from = model.parts(moment.acknowledged);
  const to = model.parts(moment.started);
  for (let parts = from; parts <= to; parts += 1) if (model.states[parts] === content) return;
  const found = model.states.indexOf(content);
  expect.unreachable(`parts ${from} to ${to} of the script, but found ${found}:\n${content}`);
}

describe("after a power cut", () => {
  test("F1: no acknowledged entry is lost in a power cut at any operation, whichever unsynced sectors survive", () => {
    const steps = script(4, 200);
    const model = new Model();
    for (const step of steps) model.add(step);
    let tried = 0;
    for (const moment of record(steps, 1)) {
      const random = new Bench(tried).random;
      for (const fate of fates(moment.disk, () => random.next())) {
        const bench = new Bench(tried, moment.disk);
        bench.disk.crash(fate);
        check(bench, model, moment);
        tried += 1;
      }
    }
    expect(tried).toBeGreaterThan(1_000);
  });

  test("a log is usable after a power cut, and a second power cut during recovery loses nothing", () => {
    const steps = script(9, 60, 400);
    const model = new Model();
    for (const step of steps) model.add(step);
    let seed = 0;
    let cuts = 0;
    for (const moment of record(steps, 2)) {
      for (let attempt = 0; attempt < 3; attempt += 1) {
        seed += 1;
        const bench = new Bench(seed, moment.disk);
        bench.disk.crash();
        const opened = bench.disk.operations;
        const copy = new Bench(seed, bench.disk);
        const log = copy.open();
        cuts += copy.broken().length > 0 ? 1 : 0;
        const last = log.lastIndex();
        const term = log.hardState.currentTerm + 1;
        copy.append(log, { ...log.hardState, currentTerm: term }, [entry(last + 1, term)]);
        copy.close(log);
        const again = copy.open();
        expect(again.lastIndex()).toBe(last + 1);
        expect(again.hardState.currentTerm).toBe(term);
        // Cut the power again at a random operation during recovery.
        const limit = 1 + Math.floor(bench.random.next() * (copy.disk.operations - opened));
        bench.disk.onOperation = (_operation, _path, count) =>
          count - opened > limit ? new Error("power cut") : null;
        try {
          bench.open();
        } catch (error) {
          expect(error).toHaveProperty("message", "power cut");
        }
        bench.disk.onOperation = () => null;
        bench.disk.crash();
        check(bench, model, moment);
      }
    }
    expect(cuts).toBeGreaterThan(30);
  });
});

describe("after the process was killed", () => {
  test("entries that a killed process left in the page cache become durable when the log is opened", () => {
    const steps = script(6, 40);
    let seed = 0;
    for (const moment of record(steps, 5)) {
      seed += 1;
      const bench = new Bench(seed, moment.disk);
      bench.disk.kill();
      const content = contentOf(bench.open());
      bench.disk.crash({ sector: () => 0, directoryChanges: () => 0 });
      expect(contentOf(bench.open())).toBe(content);
    }
    expect(seed).toBeGreaterThan(50);
  });
});

describe("a payload that is almost all zeros", () => {
  const options = { segmentBytes: 4096 };
  const sparse = Buffer.alloc(2_500);
  sparse[700] = 4;
  sparse[1_666] = 128;

  function written(): { bench: Bench; model: Model; before: Moment } {
    const bench = new Bench(7);
    const model = new Model();
    const log = bench.open(options);
    const first = {
      hardState: { currentTerm: 1, votedFor: 1, commitIndex: 0 },
      entries: [entry(1, 1)],
    };
    model.add(first);
    bench.append(log, first.hardState, first.entries);
    const second = {
      hardState: null,
      entries: [entry(2, 1, sparse), entry(3, 1, Buffer.alloc(600))],
    };
    model.add(second);
    log.append(null, second.entries, () => {});
    const before = { disk: bench.disk.clone(), acknowledged: 1, started: 2 };
    bench.run();
    return { bench, model, before };
  }

  test("a payload of zeros is read back unchanged from the disk", () => {
    const { bench, model } = written();
    expect(contentOf(bench.open(options))).toBe(model.now);
  });

  test("a flipped bit in a payload of zeros is reported as corruption, not as a torn write", () => {
    const { bench } = written();
    const path = "log/00000001.wal";
    const length = bench.disk.content(path).findLastIndex((byte) => byte !== 0) + 1;
    expect(length).toBeGreaterThan(3_000);
    for (let at = 0; at < length * 8; at += stride(23)) {
      const copy = new Bench(1, bench.disk);
      copy.disk.flipBit(path, at >> 3, at % 8);
      expect(() => copy.open(options), `bit ${at}`).toThrow(LogCorruptionError);
    }
  });

  test("a torn write with a payload of zeros is not reported as corruption", () => {
    const { model, before } = written();
    const random = new Bench(8).random;
    const kept = new Set<number>();
    for (const fate of fates(before.disk, () => random.next())) {
      const bench = new Bench(1, before.disk);
      bench.disk.crash(fate);
      const log = bench.open(options);
      const parts = model.states.indexOf(contentOf(log));
      expect([2, 4]).toContain(parts);
      kept.add(parts);
    }
    expect([...kept].sort()).toEqual([2, 4]);
  });
});

describe("a flipped bit", () => {
  /**
   * Opens the log with one bit flipped. The log must either have the same content or fail with a
   * typed error.
   */
  function flip(
    disk: SimulatedDisk,
    path: string,
    at: number,
    expected: (content: string) => boolean,
    bit = (at * 7 + (at >> 3)) % 8,
  ) {
    const bench = new Bench(1, disk);
    bench.disk.flipBit(path, at, bit);
    try {
      const content = contentOf(bench.open());
      expect(expected(content), `${path} byte ${at} bit ${bit}: other content`).toBe(true);
      return "unchanged";
    } catch (error) {
      if (!(error instanceof LogCorruptionError)) throw error;
      return "refused";
    }
  }

  test("a flipped bit anywhere in any file is either reported or harmless", () => {
    const steps = script(3, 30, 120);
    const model = new Model();
    for (const step of steps) model.add(step);
    const { disk } = record(steps, 3).at(-1) as Moment;
    disk.crash();
    let refused = 0;
    for (const path of disk.paths()) {
      const bits = disk.content(path).length * 8;
      for (let at = 0; at < bits; at += stride(61)) {
        const result = flip(disk, path, at >> 3, (content) => content === model.now, at % 8);
        if (result === "refused") refused += 1;
      }
    }
    expect(refused).toBeGreaterThan(400);
  });

  test("a flipped bit in an acknowledged batch is reported even if a torn write follows it", () => {
    const steps = script(5, 30, 200);
    const model = new Model();
    for (const step of steps) model.add(step);
    const moments = record(steps, 4).filter(
      ({ acknowledged, started }) => acknowledged > 10 && acknowledged < started,
    );
    let tried = 0;
    for (const moment of moments) {
      const fallen = new Bench(tried, moment.disk).disk;
      fallen.crash();
      const from = model.parts(moment.acknowledged);
      const allowed = new Set(model.states.slice(from, model.parts(moment.started) + 1));
      for (const path of fallen.paths()) {
        const size = fallen.content(path).length;
        for (let at = tried % 41; at < size; at += 41) {
          flip(fallen, path, at, (content) => allowed.has(content));
          tried += 1;
        }
      }
    }
    expect(tried).toBeGreaterThan(300);
  });
});
