/** Creates, lists and drops the named databases of a cluster. */

import { CATALOG, checkDatabaseName, MAIN } from "../model/databases.ts";
import { encodeCatalogChange } from "../wire/catalog-codec.ts";
import type { CatalogChange } from "../wire/generated/messages.ts";
import type { Client } from "./client.ts";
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
   * Creates an empty database. It needs the admin role.
   *
   * @param name 1 to 63 lowercase letters, digits, "_" and "-", beginning with a letter or digit
   * @throws BalsaError DATABASE_EXISTS, INVALID_ARGUMENT, PERMISSION_DENIED, or LIMIT_EXCEEDED beyond 10,000 databases
   * @example
   * await db.databases.create("acme");
   * await db.database("acme").exec("CREATE TABLE invoice (id INTEGER PRIMARY KEY)");
   */
  async create(name: string, options: CallOptions = {}): Promise<void> {
    await this.#change({ verb: "create", name }, options);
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
    const call = {
      ...resolveCallOptions(this.#options, options),
      raw: false,
      writeOptions: { database: CATALOG },
    };
    const rows = await new Statement<{ name: string }>(this.#client, "SELECT name", call).all();
    return rows.map(({ name }) => name).filter((name) => name.startsWith(prefix));
  }

  async #change(change: CatalogChange, options: CallOptions): Promise<void> {
    checkDatabaseName(change.name);
    await this.#client.write(
      encodeCatalogChange(change),
      resolveCallOptions(this.#options, options),
    );
  }
}
