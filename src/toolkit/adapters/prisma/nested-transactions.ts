/** Applies the rule of `Nesting` to the savepoints of a nested `$transaction`. */

import { AsyncLocalStorage } from "node:async_hooks";
import { Nesting } from "../../../client/adapter/nesting.ts";
import type { BalsaError } from "../../../model/errors.ts";
import { nextTurn } from "../../../std/timers.ts";
import { passToCallback } from "./callback-detector.ts";

interface Savepoint {
  readonly name: string;
  readonly level: Nesting;
  /** Whether the async context identifies its callback. If not, all statements are its own. */
  isTracked: boolean;
}

/** The savepoints whose callbacks started the running code. */
const context = new AsyncLocalStorage<readonly Savepoint[]>();

export class NestedTransactions {
  readonly #root = new Nesting();
  /** Innermost first. */
  #open: readonly Savepoint[] = [];
  readonly #send: (sql: string) => Promise<void>;

  constructor(send: (sql: string) => Promise<void>) {
    this.#send = send;
  }

  /** Why the transaction must not commit, or null. */
  get refusal(): BalsaError | null {
    return this.#root.refusal;
  }

  /** The level that the running code belongs to. */
  get current(): Nesting {
    const own = this.#open.find((one) => !one.isTracked || context.getStore()?.includes(one));
    return own?.level ?? this.#root;
  }

  /**
   * Call this in the context of each statement, as it is sent.
   * @param batched returns the levels whose requests Prisma is sending together. It does not show
   *   whose statement this is, so it counts as that of each.
   */
  note<T>(sql: string, result: Promise<T>, batched: () => readonly Nesting[]): Promise<T> {
    const others = this.#open.length > 0 ? batched() : [];
    for (const level of new Set([this.current, ...others])) level.note(sql, result);
    return result;
  }

  /** The caller must return the result to Prisma without awaiting anything else. */
  async create(name: string): Promise<void> {
    const level = new Nesting(this.#open[0]?.level ?? this.#root);
    const savepoint = { name, level, isTracked: false };
    const store = [savepoint, ...(context.getStore() ?? [])];
    // Before Node 24, this installs the storage's hook.
    context.run(store, () => {});
    await this.#step(`SAVEPOINT ${name}`, level);
    await nextTurn();
    this.#open = [savepoint, ...this.#open];
    passToCallback(context, store, () => (savepoint.isTracked = true));
  }

  end(verb: "RELEASE" | "ROLLBACK TO", name: string): Promise<void> {
    const at = this.#open.findIndex((one) => one.name === name);
    const level = this.#open[at]?.level;
    this.#open = this.#open.slice(at + 1);
    return this.#step(`${verb} SAVEPOINT ${name}`, level);
  }

  #step(sql: string, level: Nesting | undefined): Promise<void> {
    const result = this.#send(sql);
    level?.note(sql, result);
    return result;
  }
}
