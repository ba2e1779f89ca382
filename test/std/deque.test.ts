/** Checks `CancellableQueue` against a plain array. */

import { expect, test } from "vitest";
import { CancellableQueue } from "../../src/std/deque.ts";
import { randomOf } from "../support/runner/random.ts";

interface Item {
  readonly id: number;
  isCancelled: boolean;
}

function cancellable(): CancellableQueue<Item> {
  return new CancellableQueue<Item>(({ isCancelled }) => isCancelled);
}

function cancel(queue: CancellableQueue<Item>, item: Item): void {
  item.isCancelled = true;
  queue.cancelled();
}

test("items that are not cancelled are dequeued exactly once and in order", () => {
  const random = randomOf(11);
  const queue = cancellable();
  let model: Item[] = [];
  for (let id = 1; id <= 20_000; id += 1) {
    const item = { id, isCancelled: false };
    queue.push(item);
    model.push(item);
    const victim = model[Math.floor(random() * model.length)];
    if (victim !== undefined && random() < 0.7) {
      cancel(queue, victim);
      model = model.filter((one) => one !== victim);
    }
    if (random() < 0.2) expect(queue.shift()).toBe(model.shift());
    if (id % 100 === 0) expect(queue.size).toBe(model.length);
  }
  expect(queue.removeWhere(() => true)).toEqual(model);
  expect(queue.length).toBe(0);
});

test("cancelled items do not accumulate in a queue that is never consumed", () => {
  const queue = cancellable();
  const kept = Array.from({ length: 100 }, (_, id) => ({ id, isCancelled: false }));
  for (const item of kept) queue.push(item);
  let most = 0;
  for (let id = 100; id < 50_000; id += 1) {
    const item = { id, isCancelled: false };
    queue.push(item);
    cancel(queue, item);
    most = Math.max(most, queue.length);
  }
  expect(most).toBeLessThanOrEqual(2 * kept.length + 1);
  expect(queue.removeWhere(() => true)).toEqual(kept);
});
