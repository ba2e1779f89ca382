/**
 * Makes optimistic transactions take turns at a step that recently caused a conflict, such as a
 * read of a hot row. Otherwise, many transactions would be retried for every commit. This only
 * coordinates the transactions of one client, so other clients can still conflict.
 */

import { MAIN } from "../../model/databases.ts";
import { asBuffer } from "../../std/bytes.ts";
import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import { splitBatch } from "../../wire/statement-codec.ts";

/** How long a step is considered contended after its last conflict. */
const CONTENDED_MS = 1_000;
const STEPS_MAX = 1_000;
/**
 * Maximum wait for a turn. After that, a transaction proceeds and risks a conflict, because its
 * predecessor may be idle.
 */
const WAIT_MS_MAX = 200;

type EndTurn = () => void;

interface Contended {
  untilMs: number;
  isTaken: boolean;
  /** The waiters, in order. Each returns false if its transaction has stopped waiting. */
  readonly waiting: (() => boolean)[];
}

export class Turns {
  /** Keyed by database and `keyOf`. */
  readonly #contended = new Map<string, Contended>();

  /** Marks a step as contended because its result changed while its transaction was open. */
  conflicted(batch: Uint8Array, database = MAIN): void {
    const key = `${database} ${keyOf(batch)}`;
    const untilMs = performance.now() + CONTENDED_MS;
    const known = this.#contended.get(key);
    if (this.#contended.size >= STEPS_MAX) this.#removeExpired();
    if (known !== undefined) known.untilMs = untilMs;
    else if (this.#contended.size < STEPS_MAX) {
      this.#contended.set(key, { untilMs, isTaken: false, waiting: [] });
    }
  }

  #removeExpired(): void {
    const nowMs = performance.now();
    for (const [key, { isTaken, untilMs }] of this.#contended) {
      if (!isTaken && nowMs > untilMs) this.#contended.delete(key);
    }
  }

  /**
   * Waits until any other transaction that has reached this step finishes. A transaction must take
   * only one turn, or two transactions could wait for each other.
   *
   * @returns null if the step is not contended
   */
  take(batch: Uint8Array, database = MAIN): Promise<EndTurn> | null {
    if (this.#contended.size === 0) return null;
    const key = `${database} ${keyOf(batch)}`;
    const step = this.#contended.get(key);
    if (step === undefined) return null;
    const end = (): void => {
      while (step.waiting.length > 0) if (step.waiting.shift()?.() === true) return;
      step.isTaken = false;
      if (performance.now() > step.untilMs) this.#contended.delete(key);
    };
    if (step.isTaken) return waitIn(step, end);
    step.isTaken = true;
    return Promise.resolve(end);
  }
}

function waitIn({ waiting }: Contended, end: EndTurn): Promise<EndTurn> {
  return new Promise((resolve) => {
    let isWaiting = true;
    const timer = setTimeout(() => {
      isWaiting = false;
      resolve(() => {});
    }, WAIT_MS_MAX);
    waiting.push(() => {
      clearTimeout(timer);
      if (isWaiting) resolve(end);
      return isWaiting;
    });
  });
}

/**
 * Returns a step's contention key. An INSERT is keyed by its text, because any insert changes the
 * next rowid regardless of its values. Other statements are keyed by their values, because one may
 * read the row that another changes. The key need not be exact, since the leader detects all
 * conflicts.
 */
function keyOf(batch: Uint8Array): string {
  const parts = splitBatch(batch);
  if (parts === null) return latin1(batch);
  const sql = latin1(parts.sql);
  const insert = /^\s*(?:insert|replace)\s+into\s[^(]*/i.exec(sql);
  if (insert !== null) return insert[0];
  return latin1(parts.rest) || sql;
}

function latin1(bytes: Uint8Array): string {
  return asBuffer(bytes).toString("latin1");
}
