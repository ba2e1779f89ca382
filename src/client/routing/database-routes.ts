/**
 * Chooses the cluster for each call, and follows databases that move
 * (docs/decisions/databases.md#shards).
 *
 * A route is only a hint, because a cluster serves only the databases that it owns. A write keeps
 * its session and sequence number when it follows its database, so it still takes effect once.
 */

import { databaseNameOf, isDatabaseName, MAIN, noSuchDatabase } from "../../model/databases.ts";
import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { performance, setTimeout, sleep } from "../../std/timers.ts";
import { activation, encodeCatalogChange } from "../../wire/catalog-codec.ts";
import type { MoveRoute } from "../../wire/generated/messages.ts";
import { encodeBatch } from "../../wire/statement-codec.ts";
import type { Call, CallTerms } from "../call/call.ts";
import { pauseMs } from "../call/retry.ts";
import type { ClientOptions } from "../options/options.ts";
import { ClusterLink, currentLink, type LinkOwner } from "./cluster-link.ts";

/** A shard's name, the id of its cluster, and its addresses. */
export type ShardAddress = Omit<MoveRoute, "source">;

export interface RoutesOwner extends LinkOwner {
  /** Dispatches a call after a backoff. */
  pause(call: Call): void;
  /**
   * Sends a batch without a session, or else a trivial read, to one cluster.
   * @returns null if it succeeds
   */
  probe(link: ClusterLink, database: string, batch?: Uint8Array): Promise<Failure | null>;
}

interface Route {
  readonly link: ClusterLink;
  /** The secret of the move that led here, until it has been used. */
  secret: string | undefined;
}

/**
 * How long a client without a directory waits for a shard before it asks its own endpoints again.
 */
const UNREACHABLE_MS = 500;
const LOOKING_UP = failure("UNAVAILABLE", "the first shard has not reported where the database is");

export class DatabaseRoutes {
  readonly home: ClusterLink;
  /** All links, keyed by their shard's address. */
  readonly links = new Map<string, ClusterLink>();
  /**
   * Reads the directory's changes and passes them to `set`. It is null unless the client is from
   * `connectShards`.
   * It passes `suspect` to `remove` if that database has been dropped.
   */
  refresh: ((suspect?: string) => Promise<void>) | null = null;
  readonly #owner: RoutesOwner;
  readonly #options: ClientOptions;
  readonly #routes = new Map<string, Route>();
  /** The writes that wait for the move of their database to end. */
  readonly #held = new Map<string, Call[]>();
  /** The databases for which `parked` has scheduled a check. */
  readonly #suspect = new Set<string>();
  /** The calls that have been sent to another shard once, after one lacked their database. */
  readonly #lookedUp = new WeakSet<Call>();

  constructor(owner: RoutesOwner, options: ClientOptions) {
    this.#owner = owner;
    this.#options = options;
    this.home = new ClusterLink(owner, options, null);
    this.links.set("", this.home);
  }

  linkOf({ writeOptions }: Pick<CallTerms, "writeOptions">): ClusterLink {
    const name = writeOptions?.database;
    return name === undefined ? this.home : this.#linkTo(name);
  }

