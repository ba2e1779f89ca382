/**
 * Decides whether a database file is redirected or stays local, from BALSA_URL, BALSA_FILES and
 * BALSA_LOCAL_FILES.
 */

import { existsSync } from "node:fs";
import { dirname, normalize, resolve, sep } from "node:path";
import { unrefConnections } from "../../client/connection/channel-sockets.ts";
import { connector } from "../../client/database/database.ts";
import type { ConnectOptions, Database } from "../../client/index.ts";
import { resolveConnectOptions } from "../../client/options/options.ts";
import { toConnectOptions } from "../../client/options/url.ts";
import { isDatabaseName } from "../../model/databases.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { messageOf } from "../../std/error-message.ts";
import { log, refused } from "./messages.ts";
import {
  convertPlaceholder,
  type LocalDatabaseFile,
  placeholderCommand,
  readLocalFile,
  release,
  writePlaceholder,
} from "./placeholder.ts";
import { endWaiting } from "./unused.ts";

export interface Redirection {
  readonly path: string;
  connect(): Database;
  /**
   * Call this before a connection's first statement.
   * @throws SqlError SQLITE_CANTOPEN for a new file, unless `mayCreate`
   */
  prepare(db: Database, mayCreate: boolean): Promise<void>;
}

interface MappedFile {
  readonly file: string;
  readonly pattern: RegExp;
  readonly database: string;
}

const REMOTE = /^(https?|wss?|libsql):\/\//;
const DAY_MS = 86_400_000;
/** A file has no time limits, so a transaction gets as long as the nodes allow. */
const PATIENT = { deadlineMs: 60_000, idleMs: DAY_MS, totalMs: DAY_MS };

export class FileRoutes {
  readonly #cluster: ConnectOptions | null;
  readonly #mapped: readonly MappedFile[];
  readonly #local: readonly RegExp[];
  readonly #byDatabase = new Map<string, Redirection>();

