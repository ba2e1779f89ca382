/** Executes libSQL HTTP requests through a cluster client that carries the caller's credentials. */

import { Client } from "../client/core/client.ts";
import { type ConnectOptions, Database } from "../client/index.ts";
import {
  type ClientOptions,
  inDatabase,
  openCredentials,
  type ResolvedCallOptions,
  resolveConnectOptions,
} from "../client/options/options.ts";
import { databaseNameOf } from "../model/databases.ts";
import { BalsaError, SqlError, toFailure } from "../model/errors.ts";
import type { HostTenant } from "../model/host-tenant.ts";
import { includesRole } from "../model/users.ts";
import type { Caller } from "../rpc/access/access.ts";
import type { HttpRequest } from "../rpc/http/http-handler.ts";
import { clearTimeout, setTimeout } from "../std/timers.ts";
import type { TlsCredentials } from "../tls/credentials.ts";
import { nodeOf, OpenStreams, stateOf } from "./open-streams.ts";
import { parsePath } from "./paths.ts";
import { type Keep, PendingResults } from "./pending-results.ts";
import {
  ANSWER_LENGTH_MAX,
  encodeError,
  type JsonObject,
  parseObject,
  readBaton,
  readRequest,
  readRequests,
  readSteps,
  tooLong,
} from "./protocol.ts";
import { SqlStream } from "./sql-stream.ts";

/** Maximum result size per statement. Clients should page through larger results. */
const RESULT_BYTES_MAX = 16 * 1024 * 1024;

/**
 * Idle clients are closed after this long, since their token may have been revoked. No request
 * takes nearly this long.
 */
const CLIENT_IDLE_MS = 3_600_000;
/**
 * Beyond this many, the least recently used clients are closed, unless a request or an open stream
 * needs them.
 */
const CLIENTS_MAX = 256;

/**
 * Clients resolve `v2/pipeline` relative to their URL, which drops the name unless a slash follows
 * it.
 */
const WRONG_PATH =
  "the URL must have no path, or the path /db/NAME/ for a named database; the final slash is required";

/** HTTP status codes for errors that end the stream. */
const STATUS: { readonly [code: string]: number } = {
  INVALID_ARGUMENT: 400,
  LIMIT_EXCEEDED: 400,
  REFUSED: 400,
  CANCELLED: 400,
  PERMISSION_DENIED: 403,
  NO_SUCH_DATABASE: 404,
  STREAM_EXPIRED: 400,
  TRANSACTION_ABORTED: 400,
  TRANSACTION_TIMEOUT: 400,
  OVERLOADED: 503,
  UNAVAILABLE: 503,
  NO_LEADER: 503,
  DEADLINE_EXCEEDED: 503,
  NO_SPACE: 507,
};

export interface TextAnswer {
  readonly status: number;
  /** The response body, as JSON. */
  readonly text: string;
  /** See `HttpAnswer`. */
  readonly node?: number | undefined;
  /** Inside an application, the guard of the transaction that the request leaves open. */
  readonly guard?: SqlStream["guard"];
}

interface CachedClient {
  readonly client: Client;
  readonly idle: NodeJS.Timeout;
  /** The number of requests in progress. */
  requests: number;
}

export class LibsqlService {
  readonly #node: number;
  readonly #streams: OpenStreams;
  readonly #results = new PendingResults();
  /**
   * Clients keyed by `Caller.delegation`, in order of use. Each has its own session, and every node
   * checks its credentials.
   */
  readonly #clients = new Map<string | null, CachedClient>();
  readonly #options: ClientOptions;
  readonly #credentials: TlsCredentials | null;
  #isClosed = false;
  readonly #call: ResolvedCallOptions;

  /** @param node the id of the node that hosts the service, or 0 inside an application */
  constructor(options: ConnectOptions, node = 0) {
    this.#node = node;
    const limits = { resultBytes: RESULT_BYTES_MAX, ...options.limits };
    const { client, call } = resolveConnectOptions({ ...options, limits });
    this.#streams = new OpenStreams(node, call.idleMs);
    this.#options = client;
    this.#credentials = openCredentials(options);
    this.#call = call;
  }

  get endpoints(): readonly string[] {
    return this.#options.endpoints;
  }

  async answer({ path, body, caller, tenant }: HttpRequest): Promise<TextAnswer> {
    let owner = 0;
    let cached: CachedClient | undefined;
    try {
      const target = parsePath(path);
      if (target === null || target.database === "")
        throw new BalsaError("INVALID_ARGUMENT", WRONG_PATH);
      const { database, endpoint: type } = target;
      const call = database === null ? this.#call : inDatabase(this.#call, database);
      const request = parseObject(body);
      cached = this.#clientFor(caller.delegation);
      cached.requests += 1;
      const baton = readBaton(request);
      // A path overrides a host that may be an alias of the cluster.
      if (tenant && tenant.name !== databaseNameOf(call) && (tenant.isCertain || database === null))
        throw this.#hostRefusal(tenant);
      owner = nodeOf(baton);
      const stream =
        this.#streams.take(baton, caller, databaseNameOf(call)) ??
        this.#open(cached.client, call, caller, baton);
      stream.beginRequest();
      try {
        const text = await this.#results.during((keep) => {
          if (type === "cursor") return this.#cursor(stream, request, caller, keep);
          if (type !== "execute" && type !== "batch")
            return this.#pipeline(stream, request, caller, keep);
          return this.#single(stream, { ...request, type }, keep);
        });
        return { status: 200, text, guard: this.#node === 0 ? stream.guard : undefined };
      } catch (error) {
        await stream.close();
        throw error;
      }
    } catch (error) {
      const status = error instanceof SqlError ? 400 : STATUS[toFailure(error).code];
      const node = owner === 0 || owner === this.#node ? undefined : owner;
      return { status: status ?? 500, text: encodeError(error), node };
    } finally {
      if (cached !== undefined) cached.requests -= 1;
      if (this.#clients.size > CLIENTS_MAX) this.#evict();
    }
  }

