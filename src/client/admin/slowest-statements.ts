/** Combines the slow statements of all nodes. */

import type { SlowStatement } from "../../wire/generated/messages.ts";
import type { ClusterAdmin } from "./cluster-admin.ts";

/** A slow statement, with the nodes that reported it. */
export interface ClusterStatement extends SlowStatement {
  readonly nodes: readonly number[];
}

const STATEMENTS_MAX = 100;

/**
 * Returns the 100 slowest statements, slowest first, with the number of nodes that responded and
 * the errors of the others.
 */
export async function slowestStatements(admin: ClusterAdmin) {
  const byText = new Map<string, ClusterStatement>();
  const missing: { readonly endpoint: string; readonly error: Error }[] = [];
  const { nodes } = await admin.status();
  const asked = nodes.map(async ({ endpoint, status, error }) => {
    const found =
      status === null ? error : await admin.slowStatements(status.id).catch((why: Error) => why);
    return { endpoint, node: status?.id ?? 0, found };
  });
  for (const { endpoint, node, found } of await Promise.all(asked)) {
    if (found instanceof Error) missing.push({ endpoint, error: found });
    else for (const one of found) add(byText, one, node);
  }
  const slowest = [...byText.values()].sort((one, other) => other.slowestMs - one.slowestMs);
  return {
    statements: slowest.slice(0, STATEMENTS_MAX),
    answers: nodes.length - missing.length,
    missing,
  };
}

function add(byText: Map<string, ClusterStatement>, one: SlowStatement, node: number): void {
  const known = byText.get(one.text);
  byText.set(one.text, {
    text: one.text,
    database: (known !== undefined && known.slowestMs > one.slowestMs ? known : one).database,
    count: one.count + (known?.count ?? 0),
    totalMs: one.totalMs + (known?.totalMs ?? 0),
    slowestMs: Math.max(one.slowestMs, known?.slowestMs ?? 0),
    nodes: [...(known?.nodes ?? []), node],
  });
}
