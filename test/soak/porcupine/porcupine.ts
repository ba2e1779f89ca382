/** Checks histories with Porcupine, which shares no code with Balsa's own checker. It needs Go. */

import { execFileSync, spawnSync } from "node:child_process";
import type {
  ListOperation,
  RegisterOperation,
} from "../../support/histories/linearizability-models.ts";

type AnyOperation = RegisterOperation | ListOperation;

export const hasGo = (): boolean => spawnSync("go", ["version"]).status === 0;

/** Returns "Ok", or "Illegal" or "Unknown" followed by the key. */
export function askPorcupine(model: "register" | "list", history: readonly AnyOperation[]): string {
  // Porcupine takes integers, and only the order of the times matters.
  const times = history.flatMap(({ invokedAt, returnedAt }) => [
    invokedAt,
    returnedAt ?? invokedAt,
  ]);
  const ranks = new Map(times.sort((a, b) => a - b).map((time, rank) => [time, rank]));
  const operations = withoutUnobserved(history).map((operation) => ({
    ...operation,
    invokedAt: ranks.get(operation.invokedAt),
    returnedAt: operation.returnedAt === null ? null : ranks.get(operation.returnedAt),
  }));
  const input = JSON.stringify(operations);
  return execFileSync("go", ["run", ".", model], { cwd: import.meta.dirname, input }).toString();
}

/**
 * Omits reads without a result, and appends of unknown outcome that no read shows. They cannot
 * change the verdict, but Porcupine would try them in every order.
 */
function withoutUnobserved(history: readonly AnyOperation[]): AnyOperation[] {
  const seen = new Set(
    history.flatMap(({ kind, output }) =>
      kind === "read" && output !== null && "values" in output ? output.values : [],
    ),
  );
  return history.filter(({ kind, input, output, returnedAt }) =>
    kind === "append" ? returnedAt !== null || seen.has(input) : kind !== "read" || output !== null,
  );
}
