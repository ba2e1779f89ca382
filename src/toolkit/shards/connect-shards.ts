/**
 * A client for the databases of all shards. It keeps a copy of the directory, so it does not depend
 * on the first shard.
 */

import { Client } from "../../client/core/client.ts";
import { Database } from "../../client/database/database.ts";
import type {
  CallOptions,
  ClientOptions,
  ConnectOptions,
  ResolvedCallOptions,
} from "../../client/options/options.ts";
import type { ConnectTarget } from "../../client/options/url.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import { Directory, resolveShardOptions } from "./directory.ts";

/**
 * How often the directory is checked for changes. Moves do not wait for this, because the source
 * redirects its clients.
 */
const REFRESH_MS = 1_000;

/**
 * Like `connect`, but `database(name)` and `databases` cover all shards (docs/guides/shards.md).
 * This is a preview. `ready()` also loads the locations of all databases, after which the first
 * shard may go down without affecting the others.
 *
 * @param target the first shard, whose main database the returned object uses
 * @throws BalsaError INVALID_ARGUMENT as `connect` does, or for a token, because it would be valid
 *   on one cluster only
 * @example
 * const shards = connectShards(process.env.DATABASE_URL);
 * await shards.databases.create("acme");
 * await shards.database("acme").exec("CREATE TABLE invoice (id INTEGER PRIMARY KEY)");
 */
export function connectShards(target: ConnectTarget, options?: ConnectOptions): Database {
  const { client, call } = resolveShardOptions(target, options);
  return new ShardsDatabase(new ShardsClient(client, call), call);
}

class ShardsDatabase extends Database {
  readonly #client: ShardsClient;

  constructor(client: ShardsClient, options: ResolvedCallOptions) {
    super(client, options);
    this.#client = client;
  }

  override async ready(options?: CallOptions): Promise<void> {
    await super.ready(options);
    await this.#client.refresh();
  }
}

class ShardsClient extends Client {
  override readonly placer: Directory;
  /** The latest version in the copy of the directory. */
  #version = 0;
  /** The databases whose shards are unreachable. The directory's changes do not include drops. */
  readonly #suspects: string[] = [];
  #running: Promise<void> = Promise.resolve();
  #queued: Promise<void> | null = null;
  #timer: NodeJS.Timeout | undefined;
  #isClosed = false;

  constructor(options: ClientOptions, call: ResolvedCallOptions) {
    super(options);
    this.placer = new Directory(options, { ...call, signal: undefined });
    this.routes.refresh = (suspect) => {
      if (suspect !== undefined) this.#suspects.push(suspect);
      return this.refresh();
    };
  }

  /** Resolves when the routes include all earlier changes. Concurrent calls share a read. */
  refresh(): Promise<void> {
    const start = () => {
      this.#queued = null;
      this.#running = this.#readChanges();
      return this.#running;
    };
    this.#queued ??= this.#running.then(start, start);
    return this.#queued;
  }

  async #readChanges(): Promise<void> {
    clearTimeout(this.#timer);
    try {
      // This comes first, so that the changes include a database that is created again meanwhile.
      if (this.#suspects.length > 0)
        for (const name of await this.placer.unlisted(this.#suspects.splice(0)))
          this.routes.remove(name);
      for (const change of await this.placer.changes(this.#version)) {
        this.routes.set(change.name, change);
        this.#version = change.version;
      }
    } finally {
      if (!this.#isClosed)
        this.#timer = setTimeout(() => this.refresh().catch(() => {}), REFRESH_MS).unref();
    }
  }

  override async close(waitMs?: number): Promise<void> {
    await super.close(waitMs);
    this.#isClosed = true;
    clearTimeout(this.#timer);
    await this.placer.close();
  }
}
