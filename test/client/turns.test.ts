/** Tests how optimistic transactions take turns at a contended step. */

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { Turns } from "../../src/client/transaction/turns.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";

// The client's own timers are not affected by fake timers, so they are mocked.
vi.mock("../../src/std/timers.ts", () => ({
  setTimeout: (run: () => void, delayMs: number) => setTimeout(run, delayMs),
  clearTimeout: (timer: NodeJS.Timeout) => clearTimeout(timer),
  performance: { now: () => performance.now() },
}));

const read = (id: number) =>
  encodeBatch([{ sql: "SELECT balance FROM account WHERE id = ?", args: [id] }]);
const insert = (note: string) =>
  encodeBatch([{ sql: "INSERT INTO history(note) VALUES (?)", args: [note] }]);

let turns: Turns;

beforeEach(() => {
  vi.useFakeTimers();
  turns = new Turns();
});

afterEach(() => {
  vi.useRealTimers();
});

/** Takes a turn and appends `name` to `order` when the turn begins. */
async function take(order: string[], name: string): Promise<() => void> {
  const end = await turns.take(read(1));
  order.push(name);
  return end ?? (() => {});
}

test("transactions wait for each other only at a step that has previously caused a conflict", async () => {
  expect(turns.take(read(1))).toBeNull();
  turns.conflicted(read(1));
  expect(turns.take(read(2))).toBeNull();
  const order: string[] = [];
  const end = await take(order, "first");
  const second = take(order, "second");
  const third = take(order, "third");
  await vi.advanceTimersByTimeAsync(100);
  expect(order).toEqual(["first"]);
  end();
  (await second)();
  (await third)();
  expect(order).toEqual(["first", "second", "third"]);
});

test("a conflict in one database does not delay the same step in another", () => {
  turns.conflicted(read(1), "acme");
  expect([turns.take(read(1)), turns.take(read(1), "beta")]).toEqual([null, null]);
  expect(turns.take(read(1), "acme")).not.toBeNull();
});

test("an idle transaction delays the transactions queued behind it only briefly", async () => {
  turns.conflicted(read(1));
  const order: string[] = [];
  const end = await take(order, "idle");
  void take(order, "second");
  await vi.advanceTimersByTimeAsync(200);
  expect(order).toEqual(["idle", "second"]);
  end();
  await take(order, "third");
  expect(order).toHaveLength(3);
});

test("steps that are no longer contended are evicted to make room for others", () => {
  for (let id = 0; id < 1_000; id += 1) turns.conflicted(read(id));
  turns.conflicted(read(1_000));
  expect(turns.take(read(1_000))).toBeNull();
  vi.advanceTimersByTime(1_001);
  turns.conflicted(read(1_000));
  expect(turns.take(read(1_000))).not.toBeNull();
});

test("inserts into the same table take turns regardless of their values", async () => {
  turns.conflicted(insert("a"));
  expect(turns.take(insert("b"))).not.toBeNull();
});

test("a step is no longer considered contended some time after its last conflict", async () => {
  turns.conflicted(read(1));
  await vi.advanceTimersByTimeAsync(2_000);
  (await turns.take(read(1)))?.();
  expect(turns.take(read(1))).toBeNull();
});
