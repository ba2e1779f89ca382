/**
 * Chooses the cluster for each call, and follows databases that move (docs/decisions/shards.md).
 *
 * A route is only a hint, because a cluster serves only the databases that it owns. A write keeps its session and sequence number
 * when it follows its database, so it still takes effect once.
 */

import { isDatabaseName, noSuchDatabase } from "../../model/databases.ts";
import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { performance, setTimeout } from "../../std/timers.ts";
import type { MoveRoute } from "../../wire/generated/messages.ts";
import type { ClientOptions } from "../options.ts";
import type { Call, CallTerms } from "./call.ts";
import { ClusterLink, currentLink, type LinkOwner } from "./cluster-link.ts";
import { pauseMs } from "./retry.ts";

/** A shard's name, the id of its cluster, and its addresses. */
export type ShardAddress = Omit<MoveRoute, "source">;

export interface RoutesOwner extends LinkOwner {
  /** Completes a move whose mover may have died after the release. */
  activate(link: ClusterLink, database: string, secret: string): Promise<unknown>;
}

interface Route {
  readonly link: ClusterLink;
  /** The secret of the move that led here, until it has been used. */
  secret: string | undefined;
}

const LOOKING_UP = failure("UNAVAILABLE", "the first shard has not reported where the database is");

export class DatabaseRoutes {
  readonly home: ClusterLink;
  /** All links, keyed by their shard's address. */
  readonly links = new Map<string, ClusterLink>();
  /** Reads the directory's changes and passes them to `set`. It is null unless the client is from `connectShards`. */
  refresh: (() => Promise<void>) | null = null;
  readonly #owner: RoutesOwner;
  readonly #options: ClientOptions;
  readonly #routes = new Map<string, Route>();
  /** The calls that are backing off because their database is moving. */
  readonly #paused = new Map<string, Call[]>();

  constructor(owner: RoutesOwner, options: ClientOptions) {
    this.#owner = owner;
    this.#options = options;
    this.home = new ClusterLink(owner, options, null);
    this.links.set("", this.home);
  }

  linkOf({ writeOptions }: Pick<CallTerms, "writeOptions">): ClusterLink {
    const name = writeOptions?.database;
    return name === undefined ? this.home : (this.#routes.get(name)?.link ?? this.home);
  }

  set(name: string, { shard, cluster, endpoints }: ShardAddress, secret?: string): void {
    const key = `${shard} ${cluster} ${endpoints}`;
    let link = this.links.get(key);
    if (link === undefined) {
      const options = { ...this.#options, endpoints: endpoints.split(","), clusterId: cluster };
      link = new ClusterLink(this.#owner, options, shard);
      this.links.set(key, link);
    }
    const before = this.#routes.get(name)?.link;
    this.#routes.set(name, { link, secret });
    if (before !== link) before?.unpark();
  }

  /** Takes over a call that cannot be sent yet, and dispatches it later. Returns false if it can be sent. */
  defers(call: Call): boolean {
    const name = call.writeOptions?.database;
    if (name === undefined) return false;
    if (this.refresh !== null && !this.#routes.has(name) && isDatabaseName(name)) {
      this.#lookUp(call, name, this.home);
      return true;
    }
    // A new write does not overtake those that are backing off.
    return call.readConsistency === null && this.#paused.get(name)?.push(call) !== undefined;
  }

  /** Takes over a call that was rejected because of a move, and dispatches it later. Returns false for any other rejection. */
  refused(call: Call, { code, facts }: Failure): boolean {
    const link = currentLink(call);
    const name = call.writeOptions?.database;
    if (name === undefined || facts["database"] !== name) return false;
    const isMissing = code === "NO_SUCH_DATABASE" && link !== this.home;
    // A restored copy of the source, such as a staging cluster, must not lead its clients to the real database.
    const isMoved = code === "DATABASE_MOVED" && facts["source"] === link.router.clusterId;
    if (!(isMissing || isMoved || code === "DATABASE_FROZEN") || !call.restart()) return false;
    const consistency = call.readConsistency && call.consistencyFor(call.readConsistency);
    if (consistency === "stale" || consistency === "session") {
      // The node may be lagging behind a move.
      call.needsLatest = true;
      this.#owner.dispatch(call);
    } else if (isMissing) this.#lookUp(call, name, link);
    else {
      this.#pause(call, name);
      if (link !== this.linkOf(call)) return true;
      this.#activate(name);
      const { shard = "", cluster = "", endpoints = "", secret } = facts;
      if (isMoved) this.set(name, { shard, cluster, endpoints }, secret);
    }
    return true;
  }

  #activate(name: string): void {
    const route = this.#routes.get(name);
    if (route?.secret === undefined) return;
    const { link, secret } = route;
    route.secret = undefined;
    this.#owner.activate(link, name, secret).catch((error: unknown) => {
      if (toFailure(error).code !== "PERMISSION_DENIED") route.secret = secret;
    });
  }

  #pause(call: Call, name: string): void {
    if (this.#paused.get(name)?.push(call) !== undefined) return;
    const calls = [call];
    this.#paused.set(name, calls);
    const resume = () => {
      this.#paused.delete(name);
      calls.sort((one, other) => one.startedAt - other.startedAt);
      for (const each of calls) this.#owner.dispatch(each);
    };
    // Half the usual backoff, because it adds to the pause that callers see.
    setTimeout(resume, pauseMs(performance.now() - call.startedAt) / 2).unref();
  }

  /** Fails a call unless the directory has another cluster for it than `tried`. */
  #lookUp(call: Call, name: string, tried: ClusterLink): void {
    const { dispatch, reject } = this.#owner;
    const { lastFailure } = call;
    call.lastFailure = LOOKING_UP;
    Promise.resolve(this.refresh?.()).then(
      () => {
        call.lastFailure = lastFailure;
        if (this.linkOf(call) === tried) reject(call, toFailure(noSuchDatabase(name)));
        else dispatch(call);
      },
      (error: unknown) => {
        const why = toFailure(error);
        if (why.code === "DEADLINE_EXCEEDED") dispatch(call);
        else reject(call, why);
      },
    );
  }
}
