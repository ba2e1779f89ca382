/**
 * Formats SQLite values for tables and JSON without losing precision. Integers must have been read
 * as bigints, because a number is a REAL.
 */

import type { Value } from "../model/value.ts";
import { realText } from "../std/real-text.ts";
import { terminalText } from "../std/terminal-text.ts";

/** Control characters would break the table or the terminal. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern is meant to match control characters
const CONTROL = /[\u0000-\u001f\u007f-\u009f]/g;

/**
 * Formats a value like an SQL literal, except that text is unquoted and its control characters are
 * escaped.
 */
export function cellText(value: Value): string {
  if (value === null) return "NULL";
  if (typeof value === "string") return terminalText(value.replaceAll(CONTROL, escapeControl));
  if (typeof value === "object") return `x'${Buffer.from(value).toString("hex")}'`;
  return typeof value === "number" ? realText(value) : `${value}`;
}

function escapeControl(character: string): string {
  if (character === "\n") return "\\n";
  if (character === "\t") return "\\t";
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`;
}

/**
 * Encodes a value as JSON. Integers keep all their digits, a blob becomes `{"base64":"…"}`, and an
 * infinite REAL becomes ±9e999, which JSON parsers read as infinity.
 */
export function jsonText(value: Value): string {
  if (typeof value === "bigint") return value.toString();
  if (typeof value === "number") return Number.isNaN(value) ? "null" : realText(value);
  if (typeof value === "object" && value !== null) {
    return `{"base64":${JSON.stringify(Buffer.from(value).toString("base64"))}}`;
  }
  return JSON.stringify(value);
}

/**
 * Encodes a row as a single-line JSON object. Duplicate column names are numbered as in SQLite's
 * subqueries: `id`, `id:1`.
 */
export function jsonRow(columns: readonly string[], row: readonly Value[]): string {
  const seen = new Set<string>();
  const members = columns.map((column, at) => {
    let name = column;
    for (let number = 1; seen.has(name); number += 1) {
      // Skip a numbered name that another column already uses.
      if (!columns.includes(`${column}:${number}`)) name = `${column}:${number}`;
    }
    seen.add(name);
    return `${JSON.stringify(name)}:${jsonText(row[at] ?? null)}`;
  });
  return `{${members.join(",")}}`;
}
