/**
 * The tokens that are limited to one database: a table in catalog.db, which the first of them
 * creates.
 *
 * They are added and removed by the same settings as users' tokens, but there are too many to store
 * them with the settings. The settings only count the revocations, which tells a node when to check
 * the tokens that it has cached.
 */

import type { Database, Statement } from "better-sqlite3";
import {
  DATABASE_ROLES,
  DATABASE_TOKENS_MAX,
  type DatabaseRole,
  type DatabaseToken,
  databaseOfUser,
} from "../../../model/database-tokens.ts";
import { isDatabaseName, MAIN, noSuchDatabase } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { Setting } from "../../../model/settings.ts";
import { isTokenRecord, TOKEN_SETTING } from "../../../model/users.ts";
import type { MovedToken } from "../../../wire/generated/messages.ts";
import { Catalog } from "./catalog.ts";
import type { ActiveSettings } from "./cluster-settings.ts";

const TOKEN_SCHEMA = `CREATE TABLE IF NOT EXISTS balsa_token(
  sha256 TEXT PRIMARY KEY,
  database TEXT NOT NULL,
  role TEXT NOT NULL,
  expires_ms INTEGER NOT NULL
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS balsa_token_database ON balsa_token(database)`;

/** The first token with a creation time adds this column, with which 0.3.0 could add no tokens. */
const ADD_CREATED = "ALTER TABLE main.balsa_token ADD created_ms INTEGER NOT NULL DEFAULT 0";
const FIND_CREATED = "SELECT 1 FROM pragma_table_info('balsa_token') WHERE name = 'created_ms'";

type NewToken = Omit<DatabaseToken, "createdMs">;
type TokenRow = [
  sha256: string,
  database: string,
  role: DatabaseRole,
  expiresMs: number,
  createdMs?: number,
];

/** Reads the tokens through a connection to catalog.db, in that connection's transaction. */
export class TokenReader {
  readonly #database: Database;
  #exists: Statement | null = null;
  #select: { readonly [key in "sha256" | "database"]: Statement<[string], TokenRow> } | null = null;

  constructor(database: Database) {
    this.#database = database;
  }

  find(sha256: string): DatabaseToken | undefined {
    return this.#statements()?.sha256.all(sha256).map(fromRow)[0];
  }

  of(database: string): DatabaseToken[] {
    return this.#statements()?.database.all(database).map(fromRow) ?? [];
  }

  /**
   * Whether a database has a token that can write, and that may therefore have created its triggers
   * and views.
   */
  canWrite(database: string): boolean {
    return this.of(database).some(({ role }) => role === "write");
  }

  /**
   * Returns null until the table exists. It is never dropped, and the writer replaces its
   * connection when it rolls back.
   */
  #statements() {
    if (this.#select !== null) return this.#select;
    const exists = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_token'";
    this.#exists ??= this.#database.prepare(exists);
    if (this.#exists.get() === undefined) return null;
    const by = (key: string) =>
      this.#database
        .prepare<[string], TokenRow>(`SELECT * FROM main.balsa_token WHERE ${key} = ?`)
        .raw(true)
        .safeIntegers(false);
    this.#select = { sha256: by("sha256"), database: by("database") };
    return this.#select;
  }
}

export interface TokenTableParts {
  readonly database: Database;
  readonly settings: Pick<ActiveSettings, "countRevocations">;
  /** Begins a transaction unless one is open. */
  begin(): void;
}

/** Changes the tokens in the writer. */
export class TokenTable extends TokenReader {
  readonly #parts: TokenTableParts;

  constructor(parts: TokenTableParts) {
    super(parts.database);
    this.#parts = parts;
  }

  /** Whether the setting adds a token to this table, or removes one from it. */
  handles({ name, value }: Setting): boolean {
    if (!name.startsWith(TOKEN_SETTING)) return false;
    if (value !== "") return databaseOfUser(value) !== null;
    return this.find(name.slice(TOKEN_SETTING.length)) !== undefined;
  }

