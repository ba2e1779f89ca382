/**
 * A common representation of request results from plain SQLite, the state machine and the client.
 */

import type { Failure } from "../../../src/model/errors.ts";
import type { Row, Value } from "../../../src/model/value.ts";
import type { ExecuteOutcome } from "../../../src/ports/engine.ts";
import { decodeBatchResult } from "../../../src/wire/result-codec.ts";

/** The result of one statement in a request. */
export type StatementAnswer =
  | {
      readonly kind: "done";
      /**
       * In this and the following fields, null means that the client method used does not return
       * the value.
       */
      readonly rows: string | null;
      readonly changes: bigint | null;
      readonly rowid: bigint | null;
    }
  | { readonly kind: "failed"; readonly code: string; readonly message: string };

export type Answer =
  | { readonly kind: "done"; readonly statements: readonly StatementAnswer[] }
  | {
      readonly kind: "failed";
      readonly code: string;
      readonly message: string;
      /** Whether the request's transaction was rolled back. */
      readonly lost: boolean;
    };

const REFUSALS = ["REFUSED", "LIMIT_EXCEEDED"];

/**
 * Returns whether Balsa refused the request with one of its own errors, and therefore applied
 * nothing.
 */
export function isRefusal(answer: Answer | StatementAnswer | undefined): boolean {
  return answer?.kind === "failed" && REFUSALS.includes(answer.code);
}

export function showValue(value: Value): string {
  if (value === null) return "NULL";
  if (typeof value === "bigint") return String(value);
  if (typeof value === "number") return Number.isInteger(value) ? `${value}.0` : String(value);
  if (typeof value === "string") return JSON.stringify(value);
  return `x'${Buffer.from(value).toString("hex")}'`;
}

export function showRow(row: Row): string {
  return Object.entries(row)
    .map(([name, value]) => `${name}=${showValue(value)}`)
    .join(" ");
}

export function done(
  rows: readonly Row[] | null,
  changes: number | bigint | null,
  rowid: number | bigint | null,
): Extract<StatementAnswer, { kind: "done" }> {
  return {
    kind: "done",
    rows: rows === null ? null : rows.map((row) => `${showRow(row)}\n`).join(""),
    changes: changes === null ? null : BigInt(changes),
    rowid: rowid === null ? null : BigInt(rowid),
  };
}

export function answerOf(outcome: ExecuteOutcome): Answer {
  switch (outcome.kind) {
    case "proposal":
    case "answer":
      return { kind: "done", statements: statementsOf(outcome.result) };
    case "failure":
    case "broken":
      return failed(outcome.failure, outcome.kind === "broken");
    default:
      throw new Error(`no request has the outcome ${outcome.kind}`);
  }
}

export function failed({ code, message }: Failure, lost: boolean): Answer {
  return { kind: "failed", code, message, lost };
}

function statementsOf(result: Uint8Array): StatementAnswer[] {
  return decodeBatchResult(result, "bigint").map(({ failure, rows, changes, lastInsertRowid }) =>
    failure === undefined
      ? done(rows, changes, lastInsertRowid)
      : { kind: "failed", code: failure.code, message: failure.message },
  );
}

/**
 * Describes how two results differ, or returns null. With `inTransaction`, the transaction state is
 * compared too.
 */
export function differenceOf(
  expected: Answer,
  found: Answer,
  inTransaction: boolean,
): string | null {
  if (expected.kind === "failed" && found.kind === "failed") {
    const isSame = expected.code === found.code && (!inTransaction || expected.lost === found.lost);
    return isSame ? null : `SQLite: ${describe(expected)}; Balsa: ${describe(found)}`;
  }
  if (expected.kind === "done" && found.kind === "done") {
    for (const [at, each] of expected.statements.entries()) {
      const other = found.statements[at];
      if (other === undefined) return `Balsa gave no result for statement ${at}`;
      if (!isEqual(each, other)) {
        return `statement ${at}: SQLite: ${describe(each)}; Balsa: ${describe(other)}`;
      }
    }
    return null;
  }
  return `SQLite: ${describe(expected)}; Balsa: ${describe(found)}`;
}

export function isEqual(expected: StatementAnswer, found: StatementAnswer): boolean {
  if (expected.kind === "failed") return found.kind === "failed" && found.code === expected.code;
  if (found.kind === "failed") return false;
  return (["rows", "changes", "rowid"] as const).every(
    (name) => expected[name] === null || found[name] === null || expected[name] === found[name],
  );
}

function describe(answer: Answer | StatementAnswer): string {
  if (answer.kind === "failed") {
    const lost = "lost" in answer && answer.lost ? ", and the transaction is lost" : "";
    return `${answer.code} (${answer.message})${lost}`;
  }
  if ("statements" in answer) return answer.statements.map(describe).join(" | ") || "done";
  return `${answer.rows ?? ""}changes ${answer.changes}, last rowid ${answer.rowid}`;
}
