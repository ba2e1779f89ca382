/**
 * Finds pragmas such as `foreign_key_check` in a script. Their rows may differ between nodes, so a
 * request that writes cannot return them, and `exec` runs each as a step of its own.
 */

import { routeOf } from "./statement-route.ts";
import {
  HEAD_TOKENS,
  isOperator,
  nameAt,
  placedStatements,
  type SplitStatement,
  wordOf,
} from "./tokenizer.ts";

const CHECK = /\b(?:foreign_key|integrity|quick)_check\b/i;
const SWITCH = /(?:foreign_keys|recursive_triggers)\W*[=(]/i;

/** Stands in for a statement, so that the others keep their indexes. */
export const NO_EFFECT = "PRAGMA shrink_memory";

export function isCheckPragma(name: string): boolean {
  return CHECK.test(name);
}

export function mayHaveCheck(script: string): boolean {
  return CHECK.test(script);
}

/** Returns the indexes of the checks whose rows a single request could not return. */
export function skippedChecks(statements: readonly SplitStatement[]): number[] {
  const checks = statements.flatMap((statement, at) => (isCheck(statement) ? at : []));
  // A node also counts any WITH, `PRAGMA foreign_keys = ON` and the other switches as writes.
  const isRead = ({ text, tokens }: SplitStatement, at: number) => {
    const verb = wordOf(text, tokens[0]);
    const mayWrite = verb === "with" || (verb === "pragma" && SWITCH.test(text));
    return checks.includes(at) || (routeOf(text) === "read" && !mayWrite);
  };
  return checks.length === 0 || statements.every(isRead) ? [] : checks;
}

/** Removes those checks for a caller that discards all rows, so the script stays one request. */
export function withoutChecks(script: string): string {
  if (!mayHaveCheck(script)) return script;
  const statements = [...placedStatements(script, HEAD_TOKENS)];
  const checks = skippedChecks(statements);
  if (checks.length === 0) return script;
  return statements.map(({ text }, at) => (checks.includes(at) ? NO_EFFECT : text)).join("\n;");
}

function isCheck({ text, tokens }: SplitStatement): boolean {
  const name = nameAt(text, tokens[isOperator(text, tokens[2], ".") ? 3 : 1]);
  return wordOf(text, tokens[0]) === "pragma" && isCheckPragma(name ?? "");
}
