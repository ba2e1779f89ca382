import { expect, test } from "vitest";
import { EntryRanges, type PlannedBase, planCoverage } from "../../src/archive/planner.ts";
import { randomOf } from "../support/runner/random.ts";

const copy = (index: number, missing: PlannedBase["missing"] = null) => ({ index, missing });
const range = (first: number, last: number) => ({ first, last });

test("missing log objects are reported as a gap even if no base copy follows", () => {
  expect(planCoverage([copy(2)], [range(3, 4), range(7, 9)])).toEqual({
    parts: [{ first: 2, last: 4, bases: [copy(2)] }],
    gaps: [{ first: 5, last: 9, reason: null }],
  });
  expect(planCoverage([copy(2)], [range(3, 4)], 6).gaps).toEqual([
    { first: 5, last: 6, reason: null },
  ]);
});

test("a declared gap does not account for entries that were lost before it", () => {
  const bases = [copy(2), copy(20, { first: 10, reason: "dropped" })];
  expect(planCoverage(bases, [range(3, 4)]).gaps).toEqual([
    { first: 5, last: 9, reason: null },
    { first: 10, last: 20, reason: "dropped" },
  ]);
});

test("an entry is restorable if and only if a base copy and all entries since that copy exist", () => {
  const random = randomOf(1);
  const below = (count: number) => Math.floor(random() * count);
  for (let round = 0; round < 500; round += 1) {
    const bases = Array.from({ length: below(4) }, () => copy(1 + below(30)));
    const firsts = Array.from({ length: below(12) }, () => 1 + below(30));
    const log = firsts.map((first) => range(first, first + below(6)));
    const has = (index: number) => log.some(({ first, last }) => first <= index && index <= last);
    const { parts } = planCoverage(bases, log);
    let isRestorable = false;
    for (let index = 1; index <= 40; index += 1) {
      isRestorable = bases.some((base) => base.index === index) || (isRestorable && has(index));
      expect(parts.some(({ first, last }) => first <= index && index <= last)).toBe(isRestorable);
    }
  }
});

test("six months of log objects are stored as a single range", () => {
  const ranges = new EntryRanges();
  for (let index = 1; index <= 1_500_000; index += 1) ranges.add(range(index, index));
  expect([...ranges]).toEqual([range(1, 1_500_000)]);
});
