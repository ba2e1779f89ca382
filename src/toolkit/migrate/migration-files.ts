/**
 * Reads a folder of migrations, and decides for each file whether to apply, ignore or refuse it.
 */

import { createHash } from "node:crypto";
import { readdir, readFile, realpath, stat } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { controlOf, ScriptKeys } from "../../model/control-statement.ts";
import { BalsaError } from "../../model/errors.ts";
import { foldCase, placedStatements, statementTexts } from "../../model/tokenizer.ts";
import { messageOf } from "../../std/error-message.ts";
import { decodeUtf8 } from "../../std/utf8.ts";
import { isRollback, NUMBERED, nameRefusal } from "./file-names.ts";
import { type Keys, upSection } from "./sections.ts";

/** The tool that generated a migration. `time` is Drizzle's identifier, in epoch milliseconds. */
export type Tool =
  | { readonly kind: "drizzle-journal"; readonly time: number }
  | { readonly kind: "drizzle-folder" | "prisma" };

export interface Migration {
  /** The name of the file or folder, without `.sql`. */
  readonly name: string;
  readonly path: string;
  /** The statements to run, without a down section. */
  readonly sql: string;
  readonly keys: Keys;
  /** Why the file may expect foreign keys to be on although they start off, or null. */
  readonly keysDoubt: string | null;
  /**
   * The checksums under which the file may be recorded, starting with the one to record. They
   * ignore comments and whitespace, so those can be edited later. Empty if there is no SQL file.
   */
  readonly checksums: readonly string[];
  /** The SHA-256 of the file, which Drizzle and Prisma record. */
  readonly fileHash: string;
  readonly tool: Tool | null;
  /** Why the file cannot be applied, as the rest of a sentence. It matters only while pending. */
  readonly refusal: string | null;
}

export interface MigrationFolder {
  /** Ordered by Drizzle's journal if there is one, and otherwise by name. */
  readonly migrations: readonly Migration[];
  /** The names of the rollbacks and hidden files. 0.2.0 may have applied some of them. */
  readonly ignored: ReadonlySet<string>;
}

interface SqlFile {
  readonly name: string;
  /** The path inside the folder, with forward slashes. */
  readonly entry: string;
  readonly text: string;
}

/** `NAME.sql`, `NAME/migration.sql` from Prisma and Drizzle 1.0, or Diesel's `NAME/up.sql`. */
const MIGRATION = /^([^/]+)(?:|\/migration|\/up)\.sql$/i;
const FOLDER_ROLLBACK = /^[^/]+\/(?:migration\.)?(?:down|undo|rollback)\.sql$/i;
/** Files that may hold SQL. */
const POSSIBLE_SQL = /\.(?:\w*sql|ddl)(?:\W|$)|\.(?:zip|tar|t?gz|bz2|xz|zst|br|7z)$/i;
const NOTE_OR_BACKUP = /(?<!\.sql)\.(?:md|txt|json)$|\.(?:bak|orig)$|~$/i;
/** The ordered list of migrations that Drizzle wrote before 1.0. */
const JOURNAL = "meta/_journal.json";
const BREAKPOINT = /^--> statement-breakpoint/gm;
/** The files of golang-migrate, Diesel and Flyway, whose drivers leave foreign keys off. */
const NAMED_WITHOUT_KEYS = /[./]up\.sql$|^V\d[\d._]*__/;
const SQLX_DOUBT =
  "golang-migrate runs a file with this name with foreign keys off, and sqlx with them on";
/** A first statement that only sets foreign keys, as `normalizedStatements` writes it. */
const SETS_KEYS = /^pragma\0foreign_keys\0=\0(?:on|off)\0\0/i;
const KEYS_ON = /^pragma\0foreign_keys\0=\0on\0\0/i;
/** Bounds the search for merged files, whose cost is quadratic in the number of statements. */
const HASHED_BYTES_MAX = 4_000_000;
const UNLISTED = `is not in ${JOURNAL}, so Drizzle never runs it: remove it, or use drizzle-kit generate --custom`;

