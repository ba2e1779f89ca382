import fc from "fast-check";
import { beforeEach, expect, test } from "vitest";
import { LockHistory } from "../../../../src/engine/writer/locks/lock-history.ts";
import type { Lock, LockNeeds } from "../../../../src/engine/writer/locks/lock-set.ts";
import { type Deadlock, LockTable } from "../../../../src/engine/writer/locks/lock-table.ts";
import { cases } from "../../../support/runner/cases.ts";

let table: LockTable;
let deadlocks: Deadlock[];

function reset(): void {
  deadlocks = [];
  table = new LockTable({ history: new LockHistory(), deadlocked: (one) => deadlocks.push(one) });
}
beforeEach(reset);

const row = (key: number, writes = true, name = "t") =>
  new Map<string, Lock>([
    [name, { mode: "intent", table: name, writes }],
    [`${name} ${key}`, { mode: "row", table: name, writes }],
  ]);
const read = (key: number, name = "t") => row(key, false, name);
const whole = (writes: boolean) =>
  new Map<string, Lock>([["t", { mode: "whole", table: "t", writes }]]);
const [WHOLE, SCAN] = [whole(true), whole(false)];
const blocked = (by: number, wake?: number) => ({ kind: "blocked", by, wake });

test("owners get a row in the order in which they have asked for it", () => {
  expect([1, 2, 3].map((id) => table.acquire(id, row(7)))).toEqual([null, blocked(1), blocked(2)]);
  table.release(1);
  expect([4, 3, 2].map((id) => table.acquire(id, row(7)))).toEqual([blocked(3), blocked(2), null]);
});

test.for([
  [499, 1],
  [500, 2],
] as const)("a lock holder that arrives %i ms after a waiter waits for owner %i", ([ms, by]) => {
  table.acquire(1, row(0));
  table.acquire(2, row(0));
  table.timeMs = ms;
  table.acquire(3, row(3));
  expect(table.acquire(3, row(0))).toEqual(blocked(by));
  table.release(1);
  expect(table.acquire(2, row(0))).toEqual(by === 1 ? blocked(3) : null);
});

test("a plain write waits only for the holder of a row, and not for its recent queue", () => {
  table.acquire(2, row(2));
  for (const id of [1, 2]) table.acquire(id, row(0));
  expect(table.check(3, row(0))).toEqual(blocked(1));
  table.release(1);
  expect([table.acquire(2, row(0)), table.check(3, row(0))]).toEqual([blocked(3), null]);
});

test("a lock in another table gives no head start over a write that waits for a whole table", () => {
  table.acquire(1, row(1));
  expect(table.check(2, WHOLE)).toEqual(blocked(1));
  table.acquire(3, row(3, true, "other"));
  expect(table.acquire(3, row(3))).toEqual(blocked(2));
});

test("new transactions do not overtake a write that waits for a whole table", () => {
  table.acquire(1, row(1));
  expect(table.check(2, WHOLE)).toEqual(blocked(1));
  expect(table.acquire(3, row(3))).toEqual(blocked(2));
  expect([table.acquire(1, row(4)), table.check(4, row(5))]).toEqual([null, null]);
  table.release(1);
  expect(table.check(2, WHOLE)).toBeNull();
  table.release(2);
  expect(table.acquire(3, row(3))).toBeNull();
});

test.each([2, 3, 5])("the request that closes a cycle of %i written rows goes ahead", (count) => {
  for (let id = 1; id <= count; id += 1) table.acquire(id, row(id));
  for (let id = 1; id < count; id += 1)
    expect(table.acquire(id, row(id + 1))).toEqual(blocked(id + 1));
  expect(table.acquire(count, row(1))).toBeNull();
  expect(deadlocks).toMatchObject([{ owners: [count, 1], table: "t" }]);
});

/** What an owner holds, and what the other one needs of it. */
type Clash = readonly [held: LockNeeds, needed: LockNeeds];

test.for<[string, string, Clash, Clash]>([
  ["a scan", "a read of a row", [row(1), SCAN], [read(2, "u"), read(2, "u")]],
  ["a read of a read row", "one of a written row", [read(1), read(1)], [row(2), read(2)]],
  ["a read of a written row", "a write of a read row", [row(1), read(1)], [read(2), row(2)]],
  ["a write of a table", "one of a row", [row(1), WHOLE], [row(2, true, "u"), row(2, true, "u")]],
  [
    "a read in a table that is only read",
    "one in a table whose rows are updated after a read",
    [read(1), read(1)],
    [read(2, "updated"), read(2, "updated")],
  ],
  [
    "a read of a row that was last only read",
    "one of another row in its table",
    [read(8, "updated"), read(8, "updated")],
    [read(2, "updated"), read(2, "updated")],
  ],
  [
    "a read in a table that is rarely updated after a read",
    "one in a table that often is",
    [read(1, "updated"), read(1, "updated")],
    [read(2, "often"), read(2, "often")],
  ],
  [
    "a read of a row that no transaction writes",
    "one that was last only read in an updated table",
    [read(1), read(1)],
    [read(8, "updated"), read(8, "updated")],
  ],
  [
    "a read of an unknown row",
    "one of a row in its table that was last updated",
    [read(2, "updated"), read(2, "updated")],
    [read(9, "updated"), read(9, "updated")],
  ],
])("in a deadlock, %s goes ahead rather than %s, whichever comes first", ([, , weak, strong]) => {
  for (const isWeakFirst of [true, false]) {
    reset();
    table.acquire(9, read(9, "updated"));
    table.acquire(9, row(9, true, "updated"));
    table.acquire(9, read(8, "updated"));
    for (const needs of [read(9, "often"), row(9, true, "often")]) table.acquire(9, needs);
    table.release(9);
    table.acquire(1, strong[0]);
    table.acquire(2, weak[0]);
    if (isWeakFirst) expect(table.acquire(1, weak[1])).toEqual(blocked(2));
    expect(table.acquire(2, strong[1])).toEqual(blocked(1, isWeakFirst ? 1 : undefined));
    expect(table.acquire(1, weak[1])).toBeNull();
  }
});

