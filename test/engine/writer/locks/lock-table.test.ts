import fc from "fast-check";
import { beforeEach, expect, test } from "vitest";
import { type LockMode, LockTable } from "../../../../src/engine/writer/locks/lock-table.ts";
import { cases } from "../../../support/cases.ts";

let table: LockTable;
beforeEach(() => {
  table = new LockTable();
});

const row = (key: number | string) =>
  new Map<string, LockMode>([
    ["t", "shared"],
    [`${key}`, "row"],
  ]);
const WHOLE = new Map<string, LockMode>([["t", "whole"]]);
const blocked = (by: number, ...wake: number[]) => ({ kind: "blocked", by, wake });

test("owners get a row in the order in which they have asked for it", () => {
  expect([1, 2, 3].map((id) => table.acquire(id, row(7)))).toEqual([null, blocked(1), blocked(2)]);
  table.release(1);
  expect([4, 3, 2].map((id) => table.acquire(id, row(7)))).toEqual([blocked(3), blocked(2), null]);
});

test.for([
  [100, 5],
  [0, 500],
] as const)(
  "lock holders that arrive every %i ms overtake a waiter at most %i times",
  ([everyMs, most]) => {
    table.advanceTo(0);
    table.acquire(2, row(0));
    expect(table.acquire(1, row(0))).toEqual(blocked(2));
    let id = 3;
    for (; id < 1_000; id += 1) {
      table.advanceTo((id - 2) * everyMs);
      table.acquire(id, row(id));
      table.acquire(id, row(0));
      table.release(id - 1);
      if (table.acquire(1, row(0)) === null) break;
      expect(table.acquire(id, row(0))).toBeNull();
    }
    expect(id).toBeGreaterThan(3);
    expect(id - 3).toBeLessThanOrEqual(most);
  },
);

test("a lock in another table gives no head start over a write that waits for a whole table", () => {
  table.acquire(1, row(1));
  expect(table.check(2, WHOLE)).toEqual(blocked(1));
  table.acquire(3, new Map([["other", "shared"]]));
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

test.each([2, 3, 5])("the request that closes a cycle of %i rows is a deadlock", (count) => {
  for (let id = 1; id <= count; id += 1) table.acquire(id, row(id));
  for (let id = 1; id < count; id += 1)
    expect(table.acquire(id, row(id + 1))).toEqual(blocked(id + 1));
  expect(table.acquire(count, row(1))).toBe("deadlock");
});

test("a request for a whole table goes ahead of the owners that are waiting for it", () => {
  for (const id of [1, 2]) table.acquire(id, row(id));
  expect([table.acquire(1, WHOLE), table.acquire(2, WHOLE)]).toEqual([blocked(2), null]);
});

test("a request for a row wakes its holder if that is only waiting for a whole table", () => {
  for (const id of [1, 2]) table.acquire(id, row(id));
  table.acquire(1, WHOLE);
  expect([table.acquire(2, row(1)), table.acquire(1, WHOLE)]).toEqual([blocked(1, 1), null]);
});

test("a write for a whole table does not overtake a holder that is only queueing behind it", () => {
  table.acquire(1, row(1));
  table.acquire(2, row(2));
  table.acquire(3, row(1));
  expect(table.check(4, WHOLE)).toEqual(blocked(2));
  table.release(1);
  expect([table.acquire(3, row(1)), table.acquire(3, WHOLE)]).toEqual([null, blocked(4)]);
  table.release(2);
  expect([table.check(4, WHOLE), table.acquire(3, WHOLE)]).toEqual([blocked(3, 3), null]);
});

test("of two owners that need a whole table, the one with the later rowid goes ahead", () => {
  for (const id of [1, 2]) {
    table.acquire(id, row(id));
    table.hold(id, `new ${id}`);
  }
  const outcomes = [2, 1, 2].map((id) => table.acquire(id, WHOLE));
  expect(outcomes).toEqual([blocked(1), blocked(2, 2), null]);
});

test("every owner finishes, and only those that take rows out of order are deadlocked", () => {
  const steps = fc.array(fc.integer({ min: 0, max: 4 }), { minLength: 1, maxLength: 4 });
  const plans = fc.array(fc.record({ steps, holds: fc.boolean() }), { maxLength: 7 });
  const check = fc.property(
    plans,
    fc.boolean(),
    fc.infiniteStream(fc.nat()),
    (all, isOrdered, choices) => {
      const locks = new LockTable();
      const owners = all.map(({ steps, holds }, at) => {
        const sorted = steps.filter((key) => key > 0).sort();
        const left = steps.map((key) => (isOrdered && key > 0 ? (sorted.shift() as number) : key));
        return { id: at + 1, holds, left, by: 0 };
      });
      for (let turn = 0; owners.length > 0; turn += 1) {
        const ready = owners.filter(({ by }) => !owners.some(({ id }) => id === by));
        expect([ready.length > 0, turn < 500]).toEqual([true, true]);
        const owner = ready[Number(choices.next().value) % ready.length] as (typeof owners)[number];
        const [key] = owner.left;
        const needs = key ? row(key) : WHOLE;
        const outcome =
          key === undefined ? null : locks[owner.holds ? "acquire" : "check"](owner.id, needs);
        if (outcome === "deadlock") expect(isOrdered).toBe(false);
        if (outcome === "deadlock" || key === undefined || (outcome === null && !owner.holds)) {
          locks.release(owner.id);
          owners.splice(owners.indexOf(owner), 1);
        } else if (outcome === null) {
          owner.left.shift();
          if (Number(choices.next().value) % 2 === 0) locks.hold(owner.id, `new ${turn}`);
        } else {
          for (const other of owners) if (outcome.wake.includes(other.id)) other.by = 0;
          owner.by = outcome.by;
        }
      }
      expect(locks.isEmpty).toBe(true);
    },
  );
  fc.assert(check, { numRuns: cases(1_000) });
});
