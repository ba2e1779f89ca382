/**
 * Sequential models of one key: a register (a row that may be absent) and an append-only list.
 *
 * An error is a result like any other: "UNIQUE constraint failed" shows that the row existed.
 */

import type { Operation } from "./history.ts";
import type { Sequential, State } from "./linearizability-search.ts";

export interface Model<Op extends Operation> {
  readonly name: string;
  /**
   * Builds the model from all operations on one key, so that it can look ahead to prune the search.
   */
  of(operations: readonly Op[]): Sequential<Op>;
}

/**
 * The value of a row. Writing a different value each time makes every stale or duplicated effect
 * visible.
 */
export type Cell = string | number;

export type RegisterOperation =
  /** A `SELECT`, which returns null if there is no row. */
  | Made<"read", null, { readonly value: Cell | null }>
  /** `INSERT … ON CONFLICT DO UPDATE`. */
  | Made<"write", Cell, "ok">
  /** An `INSERT`, where `exists` stands for the error "UNIQUE constraint failed". */
  | Made<"insert", Cell, "ok" | "exists">
  /** An `UPDATE … WHERE value = expected`, which returns `ok` if it changed a row. */
  | Made<"compare-and-set", { readonly expected: Cell; readonly next: Cell }, "ok" | "differs">
  /** A `DELETE`, which returns `ok` if it removed a row. */
  | Made<"delete", null, "ok" | "absent">;

export type ListOperation =
  | Made<"append", Cell, "ok">
  /** All values, in the order in which they were appended. */
  | Made<"read", null, { readonly values: readonly Cell[] }>;

interface Made<Kind extends string, Input, Output> extends Operation {
  readonly kind: Kind;
  readonly input: Input;
  readonly output: Output | null;
}

export const register: Model<RegisterOperation> = {
  name: "register",
  of: () => ({
    initial: null,
    step: stepRegister,
    onlyObserves: (operation) =>
      operation.kind === "read" ||
      ["exists", "differs", "absent"].includes(operation.output ?? "ok"),
    states: (operations) => [...new Set([null, OTHER_VALUE, ...operations.flatMap(observed)])],
  }),
};

/** Represents all values that no operation distinguishes. */
const OTHER_VALUE = "(some other value)";

function observed(operation: RegisterOperation): State[] {
  if (operation.kind === "read") return operation.output === null ? [] : [operation.output.value];
  return operation.kind === "compare-and-set" ? [operation.input.expected] : [];
}

function stepRegister(state: State, operation: RegisterOperation): State | undefined {
  switch (operation.kind) {
    case "read":
      return operation.output === null || operation.output.value === state ? state : undefined;
    case "write":
      return operation.input;
    case "insert":
      if (state !== null) return stateIf(operation.output, "exists", state);
      return stateIf(operation.output, "ok", operation.input);
    case "compare-and-set":
      if (state !== operation.input.expected) return stateIf(operation.output, "differs", state);
      return stateIf(operation.output, "ok", operation.input.next);
    case "delete":
      if (state === null) return stateIf(operation.output, "absent", state);
      return stateIf(operation.output, "ok", null);
  }
}

function stateIf(output: string | null, expected: string, next: State): State | undefined {
  return output === null || output === expected ? next : undefined;
}

/**
 * A list only grows, so every state is a prefix of the longest list that was read, or longer. The
 * state is therefore its length, and an append is possible only where the longest read shows it. No
 * read shows what follows, so that one state represents all longer lists.
 */
export const appendList: Model<ListOperation> = {
  name: "append-only list",
  of: (operations) => {
    let longest: readonly Cell[] = [];
    for (const each of operations) {
      if (each.kind !== "read" || each.output === null) continue;
      if (each.output.values.length > longest.length) longest = each.output.values;
    }
    return {
      initial: 0,
      step: (state, operation) => stepList(longest, state as number, operation),
      onlyObserves: (operation) => operation.kind === "read",
      states: () => Array.from({ length: longest.length + 2 }, (_, length) => length),
    };
  },
};

function stepList(
  longest: readonly Cell[],
  length: number,
  operation: ListOperation,
): State | undefined {
  if (operation.kind === "append") {
    if (length >= longest.length) return longest.length + 1;
    return longest[length] === operation.input ? length + 1 : undefined;
  }
  if (operation.output === null) return length;
  const { values } = operation.output;
  if (values.length !== length) return undefined;
  return values.every((value, at) => value === longest[at]) ? length : undefined;
}
