/**
 * Recognizes BEGIN, COMMIT, ROLLBACK and PRAGMA foreign_keys, which SQLite drivers send as ordinary
 * statements.
 */

import { BalsaError, SqlError } from "./errors.ts";
import { type Pragma, parsePragma, switchValueOf } from "./pragma.ts";
import { HEAD_TOKENS, nameAt, placedStatements, type SplitStatement, wordOf } from "./tokenizer.ts";

export type Control =
  | { readonly kind: "begin"; readonly isReadOnly: boolean; readonly isImmediate: boolean }
  | { readonly kind: "commit" | "rollback" }
  | { readonly kind: "keys"; readonly isOff: boolean }
  /** PRAGMA defer_foreign_keys */
  | { readonly kind: "defer"; readonly isOff: boolean }
  /** Any other statement. */
  | { readonly kind: "none" };

const NONE: Control = { kind: "none" };
/** A cheap prefilter, because most statements are not control statements. */
const CANDIDATE = /^[\s;]*(?:begin|commit|end|rollback|pragma|--|\/\*)/i;

/** SQLite ignores the name of a transaction. READONLY is a libSQL extension. */
const TRANSACTION =
  /^(?:begin(?: (deferred|immediate|exclusive|readonly))?|commit|end|rollback)(?: transaction(?: (?!to$)([^ ?]+))?)?$/;

/**
 * Classifies a statement. Malformed or multi-statement SQL is classified as `none` and left for the
 * node to handle.
 */
export function controlOf(sql: string): Control {
  const statement = candidateOf(sql);
  if (statement === null) return NONE;
  const pragma = pragmaOf(statement);
  if (pragma !== null) return keysOf(pragma);
  const { text, tokens } = statement;
  const words = tokens.map(
    (token) => wordOf(text, token) ?? (nameAt(text, token) === null ? "?" : "name"),
  );
  const found = TRANSACTION.exec(words.join(" "));
  if (found === null) return NONE;
  if (words[0] !== "begin") return { kind: words[0] === "rollback" ? "rollback" : "commit" };
  const [, mode, name] = found;
  return {
    kind: "begin",
    isReadOnly: mode === "readonly" || name === "readonly",
    isImmediate: mode === "immediate" || mode === "exclusive",
  };
}

/** Whether the statement is this pragma without a value. */
export function readsPragma(sql: string, name: string): boolean {
  const statement = candidateOf(sql);
  const pragma = statement && pragmaOf(statement);
  return pragma?.name === name && pragma.value === null;
}

/** Returns whether the statement turns this pragma on, or null unless it sets it. */
export function pragmaSwitchOf(sql: string, name: string): boolean | null {
  const statement = candidateOf(sql);
  const pragma = statement && pragmaOf(statement);
  return pragma?.name === name && pragma.value !== null ? switchValueOf(pragma) === "on" : null;
}

/**
 * Tracks `PRAGMA foreign_keys` through a script. As in SQLite, the pragma has no effect inside a
 * transaction.
 */
export class ScriptKeys {
  /** Whether foreign keys are off, or null if no pragma has set them. */
  isOff: boolean | null = null;
  #isInTransaction = false;

  note(control: Control): void {
    if (control.kind === "begin") this.#isInTransaction = true;
    else if (control.kind === "commit") this.#isInTransaction = false;
    else if (control.kind === "keys" && !this.#isInTransaction) this.isOff = control.isOff;
  }
}

const BEGIN = /^begin( (deferred|immediate|exclusive))?( transaction)?$/;
const COMMIT = /^(commit|end)( transaction)?$/;

/**
 * Returns the positions of the script's BEGIN and COMMIT statements, which are ignored because a
 * script is already a transaction. Dumps contain them, and some migrations start with COMMIT and
 * end with BEGIN. If they do not alternate, the result is empty, and the statement policy rejects
 * them.
 * @throws BalsaError REFUSED if the last BEGIN has no COMMIT
 */
export function transactionMarks(statements: readonly SplitStatement[]): ReadonlySet<number> {
  const marks = new Set<number>();
  let last: "begin" | "commit" | null = null;
  for (const [at, { text, tokens }] of statements.entries()) {
    if (tokens.length > 3) continue;
    const words = tokens.map((token) => wordOf(text, token)).join(" ");
    const mark = BEGIN.test(words) ? "begin" : COMMIT.test(words) ? "commit" : null;
    if (mark === null) continue;
    if (mark === last) return new Set();
    marks.add(at);
    last = mark;
  }
  if (marks.size % 2 === 0) return marks;
  if (last === "begin" && statements.length > 1) {
    const message =
      "COMMIT is missing: BEGIN is not allowed without it. Add COMMIT or remove BEGIN, since a script is already a transaction";
    throw new BalsaError("REFUSED", message, { statementIndex: [...marks].at(-1) ?? 0 });
  }
  return new Set();
}

function candidateOf(sql: string): SplitStatement | null {
  if (!CANDIDATE.test(sql)) return null;
  const [first, second] = placedStatements(sql, HEAD_TOKENS);
  return second === undefined ? (first ?? null) : null;
}

function pragmaOf({ text, tokens }: SplitStatement): Pragma | null {
  if (wordOf(text, tokens[0]) !== "pragma") return null;
  try {
    return parsePragma(text, tokens.slice(1));
  } catch (error) {
    if (error instanceof SqlError) return null;
    throw error;
  }
}

function keysOf(pragma: Pragma): Control {
  const { name } = pragma;
  const kind = name === "foreign_keys" ? "keys" : name === "defer_foreign_keys" ? "defer" : null;
  const value = switchValueOf(pragma);
  return kind === null || value === undefined ? NONE : { kind, isOff: value === "off" };
}
