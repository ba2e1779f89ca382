import { expect, test } from "vitest";
import { TickTimer } from "../../src/node/consensus/tick-timer.ts";
import { Clock } from "./fakes.ts";

function aTimer(ticksUntilDue: number) {
  const clock = new Clock();
  const counts = { ticks: 0, sweeps: 0, timers: 0 };
  /** Time for which the process was paused, during which no timer fires. */
  const paused = { ms: 0 };
  const delays: number[] = [];
  const timer = new TickTimer({
    environment: {
      monotonicMs: () => clock.environment.monotonicMs() + paused.ms,
      after(delayMs, run) {
        counts.timers += 1;
        return clock.environment.after(delayMs, run);
      },
    },
    tickMs: 50,
    ticksUntilDue: () => ticksUntilDue,
    tick: () => counts.ticks++,
    sweep(lateMs) {
      counts.sweeps += 1;
      delays.push(lateMs);
    },
  });
  timer.start();
  return { clock, counts, delays, paused, timer };
}

test.each([
  [1, 21],
  [4, 6],
  [100, 6],
])("if every %i ticks are due, a second has 20 ticks, 5 sweeps and %i timers", (due, timers) => {
  const { clock, counts } = aTimer(due);
  clock.advance(1_010);
  expect(counts).toEqual({ ticks: 20, sweeps: 5, timers });
});

test("ticks that are delivered before an input are not delivered again", () => {
  const { clock, counts, timer } = aTimer(4);
  clock.advance(160);
  timer.catchUp();
  timer.catchUp();
  expect(counts.ticks).toBe(3);
  clock.advance(50);
  expect(counts.ticks).toBe(4);
});

test("a pause of the process counts only as the ticks that were due", () => {
  const { clock, counts, paused, timer } = aTimer(4);
  paused.ms = 60_000;
  timer.catchUp();
  clock.advance(210);
  timer.catchUp();
  expect(counts.ticks).toBe(4);
});

test("a sweep receives the longest delay of the timer since the previous sweep", () => {
  const { clock, delays, paused } = aTimer(1);
  clock.advance(60);
  paused.ms = 700;
  clock.advance(350);
  expect(delays).toEqual([700, 0]);
});

test("a stopped timer neither ticks nor sweeps", () => {
  const { clock, counts, timer } = aTimer(4);
  timer.stop();
  clock.advance(1_000);
  expect(counts).toMatchObject({ ticks: 0, sweeps: 0 });
});
