/** Tests the queue of queries that are waiting for a reader. */

import { expect, test } from "vitest";
import { PooledQuery } from "../../../../src/engine/supervisor/readers/pooled-query.ts";
import { QueryQueue } from "../../../../src/engine/supervisor/readers/query-queue.ts";
import { randomOf } from "../../../support/runner/random.ts";

function queue() {
  const waiting = new QueryQueue(() => 0);
  const owner = {
    fetched: () => {},
    stepped: () => {},
    runningMs: () => 0,
    cancelled: (query: PooledQuery) => waiting.remove(query),
    released: (query: PooledQuery) => waiting.rejoin(query),
  };
  const sink = { chunk: () => {}, failed: () => {} };
  const make = (isHeld = false) => {
    const limits = { deadlineMs: 1_000, window: 1, isHeld };
    return new PooledQuery(new Uint8Array(1), limits, { sink, owner });
  };
  const add = (isHeld = false) => {
    const query = make(isHeld);
    waiting.add(query);
    return query;
  };
  return { waiting, add };
}

function takeAll(waiting: QueryQueue): PooledQuery[] {
  const taken: PooledQuery[] = [];
  for (let query = waiting.first(); query !== null; query = waiting.first()) {
    waiting.shift();
    taken.push(query);
  }
  return taken;
}

test("queries leave the queue in order, and requeued queries go first", () => {
  const { waiting, add } = queue();
  const [one, two, three] = [add(), add(), add()];
  expect(waiting.first()).toBe(one);
  waiting.shift();
  expect(waiting.first()).toBe(two);
  waiting.shift();
  waiting.putBack([one, two]);
  expect(waiting.size).toBe(3);
  expect(takeAll(waiting)).toEqual([one, two, three]);
  expect([waiting.size, waiting.first()]).toEqual([0, null]);
});

test("a held query can be overtaken, counts towards the queue size, and is requeued at the back", () => {
  const { waiting, add } = queue();
  const [held, late, next] = [add(true), add(), add()];
  late.hold(true);
  expect(waiting.first()).toBe(next);
  expect(waiting.size).toBe(3);
  const after = add();
  held.hold(false);
  expect(takeAll(waiting)).toEqual([next, after, held]);
  expect(waiting.size).toBe(1);
  late.cancel();
  expect([waiting.size, waiting.drain()]).toEqual([0, []]);
});

test("a query that is released before others overtake it keeps its place", () => {
  const { waiting, add } = queue();
  const [one, two] = [add(true), add()];
  one.hold(false);
  expect(takeAll(waiting)).toEqual([one, two]);
});

test("drain() returns all unfinished queries", () => {
  const { waiting, add } = queue();
  const [held, gone, here] = [add(true), add(), add()];
  expect(waiting.first()).toBe(gone);
  gone.cancel();
  expect(new Set(waiting.drain())).toEqual(new Set([held, here]));
  expect([waiting.size, waiting.first()]).toEqual([0, null]);
  held.cancel();
  here.hold(true);
  here.hold(false);
  expect([waiting.size, waiting.first()]).toEqual([0, null]);
});

test("random additions, cancellations and removals give the same order as a plain list", () => {
  const random = randomOf(5);
  const { waiting, add } = queue();
  let model: PooledQuery[] = [];
  for (let step = 0; step < 20_000; step += 1) {
    model.push(add());
    const choice = random();
    const victim = model[Math.floor(random() * model.length)];
    if (choice < 0.6 && victim !== undefined) {
      victim.cancel();
      model = model.filter((query) => query !== victim);
    } else if (choice > 0.9) {
      const taken: PooledQuery[] = [];
      for (let query = waiting.first(); query !== null && taken.length < 7; ) {
        waiting.shift();
        taken.push(query);
        query = waiting.first();
      }
      expect(taken).toEqual(model.slice(0, 7));
      model = model.slice(7);
      if (choice > 0.95) {
        waiting.putBack(taken);
        model = [...taken, ...model];
      }
    }
    if (step % 50 === 0) expect(waiting.size).toBe(model.length);
  }
  expect(takeAll(waiting)).toEqual(model);
});