  /** Whether the setting has taken effect already. */
  has(setting: Setting): boolean {
    const token = tokenOf(setting);
    if (token === null) return false;
    const { createdMs: _, ...found } = this.find(token.sha256) ?? {};
    return JSON.stringify(found) === JSON.stringify(token);
  }

  /**
   * Applies a setting that this table handles.
   * @returns null on success, or the reason for the failure
   */
  set(setting: Setting, createdMs: number): BalsaError | null {
    if (setting.value === "") {
      this.#remove("sha256", setting.name.slice(TOKEN_SETTING.length));
      return null;
    }
    const token = tokenOf(setting);
    if (token === null) return refused(MALFORMED);
    const problem = this.#problem(token);
    if (problem === null) this.#add(token, createdMs);
    return problem;
  }

  /** Returns the database whose token a setting adds or removes, if any. */
  databaseOf(setting: Setting): string | undefined {
    if (!this.handles(setting)) return undefined;
    return (tokenOf(setting) ?? this.find(setting.name.slice(TOKEN_SETTING.length)))?.database;
  }

  /** Replaces the tokens of a database that is moving or being dropped. */
  replaceAll(database: string, tokens: readonly MovedToken[]): void {
    if (this.of(database).length > 0) this.#remove("database", database);
    for (const token of tokens) this.#add({ ...token, database }, 0);
  }

  #add(token: MovedToken & { readonly database: string }, createdMs: number): void {
    const { database, settings, begin } = this.#parts;
    begin();
    database.exec(TOKEN_SCHEMA);
    const values =
      "(sha256, database, role, expires_ms) VALUES (:sha256, :database, :role, :expiresMs)";
    database.prepare(`INSERT OR IGNORE INTO main.balsa_token${values}`).run(token);
    settings.countRevocations(0);
    if (createdMs === 0) return;
    if (database.prepare(FIND_CREATED).get() === undefined) database.exec(ADD_CREATED);
    const update = "UPDATE main.balsa_token SET created_ms = ? WHERE sha256 = ?";
    database.prepare(update).run(createdMs, token.sha256);
  }

  #remove(key: "sha256" | "database", value: string): void {
    const { database, settings, begin } = this.#parts;
    begin();
    const { changes } = database
      .prepare(`DELETE FROM main.balsa_token WHERE ${key} = ?`)
      .run(value);
    settings.countRevocations(Number(changes));
  }

  #problem({ sha256, database }: NewToken): BalsaError | null {
    if (database === MAIN) return refused(NOT_FOR_MAIN);
    if (new Catalog(this.#parts.database).byName(database) === undefined)
      return noSuchDatabase(database);
    if (this.find(sha256) !== undefined) return refused("this token exists already");
    if (this.of(database).length < DATABASE_TOKENS_MAX) return null;
    const advice = `remove one with balsa database token ${database} --remove`;
    return refused(`the limit of ${DATABASE_TOKENS_MAX} tokens has been reached; ${advice}`);
  }
}

const MALFORMED =
  "a database's token requires a SHA-256 hash, the name of a database, an expiry time, and the role read or write";
const NOT_FOR_MAIN = "a token cannot be limited to main: use a named database, or a user's token";

/** Parses what `databaseTokenSetting` has built. Returns null for anything else. */
function tokenOf({ name, value }: Setting): NewToken | null {
  const sha256 = name.slice(TOKEN_SETTING.length);
  const [user = "", expires = "", ...rest] = value.split(" ");
  const database = databaseOfUser(user);
  const role = DATABASE_ROLES.find((one) => one === rest.join(" "));
  if (!isTokenRecord(sha256, expires) || !isDatabaseName(database) || role === undefined)
    return null;
  return { sha256, database, role, expiresMs: Number(expires) };
}

function fromRow([sha256, database, role, expiresMs, createdMs = 0]: TokenRow): DatabaseToken {
  return { sha256, database, role, expiresMs, createdMs };
}

function refused(message: string): BalsaError {
  return new BalsaError("REFUSED", message);
}