  /** @throws BalsaError if a variable is invalid */
  constructor({ BALSA_URL, BALSA_FILES, BALSA_LOCAL_FILES }: NodeJS.ProcessEnv) {
    this.#cluster = BALSA_URL ? { ...PATIENT, ...toConnectOptions(BALSA_URL) } : null;
    if (this.#cluster !== null) resolveConnectOptions(this.#cluster);
    this.#local = itemsOf(BALSA_LOCAL_FILES).map(patternOf);
    this.#mapped = itemsOf(BALSA_FILES).map((item) => {
      const [, file = "", database = ""] = /^(.+)=(.+)$/.exec(item) ?? [];
      if (isDatabaseName(database)) return { file, pattern: patternOf(file), database };
      throw refused(
        "BALSA_FILES must list files and names of databases, as in app.db=app,data/sessions.db=sessions",
      );
    });
  }

  /**
   * Returns null if the application's own driver should open this name.
   * @throws BalsaError REFUSED if it has no place
   */
  redirect(filename: unknown): Redirection | null {
    const path = this.#replicatedPath(filename);
    if (path === null) return null;
    const keep = `or keep it on this machine with BALSA_LOCAL_FILES=${path}`;
    if (this.#cluster === null)
      throw refused(`${path} has no cluster: set BALSA_URL, also in a child's own env, ${keep}`);
    const database = this.#mapped.length > 0 ? this.#databaseOf(path) : this.#cluster.database;
    const advice = `give each file its own database with BALSA_FILES=FILE=DATABASE,…, ${keep}`;
    const name = this.#mapped.length > 0 ? "" : "end BALSA_URL with /DATABASE, ";
    if (database === undefined) throw refused(`${path} has no database: ${name}${advice}`);
    const known = this.#byDatabase.get(database);
    if (known?.path === path) return known;
    if (known !== undefined)
      throw refused(`${path} cannot share the database ${database} with ${known.path}: ${advice}`);
    const redirection = redirectionOf(path, { ...this.#cluster, database });
    this.#byDatabase.set(database, redirection);
    return redirection;
  }

  /**
   * Call this before a driver that cannot be redirected opens a name.
   * @throws BalsaError REFUSED unless it may stay local
   */
  requireLocal(filename: unknown, driver: string): void {
    const path = this.#replicatedPath(filename);
    if (path === null) return;
    throw refused(
      `${path} was opened with ${driver}, which cannot be redirected, so its data would not be replicated: ` +
        `configure sqlite3, Knex or an adapter of Balsa, or keep the file on this machine with BALSA_LOCAL_FILES=${path}`,
    );
  }

  /** Whether a name stands for a database in memory, or for a file that may stay local. */
  isLocal(filename: unknown): boolean {
    const isRemote =
      filename === undefined || (typeof filename === "string" && REMOTE.test(filename));
    return !isRemote && this.#replicatedPath(filename) === null;
  }

  /** Where the files of BALSA_FILES are expected: in this directory, or beside an opened file. */
  mappedPaths(): string[] {
    const folders = [".", ...[...this.#byDatabase.values()].map(({ path }) => dirname(path))];
    const files = this.#mapped.map(({ file }) => file).filter((file) => !file.includes("*"));
    return [...new Set(folders.flatMap((folder) => files.map((file) => resolve(folder, file))))];
  }

  /** Call this before the application runs, which may copy or create a file before it opens it. */
  prepareMappedFiles(): void {
    for (const path of this.mappedPaths()) {
      release(path);
      replaceFile(path, () => convertPlaceholder(path));
    }
  }

  #databaseOf(path: string): string | undefined {
    return this.#mapped.find(({ pattern }) => pattern.test(path))?.database;
  }

  #replicatedPath(filename: unknown): string | null {
    // better-sqlite3 takes a Buffer as the content of a database in memory.
    const path = Buffer.isBuffer(filename) ? null : pathOf(String(filename ?? ""));
    if (path === null || this.#databaseOf(path) !== undefined) return path;
    if (!this.#local.some((pattern) => pattern.test(path))) return path;
    log(`${path} stays on this machine, and is not replicated`);
    return null;
  }
}

function itemsOf(list = ""): string[] {
  return list.split(",").flatMap((item) => item.trim() || []);
}

/** A pattern matches the last parts of a path, and `*` stands for any text. */
function patternOf(file: string): RegExp {
  const path = normalize(file);
  const whole = resolve(path) === path || path.startsWith("..") ? resolve(path) : `*${sep}${path}`;
  return new RegExp(`^${whole.replace(/[^\w*]/g, "\\$&").replaceAll("*", ".*")}$`);
}

/** Returns null for a database that is in memory, temporary or remote. */
function pathOf(name: string): string | null {
  const [, uri, query] = /^file:(?:\/\/[^/]*)?([^?#]*)(?:\?([^#]*))?/.exec(name) ?? [];
  const file = uri === undefined ? name : decodeURIComponent(uri);
  const isInMemory = file === ":memory:" || new URLSearchParams(query).get("mode") === "memory";
  return isInMemory || file === "" || REMOTE.test(name) ? null : resolve(file);
}

function redirectionOf(path: string, options: ConnectOptions): Redirection {
  unrefConnections();
  endWaiting();
  let prepared: LocalDatabaseFile | null = null;
  const prepare = async (db: Database, mayCreate: boolean) => {
    if (prepared !== null) {
      if (readLocalFile(path).kind === prepared.kind) return;
      throw refused(
        `${path} was deleted or replaced, which neither resets nor restores the database ${db.databaseName}: ` +
          "use balsa database import --replace",
      );
    }
    await prepareDatabase(db, path, mayCreate);
    prepared = readLocalFile(path);
    log(`${path} is redirected to the database ${db.databaseName} on ${options.endpoints}`);
  };
  return { path, connect: connector(options), prepare };
}

/**
 * Checks that the file and the database belong to one installation, and creates both for a new one.
 */
async function prepareDatabase(db: Database, path: string, mayCreate: boolean): Promise<void> {
  const name = db.databaseName;
  // Another process of the application may be creating the database, the placeholder and the
  // schema, in that order.
  const hadFile = existsSync(path);
  const schema = await db
    .prepare("SELECT sql FROM sqlite_schema")
    .all()
    .catch(ignoring("NO_SUCH_DATABASE"));
  const isInstalled = schema !== null && schema.length > 0;
  const file = readLocalFile(path);
  switch (file.kind) {
    case "data":
      throw refused(
        isInstalled ? bothHaveData(path, name) : notImported(path, name, schema !== null),
      );
    case "missing":
      if (isInstalled)
        throw refused(
          `${path} is missing, so the application could install itself again over the data in the database ${name}: ` +
            `run ${placeholderCommand(path, name)}, and start it again`,
        );
      if (!mayCreate) throw new SqlError("SQLITE_CANTOPEN", "unable to open database file");
      break;
    case "placeholder":
      if (file.database !== name)
        throw refused(
          `${path} belongs to the database ${file.database}, not ${name}: correct BALSA_URL or BALSA_FILES. ` +
            `To switch to ${name}, delete the files in that directory`,
        );
      if (file.isCopy)
        throw refused(
          `${path} is a copy of the placeholder ${file.earlierPath}, and would share its database: ` +
            "copy the data with balsa export. If the application has moved, delete the other placeholder",
        );
      if (file.earlierPath !== null)
        log(`warning: ${path} comes from ${file.earlierPath}, and opens the same database`);
  }
  if (schema === null) {
    // Some installers begin by creating an empty file.
    if (hadFile && file.kind !== "empty")
      throw refused(
        `${path} exists, but the cluster has no database ${name}: correct BALSA_URL or BALSA_FILES. ` +
          `To start empty, run balsa database create ${name}`,
      );
    await db.databases.create(name).catch(ignoring("DATABASE_EXISTS"));
    log(`created the database ${name}`);
  }
  if (hadFile && schema?.length === 0)
    log(`warning: ${path} exists, but the database ${name} is empty`);
  replaceFile(path, () => writePlaceholder(path, name));
}

function replaceFile(path: string, replace: () => void): void {
  try {
    replace();
  } catch (error) {
    throw refused(
      `cannot create the placeholder (${messageOf(error)}): ` +
        `remove any file at ${path}, and run ${placeholderCommand(path, "DATABASE")}`,
    );
  }
}

function bothHaveData(path: string, name: string): string {
  return (
    `both ${path} and the database ${name} have data, so a process may have written without the preload: ` +
    `if the database has all that you need, move the file and any -wal or -journal file away, ` +
    `and run ${placeholderCommand(path, name)}`
  );
}

function notImported(path: string, name: string, exists: boolean): string {
  const command = `balsa database import ${name} ${path}${exists ? " --replace" : ""}`;
  const advice = `run ${command}. To start empty, move the file and any -wal file away`;
  return `${path} has data, but the database ${name} has none: ${advice}`;
}

function ignoring(code: BalsaError["code"]): (error: unknown) => null {
  return (error) => {
    if (error instanceof BalsaError && error.code === code) return null;
    throw error;
  };
}
