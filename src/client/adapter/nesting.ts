/**
 * The nested transactions of Knex, TypeORM and Sequelize. A savepoint covers every statement on its
 * connection, so its rollback can undo a write of another branch, as in
 * `Promise.allSettled([nested, write])`. The outermost transaction then does not commit.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { BalsaError } from "../../model/errors.ts";
import { routeOf } from "../../model/statement-route.ts";
import { nextTurn } from "../../std/timers.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import { callsPending } from "../transaction/open-calls.ts";
import { enterMicrotasks, resumeWith } from "./callback-context.ts";

interface Write {
  readonly level: Nesting;
  hasFailed: boolean;
}

/** The state that all levels of a transaction share. */
interface Shared {
  /** The writes since the first savepoint that are still in effect, or null before it. */
  writes: Write[] | null;
  /** The writes that the rollback of another level has undone. */
  readonly lost: Write[];
  /** The levels that have a turn or wait for one, and that the application must end itself. */
  readonly manual: Set<Nesting>;
  refusal: BalsaError | null;
}

const SAVEPOINT_STATEMENT = /^(?:(SAVEPOINT)|RELEASE SAVEPOINT|(ROLLBACK) TO SAVEPOINT) ([^\s;]+)/;
const levels = new AsyncLocalStorage<Nesting>();

/** A transaction or a nested one, and the queue of those that are nested directly in it. */
export class Nesting {
  readonly #parent: Nesting | null;
  readonly #shared: Shared;
  #savepoint: { readonly name: string; readonly firstWrite: number } | null = null;
  #last: Promise<unknown> = Promise.resolve();
  #pending = 0;
  /** The manual level that has this level's turn, once its caller has resumed. */
  #guest: Nesting | null = null;
  #state: "open" | "over" | "abandoned" = "open";
  #isEnding = false;
  /** Passes the turn on. It is null for a level that its ORM orders. */
  #onEnd: (() => void) | null = null;

  constructor(parent: Nesting | null = null) {
    this.#parent = parent;
    this.#shared =
      parent === null
        ? { writes: null, lost: [], manual: new Set(), refusal: null }
        : parent.#shared;
  }

  /** The innermost open level in this one that the calling code belongs to, or else this one. */
  get current(): Nesting {
    let level = levels.getStore() ?? null;
    while (level !== null && level.#state !== "open") level = level.#parent;
    return level === null || !level.#isIn(this) ? this : level;
  }

  /** This level, or the innermost open manual one in it, which any of its code may continue. */
  get innermost(): Nesting {
    return this.#innermostWhere(() => true);
  }

  /** The level in whose queue a new nested transaction of this level waits. */
  get #host(): Nesting {
    return this.#innermostWhere((guest) => !guest.#isEnding);
  }

  #innermostWhere(accepts: (guest: Nesting) => boolean): Nesting {
    let level: Nesting = this;
    for (let guest = level.#guest; guest !== null; guest = guest.#guest) {
      if (!guest.#isIn(this) || !accepts(guest)) break;
      level = guest;
    }
    return level;
  }

  get isManual(): boolean {
    return this.#shared.manual.has(this);
  }

  /** Whether it is a nested transaction that has not sent its SAVEPOINT. */
  get isStarting(): boolean {
    return this.#parent !== null && this.#savepoint === null;
  }

  get isIdle(): boolean {
    return this.#pending === 0;
  }

  /** Whether the calling code belongs to a level of this transaction that has been abandoned. */
  get isCallerAbandoned(): boolean {
    const level = levels.getStore();
    return level !== undefined && level.#state === "abandoned" && level.#isIn(this);
  }