  #hostRefusal({ host, name }: HostTenant): BalsaError {
    const own = this.#node === 0 ? "use the host balsa" : "add it in full to --allowed-hosts";
    const message =
      `the host ${host} seems to name the database ${name}, but only the path selects a database: ` +
      `end the URL with /db/${name}/. If the host only names the cluster, ${own}, ` +
      `or end the URL with /db/${databaseNameOf(this.#call)}/`;
    return new BalsaError("INVALID_ARGUMENT", message);
  }

  /** Whether a stream of this user is waiting for its next request. */
  hasStreams(user: string): boolean {
    return this.#streams.hasUser(user);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#streams.close();
    await Promise.all([...this.#clients.values()].map(({ client }) => client.close()));
  }

  /**
   * Executes all requests of a pipeline, continuing after failures.
   * @throws if the stream cannot continue
   */
  async #pipeline(
    stream: SqlStream,
    body: JsonObject,
    caller: Caller,
    keep: Keep,
  ): Promise<string> {
    const results: string[] = [];
    let length = 0;
    const requests = readRequests(body);
    stream.isClosing = requests.some((request) => request["type"] === "close");
    const last = requests.findLast(({ type }) => type !== "close" && type !== "get_autocommit");
    for (const request of requests) {
      stream.mayBegin = !stream.isClosing || request !== last;
      const result = await this.#respond(stream, request, ANSWER_LENGTH_MAX - length, keep);
      length += result.length;
      results.push(result);
    }
    return `{${this.#batonFields(stream, caller)},"results":[${results.join()}]}`;
  }

  /** Handles protocol version 1, which executes a single request and then closes the stream. */
  async #single(stream: SqlStream, request: JsonObject, keep: Keep): Promise<string> {
    const response = await stream.respond(readRequest(request, stream.storedText), keep);
    if (stream.isInTransaction) {
      const message =
        "the transaction was rolled back, because version 1 of libSQL's protocol cannot keep it open: " +
        "send BEGIN and COMMIT in one batch, or use a client for version 2 or 3";
      throw new BalsaError("REFUSED", message);
    }
    await stream.close();
    return response;
  }

  /** Executes a batch, and returns one line of JSON per row. */
  async #cursor(stream: SqlStream, body: JsonObject, caller: Caller, keep: Keep): Promise<string> {
    const steps = readSteps(body["batch"], stream.storedText);
    const entries = await stream.runCursor(steps, keep);
    return `{${this.#batonFields(stream, caller)}}\n${entries}`;
  }

  /** Returns the response fields that the client needs to continue the stream. */
  #batonFields(stream: SqlStream, caller: Caller): string {
    const baton = stream.isClosed ? null : this.#streams.keep(stream, caller);
    return `"baton":${JSON.stringify(baton)},"base_url":null`;
  }

  async #respond(
    stream: SqlStream,
    request: JsonObject,
    lengthMax: number,
    keep: Keep,
  ): Promise<string> {
    try {
      const response = await stream.respond(readRequest(request, stream.storedText), keep);
      if (response.length > lengthMax) throw tooLong();
      return `{"type":"ok","response":${response}}`;
    } catch (error) {
      stream.noteFailure();
      return `{"type":"error","error":${encodeError(error)}}`;
    }
  }

  #clientFor(delegation: string | null): CachedClient {
    if (this.#isClosed) throw new BalsaError("CLOSED", "the client is closed");
    const cached = this.#clients.get(delegation) ?? this.#connect(delegation);
    cached.idle.refresh();
    this.#clients.delete(delegation);
    this.#clients.set(delegation, cached);
    return cached;
  }

  #connect(delegation: string | null): CachedClient {
    const delegated = delegation === null ? undefined : this.#credentials?.withToken(delegation);
    const client = new Client({ ...this.#options, tls: delegated ?? this.#options.tls });
    const idle = setTimeout(() => this.#disconnect(delegation), CLIENT_IDLE_MS).unref();
    return { client, idle, requests: 0 };
  }

  #disconnect(delegation: string | null): void {
    const cached = this.#clients.get(delegation);
    this.#clients.delete(delegation);
    clearTimeout(cached?.idle);
    void cached?.client.close();
  }

  #evict(): void {
    const streaming = this.#streams.delegations();
    for (const [delegation, { requests }] of this.#clients) {
      if (this.#clients.size <= CLIENTS_MAX) return;
      if (requests === 0 && !streaming.has(delegation)) this.#disconnect(delegation);
    }
  }

  #open(
    client: Client,
    call: ResolvedCallOptions,
    { user, role, clientAddress }: Caller,
    baton: string | null,
  ): SqlStream {
    const options = { ...call, clientAddress, raw: true, integers: "bigint" } as const;
    const db = new Database(client, options);
    return new SqlStream({
      db,
      user,
      canWrite: includesRole(role, "write"),
      state: stateOf(baton),
    });
  }
}
