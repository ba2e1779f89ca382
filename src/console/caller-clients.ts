/**
 * The console's clients. Each user has their own, so that the nodes authorize and audit every call
 * as that user's.
 */

import { ClusterAdmin } from "../client/admin/cluster-admin.ts";
import type { EndpointStatus } from "../client/admin/status.ts";
import { NodeCalls, type NodeRoute } from "../client/admin/survey.ts";
import { Client } from "../client/core/client.ts";
import { Database } from "../client/index.ts";
import {
  inDatabase,
  type ResolvedCallOptions,
  resolveConnectOptions,
} from "../client/options/options.ts";
import { type ChannelTls, TlsCredentials, type TlsOptions } from "../tls/credentials.ts";

/** How the console reaches the cluster. */
export interface ConsoleTarget {
  readonly endpoints: readonly string[];
  /**
   * Null without TLS. A certificate is only ever used together with a caller's token, which limits
   * it to the caller's role.
   */
  readonly tls: TlsOptions | null;
}

/** The deadline of a statement or an administrative call. */
const DEADLINE_MS = 30_000;
/**
 * The deadline of the calls that the page repeats. As in `balsa status`, a node that takes longer
 * is not responding.
 */
const POLL_MS = 2_000;
/** How long to wait for a node's status before using its previous response. */
const PROMPT_MS = 250;
/** Limits the results that must be read in one piece, such as those of a live query. */
const RESULT_BYTES_MAX = 8 * 1024 * 1024;
/** A user's clients are closed after this long without a request. */
const IDLE_MS = 300_000;

/** One user's clients. */
export class CallerClients {
  readonly admin: ClusterAdmin;
  /** Like `admin`, but with a short deadline. */
  readonly poller: ClusterAdmin;
  /** Like `poller`, but it never reuses a response. */
  readonly verifier: ClusterAdmin;
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  constructor(endpoints: readonly string[], tls: ChannelTls | null) {
    const calls = new PromptCalls(tls);
    const options = { endpoints, deadlineMs: DEADLINE_MS };
    this.admin = ClusterAdmin.through(calls, options);
    this.poller = ClusterAdmin.through(calls, { endpoints, deadlineMs: POLL_MS });
    this.verifier = ClusterAdmin.through(new NodeCalls(tls), { endpoints, deadlineMs: POLL_MS });
    const { client, call } = resolveConnectOptions({
      ...options,
      limits: { resultBytes: RESULT_BYTES_MAX },
    });
    this.#client = new Client({ ...client, tls });
    this.#options = call;
  }

  /** @param clientAddress the address that `balsa activity` shows for the requests */
  database(clientAddress?: string): Database {
    return new Database(this.#client, { ...this.#options, clientAddress });
  }

  reserveSession(database: string): Promise<number> {
    return this.#client.reserveSession(inDatabase(this.#options, database));
  }

  /**
   * Runs a write in a reserved session, so that it takes effect once even if several nodes receive
   * the request.
   */
  async inSession<T>(
    session: number,
    database: string,
    clientAddress: string | undefined,
    write: (db: Database) => Promise<T>,
  ): Promise<T> {
    const options = { ...inDatabase(this.#options, database), clientAddress };
    const client = new Client(this.#client.options);
    client.adoptSession(session, options);
    try {
      return await write(new Database(client, options));
    } finally {
      this.#client.saw(client.seenIndex);
      await client.close(0);
    }
  }

  async close(): Promise<void> {
    this.admin.close();
    this.verifier.close();
    await this.#client.close(0);
  }
}

/** A user's clients, which stay open at least until `release` is called. */
export interface ClientLease {
  readonly clients: CallerClients;
  /** @param idleMs how long to keep the clients if this was their last lease */
  release(idleMs?: number): void;
}

export class ClientPool {
  readonly endpoints: readonly string[];
  readonly #credentials: TlsCredentials | null;
  /** Keyed by `ConsoleCaller.delegation`. */
  readonly #open = new Map<
    string | null,
    { readonly clients: CallerClients; leases: number; idle?: NodeJS.Timeout }
  >();

  constructor({ endpoints, tls }: ConsoleTarget) {
    this.endpoints = endpoints;
    this.#credentials = tls === null ? null : new TlsCredentials(tls);
  }

  lease(delegation: string | null): ClientLease {
    // A caller without credentials connects without TLS. It must not use the certificate, which
    // would make it an administrator.
    const tls = delegation === null ? null : (this.#credentials?.withToken(delegation) ?? null);
    const entry = this.#open.get(delegation) ?? {
      clients: new CallerClients(this.endpoints, tls),
      leases: 0,
    };
    this.#open.set(delegation, entry);
    entry.leases += 1;
    clearTimeout(entry.idle);
    const close = () => {
      this.#open.delete(delegation);
      void entry.clients.close();
    };
    const release = (idleMs = IDLE_MS) => {
      entry.leases -= 1;
      if (entry.leases === 0) entry.idle = setTimeout(close, idleMs).unref();
    };
    return { clients: entry.clients, release };
  }

  async close(): Promise<void> {
    await Promise.all([...this.#open.values()].map(({ clients }) => clients.close()));
  }
}

/**
 * Requests each node's status with its usage, and keeps a node that hangs from delaying the status
 * of the others.
 */
class PromptCalls extends NodeCalls {
  /** Both are keyed by route. */
  readonly #pending = new Map<string, Promise<EndpointStatus>>();
  readonly #previous = new Map<
    string,
    { readonly answer: EndpointStatus; readonly atMs: number }
  >();

  override async status(route: NodeRoute): Promise<EndpointStatus> {
    const key = JSON.stringify(route);
    const pending = this.#pending.get(key) ?? this.#ask(route, key);
    this.#pending.set(key, pending);
    const previous = this.#previous.get(key);
    if (previous === undefined) return pending;
    // An old status would show a node as healthy although it may have failed long ago. A poll that
    // is in progress ends sooner.
    if (previous.answer.error === null && performance.now() - previous.atMs > 2 * POLL_MS)
      return pending;
    let timer: NodeJS.Timeout | undefined;
    const late = new Promise<EndpointStatus>((resolve) => {
      timer = setTimeout(resolve, PROMPT_MS, previous.answer);
    });
    return Promise.race([pending, late]).finally(() => clearTimeout(timer));
  }

  async #ask(route: NodeRoute, key: string): Promise<EndpointStatus> {
    const answer = await super
      .status(route, POLL_MS, { usage: true })
      .finally(() => this.#pending.delete(key));
    this.#previous.set(key, { answer, atMs: performance.now() });
    return answer;
  }
}
