/** Rewrites the temporary tables and views in a request. */

import { BalsaError } from "../../../model/errors.ts";
import {
  isOperator,
  nameOf,
  type SplitStatement,
  scriptStatements,
  wordOf,
} from "../../../model/tokenizer.ts";

/**
 * The temporary tables and views of a transaction. It maps the kind and name of each to the
 * statement that drops it.
 */
export type Temporaries = ReadonlyMap<string, string>;

export const NO_TEMPORARIES: Temporaries = new Map();

/** A cheap prefilter for CREATE TEMP. */
const TEMP = /\btemp(?:orary)?\b/i;

/**
 * Replaces temporary tables and views with ordinary ones, which the caller drops at the end of the
 * transaction.
 * A temporary table belongs to one connection, so the checks that make a write the same on every
 * node would not cover it.
 *
 * @param before the objects that earlier steps of the transaction have created
 * @returns the new text of each statement or script and the objects that then exist, or null if no
 *   object is involved
 * @throws BalsaError REFUSED if the replacement would behave differently
 */
export function withoutTemporary(
  statements: readonly { readonly sql: string }[],
  before: Temporaries,
): { readonly texts: string[]; readonly after: Temporaries } | null {
  if (before.size === 0 && !statements.some(({ sql }) => TEMP.test(sql))) return null;
  const after = new Map(before);
  const texts = statements.map(({ sql }, index) => {
    const parts = scriptStatements(sql);
    const replaced = parts.map((part, at) => ordinaryText(part, after, index + at));
    return replaced.every((text, at) => text === parts[at]?.text) ? sql : replaced.join("\n;");
  });
  const isSame = texts.every((text, at) => text === statements[at]?.sql);
  return isSame && before.size === 0 ? null : { texts, after };
}

export function dropsOf(temporaries: Temporaries): string[] {
  return [...temporaries.values()].reverse();
}

function ordinaryText(
  statement: SplitStatement,
  open: Map<string, string>,
  statementIndex: number,
): string {
  const { verb, kind, isTemporary, name, rest, isRename } = definitionOf(statement);
  const object = `${kind} ${name?.name}`;
  if (isTemporary && name !== null) {
    if (open.has(object)) return `CREATE ${statement.text.slice(statement.tokens[1]?.end)}`;
    open.set(object, `DROP ${kind} ${name.text}`);
    // Omit IF NOT EXISTS, which would reuse an existing ordinary table and then drop it at the end.
    return `CREATE ${kind} ${name.text} ${rest}`;
  }
  if (verb === "drop") open.delete(object);
  if (!open.has(object) || (verb !== "create" && !isRename)) return statement.text;
  const message = `a temporary table cannot be renamed, or share its name with another table: drop ${name?.text} first`;
  throw new BalsaError("REFUSED", message, { statementIndex });
}

interface Definition {
  readonly verb: string | null;
  readonly kind: string | null;
  readonly isTemporary: boolean;
  /**
   * The name of a table or view. It is null for other objects and for temporary objects with a
   * schema-qualified name.
   */
  readonly name: { readonly name: string; readonly text: string } | null;
  /** The text after the name. */
  readonly rest: string;
  /** Whether the statement is ALTER … RENAME TO. */
  readonly isRename: boolean;
}

/**
 * Parses CREATE [TEMP] TABLE [IF NOT EXISTS] [schema.]name …, DROP TABLE [IF EXISTS] name, and
 * ALTER TABLE name ….
 */
function definitionOf({ text, tokens }: SplitStatement): Definition {
  const wordAt = (at: number) => wordOf(text, tokens[at]);
  const verb = wordAt(0);
  const isTemporary = verb === "create" && (wordAt(1) === "temp" || wordAt(1) === "temporary");
  const kind = wordAt(isTemporary ? 2 : 1);
  let at = isTemporary ? 3 : 2;
  if (wordAt(at) === "if") at += wordAt(at + 1) === "not" ? 3 : 2;
  const isQualified = isOperator(text, tokens[at + 1], ".");
  if (isQualified) at += 2;
  const found = tokens[at];
  const isObject = (kind === "table" || kind === "view") && !(isTemporary && isQualified);
  if (found === undefined || !isObject) {
    return { verb, kind, isTemporary, name: null, rest: "", isRename: false };
  }
  const name = { name: nameOf(text, found), text: text.slice(found.start, found.end) };
  const isRename = verb === "alter" && wordAt(at + 1) === "rename" && wordAt(at + 2) === "to";
  return { verb, kind, isTemporary, name, rest: text.slice(found.end).trimStart(), isRename };
}