/** @throws BalsaError INVALID_ARGUMENT if the folder or one of its migrations cannot be read */
export async function readMigrations(folder: string): Promise<MigrationFolder> {
  try {
    return await readFolder(folder);
  } catch (error) {
    const { code, path } = error as NodeJS.ErrnoException;
    const message =
      code === "ENOENT" && path === folder
        ? `the folder ${folder} does not exist: create it with balsa migrate new, or choose another with --dir`
        : `cannot read the migrations in ${folder}: ${messageOf(error)}`;
    throw new BalsaError("INVALID_ARGUMENT", message, { cause: error });
  }
}

async function readFolder(folder: string): Promise<MigrationFolder> {
  const entries = await listFiles(folder, []);
  const journal = entries.includes(JOURNAL) ? await readJournal(join(folder, JOURNAL)) : null;
  const nameOf = (entry: string) => MIGRATION.exec(entry)?.[1];
  const names = entries.flatMap((entry) => nameOf(entry) ?? []);
  const ignored = new Set<string>();
  const files: SqlFile[] = [];
  const unusable: Migration[] = [];
  const refuse = (name: string, entry: string, refusal: string, tool: Tool | null = null) => {
    const path = join(folder, entry);
    unusable.push({
      name,
      path,
      sql: "",
      keys: "on",
      keysDoubt: null,
      checksums: [],
      fileHash: "",
      tool,
      refusal,
    });
  };
  for (const entry of entries) {
    const name = nameOf(entry);
    if (name === undefined) {
      const refusal = strayRefusal(entry);
      if (refusal !== null) refuse(`./${entry}`, entry, refusal);
    } else if (!journal?.has(name) && (name.startsWith(".") || isIgnored(entry, name, names))) {
      ignored.add(name);
    } else {
      const twin = files.find((file) => file.name === name);
      if (twin !== undefined) throw new Error(`${twin.entry} and ${entry} have the same name`);
      const path = join(folder, entry);
      files.push({ name, entry, text: decodeUtf8(await readFile(path), path) });
    }
  }
  for (const [name, time] of journal ?? []) {
    const refusal = `is missing, but ${JOURNAL} lists it: restore the file`;
    if (!names.includes(name)) refuse(name, `${name}.sql`, refusal, journalTool(time));
  }

  const isDrizzle =
    !entries.includes("migration_lock.toml") &&
    files.some(
      ({ name, text }) =>
        entries.includes(`${name}/snapshot.json`) || text.includes("--> statement-breakpoint"),
    );
  const kept = files.map(({ name }) => name);
  const migrations = files.map((file) => {
    const { name, entry } = file;
    const build = (tool: Tool | null, refusal: string | null) =>
      migrationOf(folder, file, kept, tool, refusal);
    const time = journal?.get(name);
    if (time !== undefined) return build(journalTool(time), null);
    if (journal !== null) return build(null, UNLISTED);
    if (!entry.endsWith("/migration.sql")) return build(null, nameRefusal(name, kept));
    return build({ kind: isDrizzle ? "drizzle-folder" : "prisma" }, null);
  });
  const ranks = new Map([...(journal?.keys() ?? [])].map((name, at) => [name, at]));
  const rankOf = ({ name }: Migration) => ranks.get(name) ?? ranks.size;
  const keyOf = ({ name }: Migration) => name.replace(/^\.\//, "");
  const sorted = [...migrations, ...unusable].sort(
    (one, other) => rankOf(one) - rankOf(other) || (keyOf(one) < keyOf(other) ? -1 : 1),
  );
  return { migrations: withKeysLeftOff(sorted), ignored };
}

/**
 * Marks the files after one that leaves foreign keys off. On one connection they would still be
 * off, but not in a later run. Drizzle ignores the pragma, since it runs in a transaction.
 */
function withKeysLeftOff(migrations: readonly Migration[]): Migration[] {
  let keysDoubt: string | null = null;
  return migrations.map((migration) => {
    const { name, sql, keys, tool } = migration;
    if (keys !== "on" || tool?.kind.startsWith("drizzle")) return migration;
    const marked: Migration =
      keysDoubt === null || choosesKeys(sql) ? migration : { ...migration, keys: "off", keysDoubt };
    const script = new ScriptKeys();
    if (/foreign_keys/i.test(sql))
      for (const text of statementTexts(sql)) script.note(controlOf(text));
    if (script.isOff !== null)
      keysDoubt = script.isOff ? `${name} turns foreign keys off and never on again` : null;
    return marked;
  });
}

function choosesKeys(sql: string): boolean {
  const [first] = placedStatements(sql);
  return controlOf(first?.text ?? "").kind === "keys";
}

function isIgnored(entry: string, name: string, names: readonly string[]): boolean {
  return !entry.includes("/") && isRollback(name, names);
}

function journalTool(time: number): Tool {
  return { kind: "drizzle-journal", time };
}

/** Returns why a file that is not named like a migration is refused, or null to ignore it. */
function strayRefusal(entry: string): string | null {
  const file = basename(entry);
  if (file.startsWith(".") || NOTE_OR_BACKUP.test(file) || FOLDER_ROLLBACK.test(entry)) return null;
  if (/\.sql$/i.test(file))
    return "is in a subfolder, where only NAME/migration.sql and NAME/up.sql are migrations: move it, or choose that subfolder";
  // A migration in another language, such as JavaScript.
  const isStep = NUMBERED.test(entry) && /^[^/]+(?:$|\/(?:up|migration)\.)/i.test(entry);
  if (!isStep && !POSSIBLE_SQL.test(file)) return null;
  return "looks like a migration, but only plain .sql files can be applied: convert it, or move it out of the folder";
}

function migrationOf(
  folder: string,
  file: SqlFile,
  names: readonly string[],
  tool: Tool | null,
  nameProblem: string | null,
): Migration {
  const { name, entry, text } = file;
  const section = upSection(text);
  const sql = "sql" in section ? section.sql : text;
  const marked = "keys" in section && tool === null ? section.keys : "on";
  const keys = marked === "on" && tool === null && NAMED_WITHOUT_KEYS.test(entry) ? "off" : marked;
  // 0.2.0 recorded the whole file.
  const forms = [...new Set([sql, text])].map((each) => normalizedStatements(each).join(""));
  // An applied file may need this pragma added, to run on a new database as it once did.
  forms.push(...forms.map((each) => each.replace(keys === "on" ? KEYS_ON : SETS_KEYS, "")));
  return {
    name,
    keys,
    keysDoubt:
      keys !== marked && entry.endsWith(".up.sql") && !choosesKeys(sql) ? SQLX_DOUBT : null,
    path: join(folder, entry),
    // Drizzle needs no semicolon before a breakpoint.
    sql: tool === null || tool.kind === "prisma" ? sql : sql.replace(BREAKPOINT, ";$&"),
    checksums: [...new Set(forms.flatMap(withAnyLineEnds))].map(sha256),
    fileHash: sha256(text),
    tool,
    refusal:
      nameProblem ?? ("refusal" in section ? section.refusal : sqlRefusal(file, sql, names, tool)),
  };
}

function sqlRefusal(
  { name, entry, text }: SqlFile,
  sql: string,
  names: readonly string[],
  tool: Tool | null,
): string | null {
  if (text.includes("\0")) return "contains a NUL character, as UTF-16 does: convert it to UTF-8";
  // Drizzle and Prisma create empty migrations on purpose.
  if (tool !== null)
    return sql === text ? null : "has a down section, which Drizzle or Prisma would run: remove it";
  const statements = statementTexts(sql);
  // So do the users of tools with up and down parts, but the newest may just be unwritten.
  const mayBeEmpty =
    (sql !== text || /\Wup\.sql$/i.test(entry)) && names.some((other) => other > name);
  if (statements.length === 0 && !mayBeEmpty)
    return "has no SQL statement: write the migration, or delete the file";
  const isTemplate = /^V\d[\d._]*__/.test(name) || /\/\/\s*@undo/i.test(text);
  if (isTemplate && statements.some((statement) => /\$\{[\w:.-]+\}/.test(statement)))
    return "has a placeholder of Flyway or MyBatis: replace it with its value";
  const needed = [...sql.matchAll(/^--\s*depends\s*:(.*)/gm)].flatMap(([, list = ""]) =>
    list.split(/\s+/),
  );
  const later = needed.find(
    (other) => other > name && (NUMBERED.test(other) || names.includes(other)),
  );
  return later === undefined ? null : `depends on ${later}, which comes later: renumber the files`;
}

/** Lists the files below a folder, following symbolic links but not entering hidden folders. */
async function listFiles(folder: string, parents: readonly string[]): Promise<string[]> {
  const found = await readdir(folder, { withFileTypes: true });
  const real = await realpath(folder);
  if (parents.includes(real)) return [];
  const files: string[] = [];
  for (const entry of found) {
    const [{ name }, path] = [entry, join(folder, entry.name)];
    const isHidden = name.startsWith(".");
    const target = entry.isSymbolicLink() && !isHidden ? await stat(path) : entry;
    if (target.isFile()) files.push(name);
    else if (isHidden) continue;
    else if (target.isDirectory())
      files.push(...(await listFiles(path, [...parents, real])).map((file) => `${name}/${file}`));
    else if (MIGRATION.test(name)) throw new Error(`${path} is not a regular file`);
  }
  return files;
}

async function readJournal(path: string): Promise<Map<string, number>> {
  try {
    const { entries } = JSON.parse((await readFile(path, "utf8")).trimStart());
    return new Map(
      entries.map(({ tag, when }: { readonly tag: string; readonly when: number }) => {
        if (!Number.isSafeInteger(when)) throw new Error(`${tag} has no valid "when"`);
        return [tag, when];
      }),
    );
  } catch (error) {
    throw new Error(`${JOURNAL} is not valid: ${messageOf(error)}`, { cause: error });
  }
}

/** Returns the names of the indexes that Drizzle knows after a migration, if it has a snapshot. */
export async function drizzleIndexesOf({ name, path, tool }: Migration): Promise<string[] | null> {
  if (tool === null) return null;
  const file = tool.kind === "drizzle-journal" ? `meta/${name.split("_")[0]}_` : "";
  try {
    const { tables = {}, ddl = [] } = JSON.parse(
      (await readFile(join(dirname(path), `${file}snapshot.json`), "utf8")).trimStart(),
    );
    // Drizzle 1.0 has one list of all objects.
    return [
      ...Object.values<{ indexes: object }>(tables).flatMap(({ indexes }) => Object.keys(indexes)),
      ...ddl.map((entity: { readonly name: string }) => entity.name),
    ].map(foldCase);
  } catch {
    return null;
  }
}

function sha256(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

/** Returns a text with the line ends of Unix and of Windows, and as it is. */
function withAnyLineEnds(text: string): string[] {
  const unix = text.replaceAll("\r\n", "\n");
  return [unix, unix.replaceAll("\n", "\r\n"), text];
}

/**
 * Returns the checksums of the files that could have been merged into this one: those of its runs
 * of consecutive statements. In a very long file, only the runs that begin near its start count.
 */
export function checksumsOfParts({ sql }: Migration): Set<string> {
  const checksums = new Set<string>();
  for (const statements of [...new Set(withAnyLineEnds(sql))].map(normalizedStatements)) {
    for (let first = 0, bytes = 0; first < statements.length && bytes < HASHED_BYTES_MAX; first++) {
      const hash = createHash("sha256");
      for (const statement of statements.slice(first)) {
        checksums.add(hash.update(statement).copy().digest("hex"));
        bytes += statement.length;
      }
    }
  }
  return checksums;
}

function normalizedStatements(sql: string): string[] {
  return Array.from(
    placedStatements(sql),
    ({ text, tokens }) =>
      `${tokens.map(({ start, end }) => `${text.slice(start, end)}\0`).join("")}\0`,
  );
}
