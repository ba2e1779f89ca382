/**
 * The data that each release left in `data/VERSION/`: a node's directory, its archive, the rows in
 * both, and a cluster's folder.
 */

import { execFileSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { readEntries } from "../../src/log/inspect.ts";
import { LOG_ENTRY_KIND_VALUES } from "../../src/wire/generated/tags.ts";
import { decodeCommand } from "../../src/wire/log-codec.ts";
import { messageType } from "../wire/schema.ts";

export const DATA = new URL("data", import.meta.url).pathname;
/** The recorded releases, oldest first. */
export const VERSIONS = readdirSync(DATA).sort((a, b) =>
  a.localeCompare(b, "en", { numeric: true }),
);
export const TARBALL = "node-and-archive.tar.gz";
export const CLUSTER_FOLDER = "cluster-folder.tar.gz";
/** Only of 0.2.0: a node, and the folders `plain` and `drizzle` that its `migrate` has applied. */
export const MIGRATION_HISTORY = "migration-history.tar.gz";
export const ROWS = "rows.json";
/** A named database and the file with its rows. */
export const NAMED = "acme";
export const NAMED_ROWS = "named-rows.json";

/** Every kind of entry in the schema, where each action of a command counts as a kind. */
export const ENTRY_KINDS: readonly string[] = [
  ...LOG_ENTRY_KIND_VALUES.filter((kind) => kind !== "command" && kind !== "unknown"),
  ...messageType("Command").oneofs["action"]!.oneof,
].sort();

export function versionsWith(tarball: string): string[] {
  return VERSIONS.filter((version) => existsSync(join(DATA, version, tarball)));
}

/**
 * By default, creates the folders `node` and `archive` in `dir`. tar restores the exact time of
 * main.db, which the node checks.
 */
export function unpack(version: string, dir: string, tarball = TARBALL): void {
  execFileSync("tar", ["-x", "--no-same-owner", "-f", join(DATA, version, tarball), "-C", dir]);
}

/** The folders of the archive's base copies, oldest first. Each name begins with a log index. */
export function baseCopies(dir: string): { path: string; index: number }[] {
  const [cluster = ""] = readdirSync(join(dir, "archive"));
  const base = join(dir, "archive", cluster, "base");
  const names = readdirSync(base).sort();
  return names.map((name) => ({ path: join(base, name), index: Number.parseInt(name, 10) }));
}

/** The log entries that a restore from the oldest base copy applies, read from the stopped node. */
export function entriesAfterBase(dir: string): { index: number; kind: string }[] {
  const from = baseCopies(dir)[0]!.index + 1;
  const entries = [...readEntries(join(dir, "node/log"), from, Number.MAX_SAFE_INTEGER)];
  return entries.map(({ index, kind, payload }) => {
    return { index, kind: kind === "command" ? decodeCommand(payload).action.kind : kind };
  });
}

/**
 * All rows of the application's tables, as text that preserves types.
 * @param query must return integers as bigints
 */
export async function rowsOf(query: (sql: string) => object[] | Promise<object[]>) {
  const tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'balsa%'";
  const rows: { [table: string]: string[] } = {};
  for (const { name } of (await query(`${tables} ORDER BY name`)) as { name: string }[]) {
    const found = await query(`SELECT * FROM ${name} ORDER BY rowid`);
    rows[name] = found.map((row) => Object.values(row).map(literal).join(", "));
  }
  return rows;
}

function literal(value: unknown): string {
  if (value instanceof Uint8Array) return `x'${Buffer.from(value).toString("hex")}'`;
  if (typeof value === "string") return `'${value}'`;
  return typeof value === "bigint" ? `${value}n` : String(value);
}
