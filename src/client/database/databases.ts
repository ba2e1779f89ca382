/** Creates, lists and drops the named databases of a cluster. */

import { traceCallers } from "../../model/caller-stack.ts";
import type {
  DatabaseLimits,
  DatabaseLimitsChange,
  DatabaseStatus,
} from "../../model/database-limits.ts";
import {
  CATALOG,
  checkDatabaseName,
  databaseExists,
  isStagingName,
  LOGGED_FILE_BYTES_MAX,
  MAIN,
  noSuchDatabase,
} from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { needsAllShards, SHARD_MARK } from "../../model/moves.ts";
import { checkNames } from "../../model/option-names.ts";
import { encodeCatalogChange, limitsChange } from "../../wire/catalog-codec.ts";
import type { Client, DatabasePlacer } from "../core/client.ts";
import {
  CALL_NAMES,
  type CallOptions,
  inDatabase,
  invalid,
  type ResolvedCallOptions,
  resolveCallOptions,
} from "../options/options.ts";
import { refuseInside } from "../tracking/transaction-scope.ts";
import type { CopyProgress } from "./file-upload.ts";
import {
  type FileSource,
  type LoadTarget,
  loadDatabase,
  readFromCluster,
  sizeOfDatabase,
} from "./load-database.ts";

export interface ListDatabasesOptions extends CallOptions {
  /** Returns only the names that begin with this. */
  readonly prefix?: string | undefined;
}

export interface CreateDatabaseOptions extends CallOptions {
  /**
   * A database to copy, such as a template. The copy has all writes that were acknowledged before
   * the call. `deadlineMs` applies to each step of the transfer. By default, the new database is
   * empty.
   */
  readonly from?: string | undefined;
  /** Called repeatedly while `from` is copied. */
  readonly onCopyProgress?: ((progress: CopyProgress) => void) | undefined;
}

/** The databases of a cluster, or of all shards; see `Database.databases`. */
export class Databases {
  readonly #client: Client;
  readonly #placer: DatabasePlacer;
  /** See `CatalogChange`. */
  readonly #placed: true | undefined;
  readonly #options: ResolvedCallOptions;

