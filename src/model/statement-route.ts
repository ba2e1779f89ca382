/**
 * Classifies a statement by its first keywords so that writes are routed to the leader and reads to
 * any node. The node decides what the statement is allowed to do.
 */

import { FEED_PRAGMAS } from "./changes.ts";
import { pragmaSwitchOf } from "./control-statement.ts";
import { LEGACY_ALTER } from "./pragma.ts";
import { tokensOf } from "./tokenizer.ts";

/**
 * A `write` changes the database, a `returning` statement also returns rows, and anything else is a
 * `read`.
 */
export type StatementRoute = "read" | "write" | "returning";

const WRITES: ReadonlySet<string> = new Set([
  ...["INSERT", "UPDATE", "DELETE", "REPLACE"],
  ...["CREATE", "DROP", "ALTER", "ANALYZE", "REINDEX", "VACUUM"],
]);
/** Pragmas that modify state when they are given a value. */
const WRITING_PRAGMAS: ReadonlySet<string> = new Set([
  ...["USER_VERSION", "APPLICATION_ID", "FOREIGN_KEYS", "DEFER_FOREIGN_KEYS", "RECURSIVE_TRIGGERS"],
  ...Object.values(FEED_PRAGMAS).map((name) => name.toUpperCase()),
]);

/** Pragmas that only the writer can turn on. */
const WRITER_SWITCHES = ["writable_schema", LEGACY_ALTER];

const OPTIMIZE = /^PRAGMA (MAIN )?OPTIMIZE\b/;

/** Fast path, because most statements are queries. */
const SELECT = /^\s*select\b/i;
/** Fast path for the statements that can have megabytes of values. */
const PLAIN_WRITE = /^[ \t\r\n]*(?:insert|replace|update|delete)[ \t\r\n]/i;

export function routeOf(sql: string): StatementRoute {
  if (SELECT.test(sql)) return "read";
  if (PLAIN_WRITE.test(sql) && !/returning/i.test(sql)) return "write";
  const tokens = topLevelTokens(sql);
  let verb = tokens[0];
  if (verb === "PRAGMA") {
    // As in SQLite, it can be run as a query, although it returns no rows.
    if (OPTIMIZE.test(tokens.join(" "))) return "returning";
    const isWrite = WRITER_SWITCHES.some((name) => pragmaSwitchOf(sql, name) === true);
    return isWrite || isWritingPragma(tokens) ? "write" : "read";
  }
  if (verb === "WITH") verb = verbAfterCommonTables(tokens);
  if (verb === undefined || !WRITES.has(verb)) return "read";
  return tokens.includes("RETURNING") ? "returning" : "write";
}

/** PRAGMA [schema.]name [= value | (value)] */
function isWritingPragma(tokens: readonly string[]): boolean {
  if (tokens.includes("INCREMENTAL_VACUUM")) return true;
  const value = tokens.findIndex((token) => token === "=" || token === "()");
  return value > 0 && WRITING_PRAGMAS.has(tokens[value - 1] ?? "");
}

/** WITH [RECURSIVE] name [(columns)] AS [[NOT] MATERIALIZED] (query), … verb */
function verbAfterCommonTables(tokens: readonly string[]): string | undefined {
  let at = tokens[1] === "RECURSIVE" ? 2 : 1;
  for (;;) {
    at += 1; // the name
    if (tokens[at] === "()") at += 1;
    if (tokens[at] !== "AS") return undefined;
    at += 1;
    if (tokens[at] === "NOT") at += 1;
    if (tokens[at] === "MATERIALIZED") at += 1;
    if (tokens[at] !== "()") return undefined;
    at += 1;
    if (tokens[at] !== ",") return tokens[at];
    at += 1;
  }
}

/**
 * Tokenizes the first statement. Words are uppercased, quoted names become `""`, and parenthesized
 * groups become `()`.
 */
function topLevelTokens(sql: string): readonly string[] {
  const tokens: string[] = [];
  let depth = 0;
  for (const { kind, start, end } of tokensOf(sql)) {
    const sign = kind === "operator" ? sql.slice(start, end) : "";
    if (sign === "(") depth += 1;
    else if (sign === ")") {
      depth -= 1;
      if (depth === 0) tokens.push("()");
    } else if (depth > 0) continue;
    else if (kind === "semicolon") {
      if (tokens.length > 0) break;
    } else if (kind === "word") tokens.push(sql.slice(start, end).toUpperCase());
    else if (kind === "quoted" || kind === "string") tokens.push('""');
    else if (sign === ",") tokens.push(sign);
    else if (sign === "=" || sign === "==") tokens.push("=");
  }
  return tokens;
}