  #isIn(outer: Nesting): boolean {
    let level: Nesting | null = this;
    while (level !== null && level !== outer) level = level.#parent;
    return level !== null;
  }

  /** Makes the code that resumes from the returned promise belong to this level. */
  resume(): Promise<void> {
    return resumeWith(levels, this);
  }

  /**
   * Calls a callback in this level, at the start of a turn. Unless it returns a promise, it passes
   * the transaction on, and the code that it resumes belongs to this level too.
   */
  run(callback: () => unknown): unknown {
    const result = levels.run(this, callback);
    if (typeof Object(result).then !== "function") enterMicrotasks(levels, this);
    return result;
  }

  /** Runs a nested transaction's callback once the earlier ones have ended. */
  nest<T>(run: () => Promise<T>): Promise<T> {
    const level = new Nesting(this);
    return this.#host.#queue(level, run).finally(() => level.end());
  }

  /** Begins a manual nested transaction once the earlier ones have ended. Call `end` on it. */
  async open(begin: () => Promise<void>): Promise<void> {
    const [level, host] = [new Nesting(this), this.#host];
    this.#shared.manual.add(level);
    await host.#queue(level, begin).catch((error: unknown) => {
      level.end();
      throw error;
    });
    await level.resume();
    if (level.#state !== "open") throw callsPending();
    host.#guest = level;
  }

  async #queue<T>(level: Nesting, run: () => Promise<T>): Promise<T> {
    const { promise: ended, resolve } = withResolvers<void>();
    const turn = this.#last;
    this.#last = turn.then(() => ended);
    this.#pending += 1;
    level.#onEnd = () => {
      this.#pending -= 1;
      if (this.#guest === level) this.#guest = null;
      resolve();
    };
    await turn;
    // If the caller has just resumed, all microtasks of this turn belong to its level.
    await nextTurn();
    if (level.#state !== "open") throw callsPending();
    return levels.run(level, run);
  }

  /** Call this before its commit or rollback is sent, so that new levels wait for its end. */
  beginEnd(): void {
    this.#isEnding = true;
  }

  end(): void {
    if (this.#state !== "open") return;
    this.#state = "over";
    this.#shared.manual.delete(this);
    this.#onEnd?.();
  }

  /**
   * Ends the manual levels that this level's callback has left open, which prevents the commit.
   * @returns whether there were any
   */
  abandonManual(): boolean {
    const left = [...this.#shared.manual].filter((level) => level !== this && level.#isIn(this));
    for (const level of left) {
      level.end();
      level.#state = "abandoned";
      this.#shared.refusal ??= callsPending();
    }
    return left.length > 0;
  }

  async untilIdle(): Promise<void> {
    while (this.#pending > 0) await this.#last;
  }

  /** Call this in the context of each statement on this level's handle, as it is sent. */
  note(sql: string, result: Promise<unknown>): void {
    const shared = this.#shared;
    const [, opens, undoes, name] = SAVEPOINT_STATEMENT.exec(sql) ?? [];
    if (name === undefined) {
      if (shared.writes === null || routeOf(sql) === "read") return;
      const write = { level: this.current, hasFailed: false };
      shared.writes.push(write);
      result.catch(() => (write.hasFailed = true));
    } else if (opens && this.isStarting) {
      shared.writes ??= [];
      this.#savepoint = { name, firstWrite: shared.writes.length };
    } else if (!opens && name === this.#savepoint?.name) {
      if (this.#onEnd === null) this.end();
      if (!undoes) return;
      for (const write of shared.writes?.splice(this.#savepoint.firstWrite) ?? [])
        if (!write.level.#isIn(this)) shared.lost.push(write);
      result.catch((cause: unknown) => {
        // After any other error, the transaction is lost, and its commit reports why.
        if (!String(cause).includes("no such savepoint")) return;
        shared.refusal ??= overlapped("could not be undone, because another ran alongside it");
      });
    }
  }

  /** Why the outermost transaction must not commit, or null. */
  get refusal(): BalsaError | null {
    const { lost, refusal } = this.#shared;
    if (lost.every(({ hasFailed }) => hasFailed)) return refusal;
    return overlapped("has also undone a write that ran alongside it");
  }
}

function overlapped(problem: string): BalsaError {
  const message =
    `the transaction was rolled back, because a nested transaction that failed ${problem}: ` +
    "await the nested transaction before the next write";
  return new BalsaError("INVALID_ARGUMENT", message);
}