  #linkTo(name: string): ClusterLink {
    return this.#routes.get(name)?.link ?? this.home;
  }

  set(name: string, { shard, cluster, endpoints }: ShardAddress, secret?: string): void {
    const key = `${shard} ${cluster} ${endpoints}`;
    let link = this.links.get(key);
    if (link === undefined) {
      const options = { ...this.#options, endpoints: endpoints.split(","), clusterId: cluster };
      link = new ClusterLink(this.#owner, options, shard);
      this.links.set(key, link);
    }
    const before = this.#linkTo(name);
    this.#routes.set(name, { link, secret });
    if (before === link || (before === this.home && this.refresh !== null)) return;
    before.unpark();
  }

  remove(name: string): void {
    const before = this.#linkTo(name);
    this.#routes.delete(name);
    before.unpark();
  }

  /**
   * Takes over a call that cannot be sent yet, and dispatches it later. Returns false if it can be
   * sent.
   */
  defers(call: Call): boolean {
    const name = databaseNameOf(call);
    if (this.refresh !== null && name !== MAIN && !this.#routes.has(name) && isDatabaseName(name)) {
      this.#lookUp(call, name, this.home);
      return true;
    }
    return call.readConsistency === null && this.#held.get(name)?.push(call) !== undefined;
  }

  /**
   * Takes over a call that was rejected because of a move, and dispatches it later. Returns false
   * for any other rejection.
   */
  refused(call: Call, why: Failure): boolean {
    const link = currentLink(call);
    const name = databaseNameOf(call);
    if (why.facts["database"] !== name) return false;
    if (why.code === "DATABASE_REPAIRING" && call.readConsistency !== null) return false;
    const isMissing =
      why.code === "NO_SUCH_DATABASE" && link !== this.home && !this.#lookedUp.has(call);
    if (!(isMissing || isMoving(link, why)) || !call.restart()) return false;
    const consistency = call.readConsistency && call.consistencyFor(call.readConsistency);
    if (consistency === "stale" || consistency === "session") {
      // The node may be lagging behind a move.
      call.needsLatest = true;
      this.#owner.dispatch(call);
    } else if (isMissing) {
      this.#lookedUp.add(call);
      this.#lookUp(call, name, link);
    } else {
      if (consistency === null) this.#hold(name, [call]);
      else this.#owner.pause(call);
      this.#follow(name, link, why);
    }
    return true;
  }

  /**
   * Notes that a call is waiting for its cluster. The shard that its route names may have been
   * removed or replaced since.
   */
  parked(call: Call): void {
    const [name, link] = [call.writeOptions?.database, currentLink(call)];
    if (name === undefined || link === this.home || this.#suspect.has(name)) return;
    this.#suspect.add(name);
    const check = async () => {
      const error = link.router.unavailableError();
      if (error !== null && error.code !== "NO_LEADER")
        await (this.refresh?.(name).catch(() => {}) ?? this.#askHome(name));
      this.#suspect.delete(name);
      if (link.parked.has(call)) this.parked(call);
    };
    setTimeout(check, UNREACHABLE_MS).unref();
  }

  #follow(name: string, link: ClusterLink, { code, facts }: Failure): void {
    if (link !== this.#linkTo(name)) return;
    void this.#activate(name);
    if (code === "DATABASE_MOVED") this.set(name, facts as ShardAddress, facts["secret"]);
  }

  /**
   * Completes the move that led to the current route, because its mover may have died after the
   * release.
   */
  async #activate(name: string): Promise<void> {
    const route = this.#routes.get(name);
    if (route?.secret === undefined) return;
    const { link, secret } = route;
    route.secret = undefined;
    const why = await this.#owner.probe(link, name, encodeCatalogChange(activation(name, secret)));
    if (why !== null && why.code !== "PERMISSION_DENIED") route.secret = secret;
  }

  #hold(name: string, calls: Call[]): void {
    if (this.#held.get(name)?.push(...calls) !== undefined) return;
    this.#held.set(name, calls);
    void this.#awaitMove(name, calls).then(() => {
      this.#held.delete(name);
      for (const call of calls) this.#owner.dispatch(call);
    });
  }

  /** Polls with a write that has no effect. That costs less than retrying all the real writes. */
  async #awaitMove(name: string, calls: readonly Call[]): Promise<void> {
    const beganAt = performance.now();
    for (;;) {
      // Half the usual backoff, because it adds to the pause that callers see.
      await sleep(pauseMs(performance.now() - beganAt) / 2);
      if (calls.every(({ settled }) => settled)) return;
      const link = this.#linkTo(name);
      const why = await this.#owner.probe(link, name, encodeBatch([{ sql: "SELECT 1" }]));
      if (why === null || !isMoving(link, why)) return;
      for (const call of calls) call.lastFailure = why;
      this.#follow(name, link, why);
    }
  }

  /** Fails a call unless another cluster than `tried` is reported to have its database. */
  #lookUp(call: Call, name: string, tried: ClusterLink): void {
    const { dispatch, reject } = this.#owner;
    const { lastFailure } = call;
    call.lastFailure = LOOKING_UP;
    (this.refresh?.() ?? this.#askHome(name)).then(
      () => {
        call.lastFailure = lastFailure;
        if (this.#linkTo(name) === tried) reject(call, toFailure(noSuchDatabase(name)));
        else dispatch(call);
      },
      (error: unknown) => {
        const why = toFailure(error);
        if (why.code === "DEADLINE_EXCEEDED") dispatch(call);
        else reject(call, why);
      },
    );
  }

  /** Replaces a route with the one that a new client would get. */
  async #askHome(name: string): Promise<void> {
    const why = await this.#owner.probe(this.home, name);
    if (why === null || why.code === "NO_SUCH_DATABASE") {
      // This is not `home`, whose session reads could miss the writes to other shards.
      const cluster = this.home.router.clusterId ?? "";
      this.set(name, { shard: "", cluster, endpoints: this.#options.endpoints.join() });
    } else if (why.code === "DATABASE_MOVED" && isMoving(this.home, why))
      this.set(name, why.facts as ShardAddress, why.facts["secret"]);
  }
}

/**
 * Whether writes must wait for a move, or likewise for a repair.
 * A restored copy of the source, such as a staging cluster, has another id. It must not lead
 * clients to the real database.
 */
function isMoving({ router }: ClusterLink, { code, facts }: Failure): boolean {
  return (
    code === "DATABASE_FROZEN" ||
    code === "DATABASE_REPAIRING" ||
    (code === "DATABASE_MOVED" && facts["source"] === router.clusterId)
  );
}
