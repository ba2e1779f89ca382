/** Tests restarting the log after a snapshot, including under power cuts. */

import { describe, expect, test } from "vitest";
import { EntryIndex } from "../../src/log/entry-index.ts";
import type { SimulatedDisk } from "../sim/disk.ts";
import { Bench, describeEntry, entry, hard } from "./harness.ts";

const SMALL = { segmentBytes: 1024, cacheBytes: 500 };
type Log = ReturnType<Bench["open"]>;

function filled(count: number, seed = 1): { bench: Bench; log: Log } {
  const bench = new Bench(seed);
  const log = bench.open(SMALL);
  for (let index = 1; index <= count; index += 1) bench.append(log, hard(2), [entry(index, 2)]);
  return { bench, log };
}

function restart(bench: Bench, log: Log, index: number, term: number): void {
  let isDone = false;
  log.restart({ index, term }, () => {
    isDone = true;
  });
  bench.run();
  expect(isDone).toBe(true);
}

/** Formats the base and the entries as text. */
function content(log: Log): string {
  const [first, last] = [log.firstIndex(), log.lastIndex()];
  const entries = first > last ? [] : log.entries(first, last + 1, 1e9);
  return [`${first - 1}/${log.term(first - 1)}`, ...entries.map(describeEntry)].join("\n");
}

function segments(disk: SimulatedDisk): number {
  return disk.paths().filter((path) => path.endsWith(".wal")).length;
}

describe("restarting the log", () => {
  test.each([
    ["far beyond its end", 500],
    ["just after its end", 41],
    ["at its end", 40],
    ["in the middle with a different term", 20],
  ])("restarting the log %s empties it, and later entries follow the new base", (_where, at) => {
    const { bench, log } = filled(40);
    restart(bench, log, at, 3);
    expect(segments(bench.disk)).toBeLessThan(4);
    for (const reader of [log, bench.open(SMALL)]) {
      expect(content(reader)).toBe(`${at}/3`);
      expect([reader.firstIndex(), reader.lastIndex()]).toEqual([at + 1, at]);
      expect(() => reader.term(at - 1)).toThrow(/is not in the log/);
      expect(() => reader.term(at + 1)).toThrow(/is not in the log/);
    }
    const again = bench.open(SMALL);
    for (let index = at + 1; index <= at + 30; index += 1) {
      bench.append(again, hard(4), [entry(index, 4)]);
    }
    const expected = Array.from({ length: 30 }, (_, k) => describeEntry(entry(at + 1 + k, 4)));
    for (const reader of [again, bench.open(SMALL)]) {
      expect(content(reader)).toBe([`${at}/3`, ...expected].join("\n"));
    }
  });

  test("a restart can be batched with earlier and later appends", () => {
    const { bench, log } = filled(5);
    log.append(hard(3), [entry(6, 3), entry(7, 3)], () => {});
    log.restart({ index: 6, term: 4 }, () => {});
    log.append(hard(5), [entry(7, 5), entry(8, 5)], () => {});
    expect(content(log)).toBe(
      ["6/4", ...[7, 8].map((at) => describeEntry(entry(at, 5)))].join("\n"),
    );
    const before = content(log);
    bench.run();
    expect(content(log)).toBe(before);
    const opened = bench.open(SMALL);
    expect(content(opened)).toBe(before);
    expect(opened.hardState).toEqual(hard(5));
  });

  test("restarting at an index before the log's base throws", () => {
    const { bench, log } = filled(40);
    log.compactTo(30, () => {});
    bench.run();
    expect(() => log.restart({ index: 29, term: 9 }, () => {})).toThrow(/must not go backwards/);
  });

  test("a power cut during a restart leaves either the old log or the new one", () => {
    const bench = new Bench(8);
    const log = bench.open(SMALL);
    const states: string[] = [content(log)];
    const moments: { disk: SimulatedDisk; acknowledged: number; started: number }[] = [];
    let acknowledged = 0;
    const drain = (): void => {
      do moments.push({ disk: bench.disk.clone(), acknowledged, started: states.length - 1 });
      while (bench.step());
    };
    const begin = (act: (done: () => void) => void): void => {
      const at = states.length;
      act(() => {
        acknowledged = at;
      });
      states.push(content(log));
    };
    let term = 1;
    for (let round = 0; round < 6; round += 1) {
      for (let count = 0; count < 8; count += 1) {
        const next = entry(log.lastIndex() + 1, term);
        begin((done) => log.append(null, [next], done));
        if (count % 3 !== 0) drain();
      }
      term += 1;
      // Restart after, at and before the end of the log, with an append in the same write.
      const at = { index: log.lastIndex() + ([90, 0, -3][round % 3] as number), term };
      begin((done) => log.restart(at, done));
      begin((done) => log.append(hard(term), [entry(at.index + 1, term)], done));
      drain();
    }
    expect(acknowledged).toBe(states.length - 1);
    let seed = 0;
    let old = 0;
    for (const moment of moments) {
      for (let fate = 0; fate < 4; fate += 1) {
        seed += 1;
        const after = new Bench(seed, moment.disk);
        after.disk.crash();
        const found = states.lastIndexOf(content(after.open(SMALL)), moment.started);
        expect(
          found,
          `acknowledged ${moment.acknowledged}, started ${moment.started}`,
        ).toBeGreaterThanOrEqual(moment.acknowledged);
        old += found < moment.started ? 1 : 0;
      }
    }
    expect(old).toBeGreaterThan(20);
    // The next compaction deletes the segments that a pending append still needed.
    log.compactTo(log.lastIndex(), () => {});
    bench.run();
    expect(segments(bench.disk)).toBeLessThan(6);
  });
});

describe("the tail of a log", () => {
  test("tailFrom() matches a naive count on a large log", () => {
    const random = new Bench(9).random;
    const sizes = [0];
    const index = new EntryIndex({ index: 0, term: 0 });
    for (let at = 1; at <= 20_000; at += 1) {
      sizes.push(Math.floor(random.next() * 50));
      index.put(at, 1, sizes[at] as number);
    }
    index.rebase({ index: 4_321, term: 1 });
    for (let round = 0; round < 200; round += 1) {
      const [entries, bytes] = [random.next() * 20_000, random.next() * 500_000];
      let from = 20_001;
      let left = bytes;
      while (from > 4_322 && 20_001 - from + 1 <= entries) {
        left -= sizes[from - 1] as number;
        if (left < 0) break;
        from -= 1;
      }
      expect(index.tailFrom(entries, bytes)).toBe(from);
    }
  });

  test("tailFrom() respects both the entry limit and the byte limit", () => {
    const { log } = filled(40);
    const size = entry(40, 2).payload.length;
    expect(log.tailFrom(10, 1e9)).toBe(31);
    expect(log.tailFrom(1e9, 1e9)).toBe(1);
    expect(log.tailFrom(1e9, 3 * size)).toBe(38);
    expect(log.tailFrom(1e9, 3 * size - 1)).toBe(39);
    expect(log.tailFrom(0, 1e9)).toBe(41);
    expect(log.tailFrom(5, 0)).toBe(41);
  });
});
