/** Finds the part of a file that migrates forward, in formats that also hold its rollback. */

import { HEAD_TOKENS, placedStatements, tokensOf } from "../../model/tokenizer.ts";
import { Schema } from "./statements.ts";

/** The SQL to run, with its line numbers unchanged, or the reason why the file is refused. */
export type UpSection =
  | { readonly sql: string; readonly keys: Keys }
  | { readonly refusal: string };

/**
 * How a file's tool has foreign keys when the file starts. In a transaction, SQLite ignores
 * `PRAGMA foreign_keys`.
 */
export type Keys = "on" | "off" | "off-in-transaction";

interface Comment {
  readonly text: string;
  readonly start: number;
  readonly startsLine: boolean;
}

/** The markers of goose, sql-migrate, dbmate and MyBatis. */
const TOOL_MARKER = /^--\s*(?:(?:\+\s*(?:goose|migrate)\s+|migrate:)(up|down)|\/\/\s*@undo)\b/i;
/** The markers of the npm package sqlite. They could be prose, so they count only as a pair. */
const PLAIN_MARKER = /^--[\s=-]*(up|down)(?: migration)?[\s=-]*$/i;
/** Makes dbmate, goose or sql-migrate run a file without a transaction. */
const NO_TRANSACTION =
  /^--\s*(?:migrate:up\b.*\btransaction:false|\+\s*goose\s+no transaction|\+\s*migrate\s+up\b.*\bnotransaction)/i;
/** A comment that may introduce a rollback in a format that is not known. */
const POSSIBLE_MARKER =
  /^\W*(?:(?:\+\w+|migrat\w+|goose|rambler|begin|start)\W*)?(?:downs?|downgrade|undo|roll ?back|revert)\b|drop below/i;
/** A word that suggests a rollback anywhere in a comment, if the statements around it agree. */
const ROLLBACK_WORD =
  /(?<![a-z])(?:down(?:s|grade|migration)?|teardown|undo|roll(?:ed)? ?back|revert|reverse|backwards?)(?![a-z])/i;
/** A comment with at most this many words is a label rather than prose. */
const LABEL_WORDS_MAX = 4;
/** Directives that change which statements their tool runs. */
const DIRECTIVE =
  /^--\s*(?:liquibase formatted|changeset \S+:|atlas:(?:checkpoint|txtar|delimiter|import)|\+goose envsub on|deploy \S+ to sqlite)/i;

export function upSection(sql: string): UpSection {
  const comments = commentsOf(sql);
  const refuse = ({ text, start }: Comment, reason: string) => {
    const line = sql.slice(0, start).split("\n").length;
    return { refusal: `has "${text.split(/[\r\n]/)[0]}" in line ${line}, ${reason}` };
  };
  const directive = comments.find(({ text }) => DIRECTIVE.test(text));
  if (directive !== undefined)
    return refuse(directive, "which Balsa does not interpret: convert the file to plain SQL");
  const unended = comments.find(({ text }) => /^--.*\r\s*\S/.test(text));
  if (unended !== undefined)
    return refuse(unended, "which ends in a carriage return alone: convert the line endings");

  const statements = [...placedStatements(sql, HEAD_TOKENS)];
  const firstStart = statements[0]?.start ?? sql.length;
  let at = 0;
  const between = comments.filter(({ start }) => {
    while ((statements[at]?.end ?? Number.POSITIVE_INFINITY) <= start) at += 1;
    return start < (statements[at]?.start ?? Number.POSITIVE_INFINITY);
  });
  const toolMarkers = markersOf(comments, TOOL_MARKER);
  const hasToolMarkers = toolMarkers.some(({ isUp }) => !isUp);
  const markers = hasToolMarkers ? toolMarkers : markersOf(comments, PLAIN_MARKER);
  const [first] = markers;
  // MyBatis marks only the rollback.
  const isMyBatis = /@undo/i.test(first?.text ?? "");
  const isPaired = new Set(markers.map(({ isUp }) => isUp)).size === 2;
  const isSplit = isMyBatis || (isPaired && (first?.start ?? 0) < firstStart);
  const up = isSplit ? withoutDown(sql, markers) : sql;
  // The drivers of all these tools leave foreign keys off, which is SQLite's own default.
  let keys: Keys = isSplit ? "off" : "on";
  if (toolMarkers.length > 0)
    keys =
      isMyBatis || comments.some(({ text }) => NO_TRANSACTION.test(text))
        ? "off"
        : "off-in-transaction";
  if (isSplit && hasToolMarkers) return { sql: up, keys };

  let lastToken = 0;
  for (const { start } of tokensOf(up)) lastToken = start;
  const suspect = [...toolMarkers, ...between].find(({ text, start }) => {
    // Prose above the first statement describes the file.
    const isHeader = start < firstStart && !isPaired && markers.every((each) => each.start > start);
    if (isHeader || start >= lastToken) return false;
    const words = text.replace(/_/g, " ");
    if (POSSIBLE_MARKER.test(words)) return true;
    if (!ROLLBACK_WORD.test(words)) return false;
    const twin = text.toLowerCase().replace("down", "up");
    if (between.some((each) => each.start < start && each.text.toLowerCase() === twin)) return true;
    const next = statements.find((statement) => statement.start > start);
    const isLabel = (words.match(/\w+/g) ?? []).length <= LABEL_WORDS_MAX;
    return (isLabel && /^(?:drop|delete)\b/i.test(sql.slice(next?.start))) || undoes(up, start);
  });
  if (suspect === undefined) return { sql: up, keys };
  const advice = "remove the statements that undo the migration, or else reword the comment";
  return refuse(suspect, `which may begin a rollback: ${advice}`);
}

/** Whether the statements from `start` on drop all tables that the earlier ones have created. */
function undoes(sql: string, start: number): boolean {
  const schema = new Schema().apply(sql.slice(0, start));
  return schema.tables.size > 0 && schema.apply(sql.slice(start)).tables.size === 0;
}

type Marker = Comment & { readonly isUp: boolean };

function markersOf(comments: readonly Comment[], pattern: RegExp): Marker[] {
  return comments.flatMap((comment) => {
    const match = comment.startsLine ? pattern.exec(comment.text) : null;
    return match === null ? [] : { ...comment, isUp: match[1]?.toLowerCase() === "up" };
  });
}

/** Replaces each down section with a semicolon and whitespace of the same length. */
function withoutDown(sql: string, markers: readonly Marker[]): string {
  const sections = markers.map(({ start, isUp }, at) => {
    const section = sql.slice(start, markers[at + 1]?.start);
    return isUp ? section : section.replace(/[^\n]/g, " ").replace(" ", ";");
  });
  return sql.slice(0, markers[0]?.start) + sections.join("");
}

/** Lists the comments, which are in the gaps between tokens. */
function commentsOf(sql: string): Comment[] {
  const comments: Comment[] = [];
  let from = 0;
  const addGap = (to: number) => {
    for (const { 0: text, index } of sql.slice(from, to).matchAll(/--[^\n]*|\/\*.*?(?:\*\/|$)/gs)) {
      const start = from + index;
      const startsLine = sql.slice(sql.lastIndexOf("\n", start) + 1, start).trim() === "";
      comments.push({ text, start, startsLine });
    }
  };
  for (const { start, end } of tokensOf(sql)) {
    if (start > from) addGap(start);
    from = end;
  }
  addGap(sql.length);
  return comments;
}
