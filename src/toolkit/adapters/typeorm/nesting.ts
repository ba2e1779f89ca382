/**
 * Runs the nested transactions of one parent in turn. Savepoints are a stack, and TypeORM names
 * them by a counter, so overlapping ones would undo each other and leave the transaction open.
 */

import { AsyncLocalStorage } from "node:async_hooks";

const levels = new AsyncLocalStorage<Nesting>();

/** A transaction or a nested one, and the queue of those that are nested directly in it. */
export class Nesting {
  readonly #parent: Nesting | null;
  readonly #root: Nesting;
  #last: Promise<unknown> = Promise.resolve();
  #pending = 0;
  #isOver = false;

  constructor(parent: Nesting | null = null) {
    this.#parent = parent;
    this.#root = parent === null ? this : parent.#root;
  }

  /** The innermost open level of this transaction that has started the calling code. */
  get current(): Nesting {
    let level = levels.getStore() ?? null;
    while (level !== null && (level.#isOver || level.#root !== this.#root)) level = level.#parent;
    return level ?? this.#root;
  }

  /** Whether the calling code belongs to this level, or to one that is nested in it. */
  readonly isCurrent = (): boolean => {
    let level: Nesting | null = this.current;
    while (level !== null && level !== this) level = level.#parent;
    return level !== null;
  };

  get isIdle(): boolean {
    return this.#pending === 0;
  }

  /** Runs a nested transaction once the earlier ones have ended. */
  async nest<T>(run: () => Promise<T>): Promise<T> {
    const level = new Nesting(this);
    this.#pending += 1;
    const result = this.#last.then(() => levels.run(level, run));
    const end = () => {
      level.#isOver = true;
      this.#pending -= 1;
    };
    this.#last = result.then(end, end);
    return result;
  }

  async untilIdle(): Promise<void> {
    while (this.#pending > 0) await this.#last;
  }
}
