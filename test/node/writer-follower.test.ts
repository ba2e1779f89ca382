import { expect, it } from "vitest";
import { WriterFollower } from "../../src/node/writer-driver/writer-follower.ts";
import { SharedState } from "../../src/node/writer-driver/writer-state.ts";
import { Clock, FakeLog } from "./fakes.ts";

function setUp(isReadLocally: boolean) {
  const clock = new Clock();
  const log = new FakeLog();
  log.terms.push(1);
  const shared = new SharedState();
  shared.applicable = 1;
  let isDue = false;
  const events = { broken: (error: Error) => expect.fail(error.message) };
  const parts = { log, environment: clock.environment, isReadLocally, admit: () => 1, events };
  const follower = new WriterFollower(parts, shared, () => {
    isDue = true;
  });
  /** Applies a batch and returns the milliseconds until the next batch is due, capped at 100. */
  const throttleMs = (afterBatch = () => {}): number => {
    isDue = false;
    follower.catchUp(false);
    follower.endBatch();
    afterBatch();
    let ms = 0;
    for (; !isDue && ms < 100; ms += 1) clock.advance(1);
    return ms;
  };
  return { clock, follower, throttleMs };
}

it("a follower applies entries every 25 ms, or every 5 ms while stale reads are arriving", () => {
  const { clock, follower, throttleMs } = setUp(false);
  expect(throttleMs()).toBe(25);
  follower.recordStaleRead();
  expect(throttleMs()).toBe(5);
  clock.advance(1_000);
  expect(throttleMs()).toBe(25);
});

it("a stopped follower does not schedule another batch", () => {
  const { follower, throttleMs } = setUp(false);
  expect(throttleMs(() => follower.stop())).toBe(100);
});

it("a follower always uses the short interval if the application reads its file directly", () => {
  expect(setUp(true).throttleMs()).toBe(5);
});
