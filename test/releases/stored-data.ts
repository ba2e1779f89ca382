/**
 * The data that each release left in `data/VERSION/`: a node's directory, its archive, the rows in
 * both, and its program.
 */

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { brotliCompressSync, brotliDecompressSync } from "node:zlib";
import { readEntries } from "../../src/log/inspect.ts";
import { LOG_ENTRY_KIND_VALUES } from "../../src/wire/generated/tags.ts";
import { decodeCommand } from "../../src/wire/log-codec.ts";
import { messageType } from "../wire/schema.ts";

export const DATA = new URL("data", import.meta.url).pathname;
/** The recorded releases, oldest first. */
export const VERSIONS = readdirSync(DATA).sort((a, b) =>
  a.localeCompare(b, "en", { numeric: true }),
);
const ROOT = new URL("../..", import.meta.url).pathname;
const PROGRAM = "program.tar.br";
export const TARBALL = "node-and-archive.tar.gz";
export const ROWS = "rows.json";
/** A named database and the file with its rows. */
export const NAMED = "acme";
export const NAMED_ROWS = "named-rows.json";

/** Every kind of entry in the schema, where each action of a command counts as a kind. */
export const ENTRY_KINDS: readonly string[] = [
  ...LOG_ENTRY_KIND_VALUES.filter((kind) => kind !== "command" && kind !== "unknown"),
  ...messageType("Command").oneofs["action"]!.oneof,
].sort();

/**
 * Creates the folders `node` and `archive` in `dir`. tar restores the exact time of main.db, which
 * the node checks.
 */
export function unpack(version: string, dir: string): void {
  execFileSync("tar", ["-x", "--no-same-owner", "-f", join(DATA, version, TARBALL), "-C", dir]);
}

/**
 * Stores what this build needs to run a cluster. It compiles its own extension, and borrows the
 * project's dependencies.
 */
export function storeProgram(version: string): void {
  const files = ["package.json", "proto", "src/engine/shared/sqlite/hooks.c", "dist"];
  const excluded = ["*.map", "*.d.ts", "*.so", "dist/console/web"].map(
    (each) => `--exclude=${each}`,
  );
  const tar = execFileSync("tar", ["-c", "--numeric-owner", ...excluded, ...files], {
    cwd: ROOT,
    maxBuffer: 2 ** 26,
  });
  writeFileSync(join(DATA, version, PROGRAM), brotliCompressSync(tar));
}

/**
 * Unpacks a release's program inside the project, where it finds node_modules.
 * @returns its new directory
 */
export function unpackProgram(version: string): string {
  mkdirSync(join(ROOT, "build"), { recursive: true });
  const dir = mkdtempSync(join(ROOT, "build", `release-${version}-`));
  const input = brotliDecompressSync(readFileSync(join(DATA, version, PROGRAM)));
  execFileSync("tar", ["-x", "--no-same-owner", "-C", dir], { input });
  return dir;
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
