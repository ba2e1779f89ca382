/** Statements with their parameters, and the consistency of reads. */

import type { Args } from "./value.ts";

/** One statement with its parameters. */
export interface StatementWithArgs {
  readonly sql: string;
  readonly args?: Args;
}

/** A statement of a batch. */
export interface StatementInput {
  readonly sql: string;
  /** By name, any object compiles: an interface has no index signature, and so is no `Args`. */
  readonly args?: Args | (object & { readonly [Symbol.iterator]?: never }) | undefined;
}

/**
 * Consistency of a read.
 * - `linearizable` (default): sees every write acknowledged before the read began, by any client (Raft thesis §6.4).
 * - `session`: sees every write that was acknowledged to this client, and everything that it has read.
 * - `stale`: reads what the node has; limited by `maxStalenessMs`.
 */
export type Consistency = "linearizable" | "session" | "stale";

export const CONSISTENCIES: readonly Consistency[] = ["linearizable", "session", "stale"];

/**
 * What happens when a statement of a batch fails. `stop` (default): the batch fails without an effect. `continue`: the
 * statement is undone, the next ones run, and all that succeeded take effect together.
 */
export type OnError = "stop" | "continue";

export const ON_ERROR: readonly OnError[] = ["stop", "continue"];
