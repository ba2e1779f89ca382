/** Creates, lists and drops the named databases of a cluster. */

import {
  CATALOG,
  checkDatabaseName,
  databaseExists,
  isStagingName,
  MAIN,
  noSuchDatabase,
} from "../model/databases.ts";
import { encodeCatalogChange } from "../wire/catalog-codec.ts";
import type { CatalogChange } from "../wire/generated/messages.ts";
import type { Client } from "./client.ts";
import { type Load, loadDatabase, type PartSink, readFromCluster } from "./load-database.ts";
import {
  type CallOptions,
  inDatabase,
  invalid,
  type ResolvedCallOptions,
  resolveCallOptions,
} from "./options.ts";
import { Statement } from "./statement.ts";

export interface ListDatabasesOptions extends CallOptions {
  /** Returns only the names that begin with this. */
  readonly prefix?: string | undefined;
}

export interface CreateDatabaseOptions extends CallOptions {
  /**
   * A database to copy, such as a template. The copy has all writes that were acknowledged before the call. It may have up to
   * 1 GiB, and `deadlineMs` applies to each step of the transfer. By default, the new database is empty.
   */
  readonly from?: string | undefined;
}

/** The databases of a cluster; see `Database.databases`. */
export class Databases {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  /** Use `db.databases` to get this object. @internal */
  constructor(client: Client, options: ResolvedCallOptions) {
    this.#client = client;
    this.#options = { ...inDatabase(options, MAIN), tracker: undefined };
  }

  /** Returns what is needed to create a view of one of the databases; see `openerOf`. @internal */
  static partsOf(databases: Databases): readonly [Client, ResolvedCallOptions] {
    return [databases.#client, databases.#options];
  }

  /**
   * Creates a database, which appears complete or not at all. It needs the admin role.
   *
   * @param name 1 to 63 lowercase letters, digits, "_" and "-", beginning with a letter or digit
   * @throws BalsaError DATABASE_EXISTS, INVALID_ARGUMENT, PERMISSION_DENIED, NO_SUCH_DATABASE for `from`, or LIMIT_EXCEEDED
   * beyond 10,000 databases or 1 GiB
   * @example
   * await db.databases.create("acme");
   * await db.database("acme").exec("CREATE TABLE invoice (id INTEGER PRIMARY KEY)");
   * await db.databases.create("trial", { from: "acme" });
   */
  async create(name: string, { from, ...options }: CreateDatabaseOptions = {}): Promise<void> {
    if (from === undefined) return this.#change({ verb: "create", name }, options);
    checkDatabaseName(from);
    await Databases.load(this, { name, replace: false }, options, (sink, steps) =>
      readFromCluster(this.#client, from, steps, sink),
    );
  }

  /** Loads a file, which must be a copy of a node's file or have passed `checkSeed`. @internal */
  static async load(
    databases: Databases,
    { name, replace }: Pick<Load, "name" | "replace">,
    options: CallOptions,
    read: (sink: PartSink, steps: ResolvedCallOptions) => Promise<void>,
  ): Promise<void> {
    checkDatabaseName(name);
    await databases.#client.operation(
      resolveCallOptions(databases.#options, options),
      async (steps) => {
        // The leader checks this again, but only after the upload.
        const existing = await databases.#names({ ...steps, consistency: "linearizable" });
        const exists = name === MAIN || existing.includes(name);
        if (exists !== replace) throw exists ? databaseExists(name) : noSuchDatabase(name);
        await loadDatabase(
          databases.#client,
          { name, replace, existing, read: (sink) => read(sink, steps) },
          steps,
        );
      },
    );
  }

  /**
   * Deletes a database with all its data. It needs the admin role.
   *
   * @throws BalsaError NO_SUCH_DATABASE, INVALID_ARGUMENT, PERMISSION_DENIED, or REFUSED for main
   * @example
   * await db.databases.drop("acme");
   */
  async drop(name: string, options: CallOptions = {}): Promise<void> {
    await this.#change({ verb: "drop", name }, options);
  }

  /**
   * Returns the names of the databases other than main, in alphabetical order. This is a read, with this view's consistency.
   *
   * @throws BalsaError PERMISSION_DENIED if the token is limited to one database, or the same errors as `Statement.all`
   * @example
   * for (const name of await db.databases.list({ prefix: "tenant-" })) console.log(name);
   */
  async list({ prefix = "", ...options }: ListDatabasesOptions = {}): Promise<string[]> {
    if (typeof prefix !== "string") throw invalid("prefix", "must be a string");
    const names = await this.#names(resolveCallOptions(this.#options, options));
    return names.filter((name) => name.startsWith(prefix) && !isStagingName(name));
  }

  /** Lists the catalog, including staging databases. The node ignores the statement. */
  async #names(options: ResolvedCallOptions): Promise<string[]> {
    const call = { ...options, raw: false, writeOptions: { database: CATALOG } };
    const rows = await new Statement<{ name: string }>(this.#client, "SELECT name", call).all();
    return rows.map(({ name }) => name);
  }

  async #change(change: CatalogChange, options: CallOptions): Promise<void> {
    checkDatabaseName(change.name);
    await this.#client.write(
      encodeCatalogChange(change),
      resolveCallOptions(this.#options, options),
    );
  }
}