test("an owner that has gone ahead to read a row lets the other reader finish before it writes", () => {
  for (const id of [1, 2]) table.acquire(id, read(id, `t${id}`));
  table.acquire(1, read(2, "t2"));
  expect(table.acquire(2, read(1, "t1"))).toBeNull();
  expect(table.acquire(2, row(1, true, "t1"))).toEqual(blocked(1, 1));
});

test("a write for a whole table does not overtake a holder that is only queueing behind it", () => {
  table.acquire(1, row(1));
  table.acquire(2, row(2, true, "u"));
  const both = new Map([...row(2, true, "u"), ...WHOLE]);
  expect([table.check(3, both), table.acquire(2, row(2))]).toEqual([blocked(1), blocked(3)]);
  table.release(1);
  expect([table.check(3, both), table.acquire(2, row(2))]).toEqual([blocked(2, 2), null]);
});

test("of two owners that write a whole table, the one with the later rowid goes ahead", () => {
  for (const id of [1, 2]) {
    table.acquire(id, row(id));
    table.reserve(id, `new ${id}`, "t");
  }
  const outcomes = [2, 1, 2].map((id) => table.acquire(id, WHOLE));
  expect(outcomes).toEqual([blocked(1), blocked(2, 2), null]);
});

interface Plan {
  readonly steps: readonly LockNeeds[];
  readonly holds: boolean;
}

/**
 * Runs the plans as a node does, which resends a request only when it is woken.
 * @returns the number of requests
 */
function run(plans: readonly Plan[], choose: (count: number, turn: number) => number): number {
  const owners = plans.map(({ steps, holds }, at) => ({
    id: at + 1,
    holds,
    left: [...steps],
    by: 0,
  }));
  let requests = 0;
  for (let turn = 0; owners.length > 0; turn += 1) {
    const ready = owners.filter(({ by }) => by === 0);
    expect([ready.length > 0, turn < 5_000]).toEqual([true, true]);
    const owner = ready[choose(ready.length, turn)] as (typeof owners)[number];
    const [needs] = owner.left;
    const outcome = needs && table[owner.holds ? "acquire" : "check"](owner.id, needs);
    if (outcome !== undefined) requests += 1;
    if (outcome === undefined || (outcome === null && !owner.holds)) {
      table.release(owner.id);
      owners.splice(owners.indexOf(owner), 1);
      for (const other of owners) if (other.by === owner.id) other.by = 0;
    } else if (outcome === null) {
      owner.left.shift();
      if (turn % 3 > 0) table.reserve(owner.id, `new ${turn}`, "t");
    } else {
      for (const other of owners) if (other.id === outcome.wake) other.by = 0;
      owner.by = outcome.by;
    }
  }
  expect(table.isEmpty).toBe(true);
  return requests;
}

test.for([
  ["read", SCAN],
  ["write", WHOLE],
] as const)("100 owners that insert and then %s the table ask a few times each", ([, needs]) => {
  const plans = Array.from({ length: 100 }, (_, id) => ({ steps: [row(id), needs], holds: true }));
  expect(run(plans, (count, turn) => (turn < 100 ? turn : turn % count))).toBeLessThan(500);
});

test("every owner finishes, and none goes ahead if all take their rows in order", () => {
  const step = fc.record({ key: fc.integer({ min: 0, max: 4 }), writes: fc.boolean() });
  const steps = fc.array(step, { minLength: 1, maxLength: 4 });
  const plans = fc.array(fc.record({ steps, holds: fc.boolean() }), { maxLength: 7 });
  const choices = fc.infiniteStream(fc.nat());
  const check = fc.property(plans, fc.boolean(), choices, (all, isOrdered, stream) => {
    reset();
    const given = all.map(({ steps, holds }) => ({
      holds,
      steps: (isOrdered ? steps.toSorted((one, other) => one.key - other.key) : steps).map(
        ({ key, writes }) => (key > 0 || isOrdered ? row(key, writes) : whole(writes)),
      ),
    }));
    run(given, (count) => Number(stream.next().value) % count);
    if (isOrdered) expect(deadlocks).toEqual([]);
    for (const { owners } of deadlocks) expect(all[owners[0] - 1]?.holds).toBe(true);
  });
  fc.assert(check, { numRuns: cases(1_000) });
});
