/** Statements with their parameters, and the consistency of reads. */

import type { Args } from "./value.ts";

/** One statement with its parameters. */
export interface StatementWithArgs {
  readonly sql: string;
  readonly args?: Args;
}

/** One statement in a batch. */
export interface StatementInput {
  readonly sql: string;
  /**
   * The parameters. Any object is accepted for named parameters, because an interface is not
   * assignable to `Args`.
   */
  readonly args?: Args | (object & { readonly [Symbol.iterator]?: never }) | undefined;
}

/**
 * Consistency of a read.
 * - `linearizable` (default): sees every write acknowledged before the read began, by any client
 *   (Raft thesis §6.4). This depends on no clock, unless the nodes have `--read-lease on`.
 * - `session`: sees every write that was acknowledged to this client, and everything that it has
 *   read.
 * - `stale`: reads whatever the node has applied, subject to `maxStalenessMs`.
 */
export type Consistency = "linearizable" | "session" | "stale";

export const CONSISTENCIES: readonly Consistency[] = ["linearizable", "session", "stale"];

/**
 * What happens when a statement in a batch fails. With `stop` (the default), the batch fails
 * without any effect. With `continue`, only that statement is undone, and all the statements that
 * succeed are committed together.
 */
export type OnError = "stop" | "continue";

export const ON_ERROR: readonly OnError[] = ["stop", "continue"];

/** Returns the size of the parts of a balsa.v1.QueryRequest that can be large. */
export function querySize(query: {
  readonly statement: Uint8Array;
  readonly catalog?: { readonly [field in "name" | "prefix"]?: string | undefined } | undefined;
}): number {
  const { statement, catalog } = query;
  return statement.length + (catalog?.name?.length ?? 0) + (catalog?.prefix?.length ?? 0);
}
