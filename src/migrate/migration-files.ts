/** Reads a folder of migrations: `0001_name.sql`, or `0001_name/migration.sql` as Prisma writes them. */

import { createHash } from "node:crypto";
import { readdir, readFile } from "node:fs/promises";
import { join, relative } from "node:path";
import { BalsaError } from "../model/errors.ts";
import { splitStatements } from "../model/tokenizer.ts";
import { messageOf } from "../std/error-message.ts";
import { decodeUtf8 } from "../std/utf8.ts";

export interface Migration {
  /** The name of the file or folder, without `.sql`. */
  readonly name: string;
  readonly path: string;
  readonly sql: string;
  /** A checksum of the statements. It ignores comments and whitespace, so those can be edited later. */
  readonly checksum: string;
  /** The SHA-256 of the file, which Drizzle and Prisma record. */
  readonly fileHash: string;
  /** The tool that generated the migration, and its identifier there: a time for Drizzle, and the name for Prisma. */
  readonly tool: { readonly name: "drizzle" | "prisma"; readonly id: string } | null;
  /** Whether the file has no statements yet. Always false for Drizzle and Prisma, which create empty migrations on purpose. */
  readonly isUnwritten: boolean;
}

const IN_FOLDER = "migration.sql";
/** Matches SQL files, except the `0001_name.down.sql` rollback scripts that some tools write next to each migration. */
const SQL = /(?<!\.down)\.sql$/;
/** Drizzle's ordered list of migrations, needed because names without a prefix do not sort correctly. */
const JOURNAL = "meta/_journal.json";

/**
 * Reads the migrations in a folder, ordered by Drizzle's journal if there is one, and otherwise by name.
 *
 * @throws BalsaError INVALID_ARGUMENT if the folder cannot be read
 */
export async function readMigrations(folder: string): Promise<Migration[]> {
  let entries: string[];
  try {
    const found = await readdir(folder, { withFileTypes: true, recursive: true });
    entries = found
      .filter((entry) => entry.isFile())
      .map((entry) => relative(folder, join(entry.parentPath, entry.name)));
  } catch (error) {
    const message =
      (error as NodeJS.ErrnoException).code === "ENOENT"
        ? `the folder ${folder} does not exist: create it with balsa migrate new, or choose another with --dir`
        : `cannot read the migrations in ${folder}: ${messageOf(error)}`;
    throw new BalsaError("INVALID_ARGUMENT", message, { cause: error });
  }
  const migrations = entries.flatMap((entry) => {
    const [name = "", file, ...deeper] = entry.split("/");
    if (file === undefined && SQL.test(name)) return { name: name.slice(0, -4), entry };
    return file === IN_FOLDER && deeper.length === 0 ? { name, entry } : [];
  });
  const journal = new Map(
    entries.includes(JOURNAL) ? await readJournal(join(folder, JOURNAL)) : [],
  );
  const tags = [...journal.keys()];
  const toolOf = (name: string, entry: string): Migration["tool"] => {
    if (entry.includes("/")) return { name: "prisma", id: name };
    const id = journal.get(name);
    return id === undefined ? null : { name: "drizzle", id };
  };
  const rankOf = (name: string) => (tags.includes(name) ? tags.indexOf(name) : tags.length);
  migrations.sort((one, other) => {
    return rankOf(one.name) - rankOf(other.name) || (one.name < other.name ? -1 : 1);
  });
  return Promise.all(
    migrations.map(async ({ name, entry }) => {
      const path = join(folder, entry);
      const sql = decodeUtf8(await readFile(path), path);
      const fileHash = createHash("sha256").update(sql).digest("hex");
      const tool = toolOf(name, entry);
      const isUnwritten = tool === null && splitStatements(sql).length === 0;
      return { name, path, sql, checksum: checksumOf(sql), fileHash, tool, isUnwritten };
    }),
  );
}

async function readJournal(path: string): Promise<[name: string, time: string][]> {
  try {
    const { entries } = JSON.parse(await readFile(path, "utf8"));
    return entries.map(({ tag, when }: { readonly tag: string; readonly when: number }) => {
      if (!Number.isSafeInteger(when)) throw new Error(`${tag} has no valid "when"`);
      return [tag, String(when)];
    });
  } catch (error) {
    const message = `cannot read Drizzle's list of migrations in ${path}: ${messageOf(error)}`;
    throw new BalsaError("INVALID_ARGUMENT", message, { cause: error });
  }
}

function checksumOf(sql: string): string {
  const hash = createHash("sha256");
  for (const { text, tokens } of splitStatements(sql)) {
    for (const { start, end } of tokens) hash.update(text.slice(start, end)).update("\0");
    hash.update("\0");
  }
  return hash.digest("hex");
}