  /** Use `db.databases` to get this object. @internal */
  constructor(client: Client, options: ResolvedCallOptions) {
    const here: DatabasePlacer["onOwner"] = (_name, _options, run) => run(client);
    this.#client = client;
    this.#placer = client.placer ?? {
      list: (call) => catalogOf(client, call),
      clusters: async () => [client],
      create: here,
      drop: here,
      onOwner: here,
    };
    this.#placed = client.placer === null ? undefined : true;
    this.#options = { ...inDatabase(options, MAIN), tracker: undefined };
  }

  /** Returns the client and its options for `main`. @internal */
  static partsOf(databases: Databases): readonly [Client, ResolvedCallOptions] {
    return [databases.#client, databases.#options];
  }

  /** Whether the client is limited to one of several shards. @internal */
  static async isOneShard(databases: Databases): Promise<boolean> {
    return (
      databases.#placed === undefined &&
      (await catalogOf(databases.#client, databases.#options)).includes(SHARD_MARK)
    );
  }

  /**
   * Like `list`, for callers whose result would be wrong if it covered only one shard.
   * @internal
   */
  static async listAll(databases: Databases, options: ListDatabasesOptions): Promise<string[]> {
    const names = await databases.list(options);
    if (await Databases.isOneShard(databases)) throw needsAllShards("reach all databases");
    return names;
  }

  /**
   * Creates a database, which appears complete or not at all. It needs the admin role.
   *
   * @param name 1 to 63 lowercase letters, digits, "_" and "-", beginning with a letter or digit
   * @throws BalsaError DATABASE_EXISTS, INVALID_ARGUMENT, PERMISSION_DENIED, NO_SUCH_DATABASE for
   *   `from`, NO_SPACE unless each node has twice its size free, UNAVAILABLE if it exceeds 4 MiB
   *   and the archive cannot be written, or LIMIT_EXCEEDED beyond 10,000 databases
   * @example
   * await db.databases.create("acme");
   * await db.database("acme").exec("CREATE TABLE invoice (id INTEGER PRIMARY KEY)");
   * await db.databases.create("trial", { from: "acme" });
   */
  async create(name: string, given: CreateDatabaseOptions = {}): Promise<void> {
    const { from, onCopyProgress: onProgress = () => {}, ...options } = given;
    checkNames("create", options, ["from", "onCopyProgress", ...CALL_NAMES]);
    if (typeof onProgress !== "function") throw invalid("onCopyProgress", "must be a function");
    if (from === undefined) return this.#change("create", name, options);
    checkDatabaseName(from);
    const target = { name, replace: false, from };
    await Databases.load(
      this,
      target,
      options,
      async (expect, steps) => (upload) =>
        this.#placer.onOwner(from, steps, async (client) => {
          const bytes = await sizeOfDatabase(client, from, steps);
          await expect(bytes);
          if (client === upload.client && bytes > LOGGED_FILE_BYTES_MAX)
            await upload.fork(from, bytes, onProgress);
          else await readFromCluster(client, { database: from, bytes, onProgress }, steps, upload);
        }),
    );
  }

  /**
   * Loads a file, which must be a copy of a node's file or have passed `checkSeed`.
   * @param target `identity` is that of the only database which the file may replace
   * @internal
   */
  static async load(
    databases: Databases,
    target: LoadTarget,
    options: CallOptions,
    source: (
      expect: Parameters<FileSource>[0],
      steps: ResolvedCallOptions,
    ) => ReturnType<FileSource>,
  ): Promise<void> {
    const { name, replace, isReadOnly, from } = target;
    const kind = replace ? "onOwner" : "create";
    await databases.#run(kind, name, options, async (client, steps, assigned) => {
      // The leader checks this again, but only after the upload.
      const existing = await catalogOf(client, { ...steps, consistency: "linearizable" });
      const exists = name === MAIN || existing.includes(name);
      if (exists && !replace) throw databaseExists(name);
      if (!exists && replace && !existing.includes(SHARD_MARK)) throw noSuchDatabase(name);
      const identity = () => (replace ? target.identity?.() : assigned);
      const load = { name, replace, isReadOnly, from, placed: databases.#placed, identity };
      const isUntrusted = async () =>
        target.wasUntrusted?.() || (from !== undefined && databases.#isUntrusted(from, options));
      await loadDatabase(
        client,
        { ...load, isUntrusted, source: (expect) => source(expect, steps) },
        steps,
      );
    });
  }

  /**
   * Makes a database read-only, unless it has another identity than the given one.
   * @internal
   */
  static stopWrites(databases: Databases, name: string, identity?: string): Promise<void> {
    const change = { ...limitsChange(name, { readOnly: true }), identity };
    return databases.#run("onOwner", name, {}, async (owner, steps) => {
      await owner.write(encodeCatalogChange(change), steps);
    });
  }

  async #isUntrusted(name: string, options: CallOptions): Promise<boolean> {
    try {
      const limits = await this.limits(name, { ...options, consistency: "linearizable" });
      return limits.untrusted === true;
    } catch (error) {
      // A database can be restored after it has been dropped.
      if (error instanceof BalsaError && error.code === "NO_SUCH_DATABASE") return false;
      throw error;
    }
  }

  /**
   * Deletes a database with all its data. It needs the admin role.
   *
   * @throws BalsaError NO_SUCH_DATABASE, INVALID_ARGUMENT, PERMISSION_DENIED, or REFUSED for main
   *   or a protected database
   * @example
   * await db.databases.drop("acme");
   */
  async drop(name: string, options: CallOptions = {}): Promise<void> {
    await this.#change("drop", name, options);
  }

  /**
   * Returns the leader's quarantined copy of a database to service; see `balsa database repair`.
   * @internal
   */
  static repair(databases: Databases, name: string, ignoresChecksums?: true): Promise<void> {
    return databases.#run("onOwner", name, {}, async (client, steps) => {
      await client.write(encodeCatalogChange({ verb: "repair", name, ignoresChecksums }), steps);
    });
  }

  /**
   * Repairs or drops a hidden database of the cluster to which the client connects. It needs the
   * admin role. @internal
   */
  static async changeHidden(
    databases: Databases,
    verb: "repair" | "drop",
    name: string,
  ): Promise<void> {
    await databases.#client.write(encodeCatalogChange({ verb, name }), databases.#options);
  }

  /**
   * Returns the names of the databases other than main, in alphabetical order. This is a read, with
   * this view's consistency.
   *
   * @throws BalsaError PERMISSION_DENIED if the token is limited to one database, or the same
   *   errors as `Statement.all`
   * @example
   * for (const name of await db.databases.list({ prefix: "tenant-" })) console.log(name);
   */
  async list({ prefix = "", ...options }: ListDatabasesOptions = {}): Promise<string[]> {
    checkNames("list", options, ["prefix", ...CALL_NAMES]);
    if (typeof prefix !== "string") throw invalid("prefix", "must be a string");
    const names = await this.#client.operation(
      resolveCallOptions(this.#options, options),
      (steps) => this.#placer.list(steps),
    );
    return names.filter((name) => name.startsWith(prefix) && !isStagingName(name));
  }

  /**
   * Returns the size, state, limits and recent load of each database, including main, in
   * alphabetical order. A database can be missing at the moment when it changes shards.
   *
   * @throws BalsaError like `list`
   * @example
   * for (const { name, bytes, writesPerSecond } of await db.databases.status())
   *   console.log(name, bytes, writesPerSecond);
   */
  async status({ prefix = "", ...options }: ListDatabasesOptions = {}): Promise<DatabaseStatus[]> {
    checkNames("status", options, ["prefix", ...CALL_NAMES]);
    if (typeof prefix !== "string") throw invalid("prefix", "must be a string");
    const lists = await this.#client.operation(
      resolveCallOptions(this.#options, options),
      async (steps) => {
        const clusters = await this.#placer.clusters(steps);
        return Promise.all(clusters.map((client) => statusOf(client, prefix, steps)));
      },
    );
    // Each shard has a main, and the first one counts.
    const byName = new Map(
      lists
        .reverse()
        .flat()
        .map((one) => [one.name, one]),
    );
    return [...byName.values()].sort((one, other) => (one.name < other.name ? -1 : 1));
  }

  /**
   * Returns the limits that are set for a database, without the defaults. With the name "*", it
   * returns the defaults.
   *
   * @throws BalsaError NO_SUCH_DATABASE, or PERMISSION_DENIED if the token is limited to one
   *   database
   * @example
   * const { maxBytes } = {
   *   ...(await db.databases.limits("*")),
   *   ...(await db.databases.limits("acme")),
   * };
   */
  async limits(name: string, options: CallOptions = {}): Promise<DatabaseLimits> {
    const owned = name === CATALOG ? MAIN : checkDatabaseName(name);
    let limits: DatabaseLimits = {};
    await this.#client.operation(resolveCallOptions(this.#options, options), (steps) =>
      this.#placer.onOwner(owned, steps, async (client) => {
        limits = (await client.readCatalog<DatabaseLimits>({ subject: "limits", name }, steps))
          .answer;
      }),
    );
    return limits;
  }

  /**
   * Changes the limits of a database. With the name "*", it changes the defaults for named
   * databases, on every shard. It needs the admin role.
   *
   * @throws BalsaError NO_SUCH_DATABASE, INVALID_ARGUMENT or PERMISSION_DENIED
   * @example
   * await db.databases.setLimits("*", { maxBytes: 100 * 2 ** 20 });
   * await db.databases.setLimits("acme", { maxBytes: 2 ** 30, protected: true });
   * await db.databases.setLimits("acme", { maxBytes: null }); // back to the default
   */
  async setLimits(
    name: string,
    change: DatabaseLimitsChange,
    options: CallOptions = {},
  ): Promise<void> {
    const request = limitsChange(name, change);
    await this.#run("onOwner", name === CATALOG ? MAIN : name, options, async (owner, steps) => {
      for (const client of name === CATALOG ? await this.#placer.clusters(steps) : [owner])
        await client.write(encodeCatalogChange(request), steps);
    });
  }

  #change(verb: "create" | "drop", name: string, options: CallOptions): Promise<void> {
    return this.#run(verb, name, options, async (client, steps, identity) => {
      const change = { verb, name, placed: this.#placed, identity };
      await client.write(encodeCatalogChange(change), steps);
    });
  }

  /** Runs an action on the cluster that has or gets a database. */
  async #run(
    kind: "create" | "drop" | "onOwner",
    name: string,
    options: CallOptions,
    action: (client: Client, steps: ResolvedCallOptions, identity?: string) => Promise<void>,
  ): Promise<void> {
    checkDatabaseName(name);
    const call = resolveCallOptions(this.#options, options);
    refuseInside(this.#client, "a write", call);
    await this.#client.operation(call, (steps) =>
      this.#placer[kind](name, steps, (client, identity) => action(client, steps, identity)),
    );
  }
}

traceCallers(Databases);

/** Lists a cluster's catalog, including hidden databases. */
async function catalogOf(client: Client, options: ResolvedCallOptions): Promise<string[]> {
  return (await client.readCatalog<string[]>({ subject: "names" }, options)).answer;
}

async function statusOf(
  client: Client,
  prefix: string,
  options: ResolvedCallOptions,
): Promise<DatabaseStatus[]> {
  const listed = await client.readCatalog<DatabaseStatus[]>({ subject: "status", prefix }, options);
  const byName = new Map(listed.answer.map((one) => [one.name, { ...one }]));
  const { nodes } = await client.status(options, { usage: true, databases: true });
  // Several endpoints can lead to one node.
  const byNode = new Map(nodes.map(({ status }) => [status?.id, status?.usage?.databases ?? []]));
  for (const load of [...byNode.values()].flat()) {
    const database = byName.get(load.name);
    if (database === undefined) continue;
    database.readsPerSecond += load.readsPerMinute / 60;
    database.writesPerSecond += load.writesPerMinute / 60;
  }
  return [...byName.values()];
}
