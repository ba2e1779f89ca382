/** Tells from their statements whether a migration may run a second time. */

import { nameAt, tokenize, wordOf } from "../../model/tokenizer.ts";
import { type Head, keyOf, type MigrationStatement, Schema, statementsOf } from "./statements.ts";

const ITEM = String.raw`(?:x|\*|coalesce \( x , (?:- )?x \))(?: as x)?`;
/** The shape of a query for the columns of a table, with Prisma's defaults for NULL. */
const PLAIN_SELECT = new RegExp(String.raw` select ${ITEM}(?: , ${ITEM})* from x(?: \. x)?$`);

/**
 * Whether a migration can run again without harm: each of its statements keeps the rows as they
 * are, or has been undone by the migrations since its first run.
 */
export function isSafeToRepeat(sql: string, between: readonly string[]): boolean {
  const own = statementsOf(sql);
  const tableHeads = (all: readonly MigrationStatement[]) =>
    all.flatMap(({ head }) => (head?.type === "table" ? head : []));
  const [heads, since] = [tableHeads(own), tableHeads(between.flatMap(statementsOf))];
  const created = new Set(heads.filter(({ verb }) => verb === "create").map(({ name }) => name));
  const first = new Schema().apply(sql).tables;
  const now = new Schema().apply([sql, ...between].join("\n;")).tables;
  const sources = new Set(own.map(sourceOf).filter((name) => name !== null && !created.has(name)));
  const renamed = (table: string, after: number) =>
    tableHeads(own.slice(after)).reduce(
      (name, head) => (head.name === name ? (head.newName ?? name) : name),
      table,
    );
  // SQLite itself refuses to add a column again, unless it has been dropped.
  const isAdded = (table: string, column = "") =>
    heads.some(
      ({ name, rest }) => name === table && rest[0] === "add" && rest.slice(1, 3).includes(column),
    );
  /** Whether a rebuild restores an earlier definition, and copies each column that exists now. */
  const restores = (table: string, copied: readonly string[] | null) =>
    since.some(({ name }) => name === table) &&
    [...(now.get(table) ?? [])].every(
      (part) =>
        !part.startsWith("column ") ||
        (first.get(table)?.has(part) && (copied?.includes(part.slice("column ".length)) ?? true)) ||
        // Prisma announces that in a comment.
        sql.toLowerCase().includes(`about to drop the ${part.replace(" ", " `")}\``),
    );

  return own.every((statement) => {
    const { at, head, write, text } = statement;
    if (write !== null) {
      const { table, columns } = write;
      if (/^update/i.test(text) && columns?.length && columns.every((one) => isAdded(table, one)))
        return true;
      const name = renamed(table, at);
      if (!created.has(table) || !first.has(name)) return false;
      return !now.has(name) || (sources.has(sourceOf(statement)) && restores(name, columns));
    }
    if (head?.type !== "table" || head.verb === "create" || head.rest[0] === "add") return true;
    const { verb, name, newName, rest } = head;
    if (verb === "drop" ? sources.has(name) : newName !== null && sources.size > 0) return true;
    // The file empties a table or a column if it drops it and brings it back.
    if (verb === "drop" ? first.has(name) : rest[0] === "drop" && isAdded(name, rest.at(-1)))
      return false;
    return since.some((later) => undoes(later, head));
  });
}

/** Returns the table whose values an INSERT copies unchanged, or null. */
function sourceOf({ write, text }: MigrationStatement): string | null {
  if (!write?.isCopy) return null;
  const tokens = tokenize(text.replace(/;$/, ""));
  const shape = tokens.map((token) => {
    const word = wordOf(text, token) ?? "";
    if (/^(?:select|from|as|coalesce)$/.test(word)) return word;
    return token.kind === "operator" ? text.slice(token.start, token.end) : "x";
  });
  return PLAIN_SELECT.test(shape.join(" ")) ? nameAt(text, tokens.at(-1)) : null;
}

function undoes(later: Head, first: Head): boolean {
  if (first.newName !== null) return later.newName === first.name;
  // SQLite itself refuses to repeat an ALTER TABLE that has not been undone.
  return keyOf(later) === keyOf(first) && (first.verb === "alter" || later.verb === "create");
}
