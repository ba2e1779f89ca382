/**
 * A turn is one event loop callback and its microtasks. The calls of a turn count as those of one
 * caller (turn-order.ts), so callers whose responses arrive together resume in separate turns.
 */

import { Deque } from "../../std/deque.ts";
import { nextTick } from "../../std/timers.ts";

const RESOLVED = Promise.resolve();
/** The functions that wait for a turn of their own. */
const waiting = new Deque<() => void>();
const cleanups: (() => void)[] = [];
let count = 0;
let current = 0;

/** Identifies the running turn. It is 0 until something begins the turn. */
export function currentTurn(): number {
  return current;
}

/** Begins a turn, unless one is running. */
export function beginTurn(): void {
  if (current !== 0) return;
  current = ++count;
  void RESOLVED.then(scheduleEnd);
}

export function atTurnEnd(cleanup: () => void): void {
  beginTurn();
  cleanups.push(cleanup);
}

/** Calls a function after the running turn, and after the turns that are already waiting. */
export function inOwnTurn(run: () => void): void {
  beginTurn();
  waiting.push(run);
}

function scheduleEnd(): void {
  // A `nextTick` callback scheduled from a microtask runs after all microtasks.
  nextTick(endTurn);
}

function endTurn(): void {
  while (cleanups.length > 0) cleanups.pop()?.();
  current = 0;
  const next = waiting.shift();
  if (next === undefined) return;
  beginTurn();
  next();
}
