/**
 * The steps of `TestCluster.reset` that remove the requests, settings and data that a test left
 * behind.
 */

import { Client } from "../client/core/client.ts";
import type { ClusterAdmin, Database } from "../client/index.ts";
import { withKeysOff } from "../client/options/options.ts";
import { REMOVE_LIMITS } from "../model/database-limits.ts";
import { CATALOG, MAIN } from "../model/databases.ts";
import { DEFAULT_SETTINGS, isSwitch, isSwitchOn, LIBSQL_KEYS } from "../model/settings.ts";
import { quoteName } from "../model/tokenizer.ts";
import { ANONYMOUS, FIRST_ADMIN } from "../model/users.ts";

/** Cancels the calls and transactions of a cluster's clients. */
export class Requests {
  readonly #admin: ClusterAdmin;
  /**
   * All of the cluster's clients in this process, including the service's. Pending retries are
   * visible only in the client.
   */
  readonly #clients = new Set<Client>();
  readonly #observe: (client: Client) => void;

  constructor(admin: ClusterAdmin, endpoints: () => readonly string[]) {
    this.#admin = admin;
    this.#observe = (client) => {
      const own = endpoints().map((endpoint) => endpoint.replace("127.0.0.1", "localhost"));
      const isOwn = (endpoint: string) => own.includes(endpoint.replace("127.0.0.1", "localhost"));
      if (client.options.endpoints.some(isOwn)) this.#clients.add(client);
    };
    Client.observers.add(this.#observe);
  }

  /**
   * Cancels open transactions and iterators that the test abandoned.
   *
   * @param isOverdue whether to also cancel requests that could finish on their own
   * @returns whether nothing was in progress
   */
  async end(isOverdue: boolean): Promise<boolean> {
    const isIdle = () => ![...this.#clients].some((client) => client.hasPending);
    const wasIdle = isIdle();
    const requests = (await this.#admin.activity()).requests.filter(({ client }) => client);
    const isDone = wasIdle && isIdle() && requests.length === 0;
    // Interrupt even when idle, because a transaction's function can be suspended with no request
    // in flight.
    if (isDone || isOverdue) for (const client of this.#clients) client.interrupt(INTERRUPTED);
    const cancelled = requests.filter(({ state }) => isOverdue || state === "idle");
    // A request may have finished in the meantime.
    await Promise.allSettled(cancelled.map(({ id }) => this.#admin.cancel(id)));
    return isDone;
  }

  release(): void {
    Client.observers.delete(this.#observe);
    this.#clients.clear();
  }
}

const INTERRUPTED = "the test cluster was reset while this call was in progress";

/** @param changed the settings that differ from the defaults, as in a node's status */
export async function resetSettings(
  admin: ClusterAdmin,
  changed: readonly string[],
  hasTls: boolean,
): Promise<void> {
  const switches = changed.map((text) => text.split(" ")[0] ?? "").filter(isSwitch);
  const users = await admin.users();
  const added = users.filter(({ name, tokens }) => name !== FIRST_ADMIN || tokens.length > 0);
  // Without TLS, requests have no user.
  const names = [ANONYMOUS, ...(hasTls ? users.map(({ name }) => name) : [])];
  await Promise.all([
    ...switches.map((name) => admin.set(name, isSwitchOn(DEFAULT_SETTINGS, name) ? "on" : "off")),
    ...added.map(({ name }) => admin.removeUser(name)),
    ...names.map((name) => admin.set(LIBSQL_KEYS + name, "on")),
  ]);
}

/**
 * Lists the objects to drop. Indexes and triggers are dropped with their tables. Virtual tables
 * come first because dropping one also drops its shadow tables. Child tables usually come before
 * their parents, which is faster.
 */
const OBJECTS = `SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'view')
  ORDER BY sql LIKE 'CREATE VIRTUAL %' DESC, rowid DESC`;
/** Maximum number of statements per script. */
const DROPS_MAX = 500;

/** Removes all limits, drops the named databases, and empties main. */
export async function dropEverything(db: Database): Promise<void> {
  const names = await db.databases.list();
  const removeLimits = async (name: string) => {
    if (Object.keys(await db.databases.limits(name)).length > 0)
      await db.databases.setLimits(name, REMOVE_LIMITS);
  };
  await Promise.all([CATALOG, MAIN, ...names].map(removeLimits));
  await Promise.all(names.map((name) => db.databases.drop(name)));
  if ((await db.changes.status()).cursor !== null) await db.changes.unfollow();
  const objects = await db.prepare<{ type: string; name: string }>(OBJECTS).all();
  const statements = objects.flatMap(({ type, name }) => {
    // SQLite's own tables cannot be dropped. The statistics of a table are removed with it.
    if (name === "sqlite_sequence") return "DELETE FROM sqlite_sequence";
    if (name.startsWith("sqlite_")) return [];
    return `DROP ${type} IF EXISTS ${quoteName(name)}`;
  });
  statements.push("PRAGMA user_version = 0", "PRAGMA application_id = 0");
  for (let at = 0; at < statements.length; at += DROPS_MAX) {
    await db.exec(statements.slice(at, at + DROPS_MAX).join(";\n"), withKeysOff());
  }
}
