import { expect, it } from "vitest";
import { WriterFollower } from "../../src/node/writer-driver/writer-follower.ts";
import { WriterProgress } from "../../src/node/writer-driver/writer-state.ts";
import { Clock, FakeLog } from "./fakes.ts";

function setUp(isReadLocally: boolean, entries = 1) {
  const clock = new Clock();
  const log = new FakeLog();
  log.terms.push(...new Array<number>(entries).fill(1));
  const progress = new WriterProgress();
  progress.applicable = entries;
  let isDue = false;
  const events = { broken: (error: Error) => expect.fail(error.message) };
  const parts = {
    log,
    environment: clock.environment,
    isReadLocally,
    admit: () => entries,
    events,
  };
  const follower = new WriterFollower(parts, progress, () => {
    isDue = true;
  });
  /** Applies a batch and returns the milliseconds until the next batch is due, capped at 200. */
  const throttleMs = (afterBatch = () => {}, batchMs = 0): number => {
    isDue = false;
    follower.catchUp(false);
    clock.advance(batchMs);
    follower.endBatch(entries);
    afterBatch();
    let ms = batchMs;
    for (; !isDue && ms < 200; ms += 1) clock.advance(1);
    return ms;
  };
  return { clock, progress, follower, throttleMs };
}

it("a follower that serves reads applies entries every 25 ms, or every 5 ms while stale reads are arriving", () => {
  const { clock, progress, follower, throttleMs } = setUp(false, 8);
  progress.readUntilMs = Number.POSITIVE_INFINITY;
  expect(throttleMs()).toBe(25);
  follower.recordStaleRead(clock.environment.monotonicMs());
  expect(throttleMs()).toBe(5);
  clock.advance(1_000);
  expect(throttleMs()).toBe(25);
});

it("a busy follower that serves no reads applies entries every 100 ms, or more often if its batches are slow", () => {
  expect(setUp(false, 7).throttleMs()).toBe(25);
  const { throttleMs } = setUp(false, 8);
  expect(throttleMs()).toBe(100);
  expect(throttleMs(() => {}, 40)).toBe(75);
  expect(throttleMs()).toBe(100);
});

it("a stopped follower does not schedule another batch", () => {
  const { follower, throttleMs } = setUp(false);
  expect(throttleMs(() => follower.cancelThrottle())).toBe(200);
});

it("a follower always uses the short interval if the application reads its file directly", () => {
  expect(setUp(true).throttleMs()).toBe(5);
});

it("a follower reports a long write while it applies it, and for as long again to catch up", () => {
  const { clock, follower } = setUp(false);
  const apply = (index: number, leaderMs: number) => {
    follower.applying(index, leaderMs);
    clock.advance(60_000);
    follower.applying(index, leaderMs);
  };
  apply(1, 0);
  expect(follower.longWrite).toBeUndefined();
  apply(2, 40_000);
  clock.advance(60_000);
  expect(follower.longWrite).toEqual({ index: 2, leaderMs: 40_000, elapsedMs: 60_000 });
  clock.advance(6_000);
  expect(follower.longWrite).toBeUndefined();
});
