/** Options of clients and calls: types, defaults and validation. */

import { BalsaError } from "../model/errors.ts";
import { DEFAULT_LIMITS, LIMITS_MAX } from "../model/limits.ts";
import { checkNames } from "../model/option-names.ts";
import { CONSISTENCIES, type Consistency, ON_ERROR, type OnError } from "../model/statement.ts";
import type { IntegerMode } from "../model/value.ts";
import { showValue } from "../std/secrets.ts";
import { type ChannelTls, TlsCredentials, type TlsOptions } from "../tls/credentials.ts";
import { isToken } from "../tls/token.ts";
import type { WriteOptions } from "../wire/generated/messages.ts";
import { ConnectionTracker, type TrackedCall } from "./connection-tracker.ts";
import type { ObservedCall } from "./diagnostics.ts";

const LOCKINGS = ["pessimistic", "optimistic"] as const;

/** How a transaction is isolated from other writes; see `CallOptions.locking`. */
export type Locking = (typeof LOCKINGS)[number];

/** Options of a call. Given to `connect` or `with`, they apply to all calls of that object. */
export interface CallOptions {
  /**
   * Deadline of a call including all retries, in milliseconds; of `iterate`, for each next row. Default 10 000, range
   * 1 to 86 400 000.
   */
  readonly deadlineMs?: number | undefined;
  /** Cancels the call when it aborts; the call fails with CANCELLED. */
  readonly signal?: AbortSignal | undefined;
  /** How fresh reads are. Default `linearizable`. Writes always go through the leader. */
  readonly consistency?: Consistency | undefined;
  /** With `stale`: how far behind the leader a node may be, in milliseconds, 0 to 86 400 000. Default 0: no limit. */
  readonly maxStalenessMs?: number | undefined;
  /**
   * With `session`: reads also see this log index, such as the `RunResult.index` of another client's write. Default 0:
   * only what this client has written and read.
   */
  readonly atLeast?: number | undefined;
  /**
   * Type of INTEGER values in results: `auto` (a number if it is a safe integer, else a bigint; default), `number` or
   * `bigint`.
   */
  readonly integers?: IntegerMode | undefined;
  /**
   * Returns rows as arrays of values in column order instead of objects, as `statement.raw()` does. Needed when two
   * columns of a join have the same name. Default false.
   */
  readonly raw?: boolean | undefined;
  /**
   * For transactions. `pessimistic` (default): all other writes wait until the transaction ends. `optimistic`: they do
   * not wait, and the transaction fails with TRANSACTION_ABORTED if they change what it has read. Both are serializable.
   *
   * @example
   * await db.transaction(transfer, { locking: "optimistic", retries: 10 });
   */
  readonly locking?: Locking | undefined;
  /**
   * For transactions: how often the function runs again after TRANSACTION_ABORTED, when nothing of it took effect.
   * Default 0, because it may have other side effects. The last retry is always pessimistic. Range 0 to 100.
   */
  readonly retries?: number | undefined;
}

/** Options of `batch`. */
export interface BatchOptions extends CallOptions {
  /**
   * What happens when a statement fails. `stop` (default): the batch fails, and nothing of it takes effect.
   * `continue`: the failed statement is undone, the following ones run, and all that succeeded take effect together.
   */
  readonly onError?: OnError | undefined;
}

/** Options of a transaction. `deadlineMs` applies to its start, each step and its commit, not to the whole. */
export interface TransactionOptions extends CallOptions {
  /**
   * Idle time after which it is rolled back, in milliseconds, because other writes wait for it. Default 5 000, from 1;
   * the nodes have a limit too.
   */
  readonly idleMs?: number | undefined;
  /** Longest time that it may be open, in milliseconds. Default 30 000, from 1; the nodes have a limit too. */
  readonly totalMs?: number | undefined;
  /**
   * A transaction that only reads. It blocks no writes, and all its reads see one snapshot, on any node that is as
   * fresh as `consistency` demands. Default false.
   */
  readonly readOnly?: boolean | undefined;
  /**
   * False disables foreign keys during the transaction and checks them before the commit. For rebuilding tables: `DROP
   * TABLE` then deletes no child rows. Default: the cluster's setting.
   */
  readonly foreignKeys?: boolean | undefined;
}

/** How a client and the nodes identify themselves to each other. */
export interface SecurityOptions {
  /**
   * Encrypts the connections, if the nodes have certificates. `ca`, and `cert` with `key` for a client that has a certificate:
   * each the path of a file, or PEM text. Files that change are used for new connections.
   */
  readonly tls?: { readonly [name in keyof TlsOptions]?: string | undefined } | undefined;
  /** API token of a user, from `balsa user token`, instead of a certificate; empty: none. Requires `tls`. */
  readonly token?: string | undefined;
}

/** Options of a client. */
export interface ConnectOptions extends CallOptions, SecurityOptions {
  /** A connection URL instead of `endpoints`; see `connect`. The other options win over its parameters. */
  readonly url?: string | URL | undefined;
  /**
   * Addresses of nodes, `HOST:PORT`, as a list or separated by commas. The default port is 4001. At least one; better all.
   * Other nodes of the cluster are discovered. The address of a load balancer works too.
   */
  readonly endpoints?: readonly string[] | string | undefined;
  /**
   * Whether to use nodes besides `endpoints` that the cluster names. Default true. Set it to false to read from one node
   * alone; that node then relays writes to the leader.
   */
  readonly discover?: boolean | undefined;
  /** Timeout of one connection attempt, in milliseconds. Default 2 000, range 10 to 60 000. */
  readonly connectTimeoutMs?: number | undefined;
  /**
   * A node with pending requests that sends nothing for this long is treated as failed, in milliseconds. After half of
   * this time the client probes the node (for at least 500 ms), and the others for a new leader. Default 1 000, range
   * 50 to 600 000.
   */
  readonly silenceMs?: number | undefined;
  /** Limits of a request and of pending requests. */
  readonly limits?: { readonly [name in keyof ClientLimits]?: number | undefined } | undefined;
}

/** Limits, each an integer from 1. The nodes have limits for a request too: a larger one here has no effect there. */
export interface ClientLimits {
  /** Bytes of one request's statements and parameters together. Default 7 MiB. */
  readonly requestBytes: number;
  /** Bytes of one text or blob value. Default 6 MiB. */
  readonly valueBytes: number;
  /** Bytes of the text of one statement or script. Default 1 MiB. */
  readonly statementBytes: number;
  /** Statements in one batch. Default 10 000. */
  readonly statements: number;
  /** Bytes of the rows that `all` collects; use `iterate` for more. Default 64 MiB. */
  readonly resultBytes: number;
  /** Pending requests of this client; one more fails with OVERLOADED. Default 20 000. */
  readonly pendingRequests: number;
  /** Bytes of the pending requests; one more beyond that fails with OVERLOADED. Default 64 MiB. */
  readonly pendingBytes: number;
}

/** Options of a call with defaults applied. */
export interface ResolvedCallOptions {
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
  readonly consistency: Consistency;
  readonly maxStalenessMs: number;
  readonly atLeast: number;
  readonly integers: IntegerMode;
  readonly raw: boolean;
  /** Undefined: not chosen, which means pessimistic. */
  readonly locking: Locking | undefined;
  readonly retries: number;
  /** Sent with each write, and stored in its log entry; undefined if none is set. */
  readonly writeOptions: WriteOptions | undefined;
  /** HOST:PORT of the libSQL client for which a node makes the call. */
  readonly clientAddress?: string | undefined;
  /** Set for the steps of an operation that `close` waits for. */
  readonly operation?:
    | { readonly isOpen: boolean; readonly interruption: object | null }
    | undefined;
  /** Undefined: the caller has no SQLite connection. */
  readonly tracker?: ConnectionTracker | undefined;
  /** The published call that this one is part of. */
  readonly observed?: ObservedCall | undefined;
}

const TRACKER = Symbol("tracker");

/** Options for `db.with` that make all calls those of one SQLite connection. For adapters. */
export function trackedBy(tracker: ConnectionTracker): CallOptions {
  return { [TRACKER]: tracker } as CallOptions;
}

/** Options for calls that run as on a connection with `PRAGMA foreign_keys = OFF`: rows may be left without a parent. */
export function withKeysOff(): CallOptions {
  return trackedBy(new ConnectionTracker({ rowid: null, changes: null, keys: "off" }));
}

/** Options of a transaction with defaults applied. */
export interface ResolvedTransactionOptions {
  readonly call: ResolvedCallOptions;
  readonly idleMs: number;
  readonly totalMs: number;
  readonly readOnly: boolean;
  readonly foreignKeys: boolean;
  /** Set while it runs on a SQLite connection. */
  readonly tracked?: TrackedCall;
}

/** Options of the client with defaults applied. */
export interface ClientOptions {
  readonly endpoints: readonly string[];
  readonly tls: ChannelTls | null;
  readonly discover: boolean;
  readonly connectTimeoutMs: number;
  readonly silenceMs: number;
  readonly limits: ClientLimits;
}

const DEFAULT_PORT = 4001;
const DAY_MS = 86_400_000;
const INTEGER_MODES: readonly IntegerMode[] = ["auto", "number", "bigint"];

const CALL_DEFAULTS: ResolvedCallOptions = {
  deadlineMs: 10_000,
  signal: undefined,
  consistency: "linearizable",
  maxStalenessMs: 0,
  atLeast: 0,
  integers: "auto",
  raw: false,
  locking: undefined,
  retries: 0,
  writeOptions: undefined,
};

const LIMIT_DEFAULTS: ClientLimits = {
  requestBytes: DEFAULT_LIMITS.requestBytes,
  valueBytes: DEFAULT_LIMITS.valueBytes,
  statementBytes: DEFAULT_LIMITS.statementBytes,
  statements: DEFAULT_LIMITS.statements,
  resultBytes: DEFAULT_LIMITS.resultBytes,
  pendingRequests: 20_000,
  pendingBytes: 64 * 1024 * 1024,
};

export const TLS_NAMES = ["ca", "cert", "key"];
export const LIMIT_NAMES = Object.keys(LIMIT_DEFAULTS) as (keyof ClientLimits)[];
export const CALL_NAMES: readonly string[] = Object.keys(CALL_DEFAULTS).filter(
  (name) => name !== "writeOptions",
);
const TRANSACTION_NAMES = ["idleMs", "totalMs", "readOnly", "foreignKeys", ...CALL_NAMES];
export const CONNECT_NAMES = [
  "endpoints",
  "url",
  "tls",
  "token",
  "discover",
  "connectTimeoutMs",
  "silenceMs",
  "limits",
  ...CALL_NAMES,
];

/** Validates the result of `toConnectOptions`. @throws BalsaError INVALID_ARGUMENT that names the option */
export function resolveConnectOptions(options: ConnectOptions): {
  readonly client: ClientOptions;
  readonly call: ResolvedCallOptions;
} {
  checkNames("connect", options, CONNECT_NAMES);
  const { discover = true, connectTimeoutMs = 2_000, silenceMs = 1_000, limits = {} } = options;
  if (typeof discover !== "boolean") throw invalid("discover", "must be true or false");
  const client: ClientOptions = {
    endpoints: checkEndpoints(options.endpoints),
    tls: openCredentials(options),
    discover,
    connectTimeoutMs: integerIn("connectTimeoutMs", connectTimeoutMs, 10, 60_000),
    silenceMs: integerIn("silenceMs", silenceMs, 50, 600_000),
    limits: checkLimits(limits),
  };
  return { client, call: mergeCallOptions(CALL_DEFAULTS, options) };
}

/** Null without TLS. @throws BalsaError INVALID_ARGUMENT that names the option or the file */
export function openCredentials({ tls, token: given }: SecurityOptions): TlsCredentials | null {
  const token = given === "" ? undefined : given;
  if (token !== undefined && !isToken(token)) {
    throw invalid("token", "must be a token that balsa user token has printed");
  }
  if (tls === undefined) {
    if (token === undefined) return null;
    throw invalid(
      "token",
      "needs the option tls (in a URL: tls.ca=FILE): without it, others could read the token",
    );
  }
  checkNames("tls", tls, TLS_NAMES);
  const { ca, cert, key } = tls;
  if (ca === undefined) {
    throw invalid("tls", "needs the certificate of the CA: { ca }, or tls.ca=FILE in a URL");
  }
  return new TlsCredentials({ ca, cert, key }, { token });
}

function checkLimits(given: NonNullable<ConnectOptions["limits"]>): ClientLimits {
  checkNames("limits", given, LIMIT_NAMES);
  const limits = { ...LIMIT_DEFAULTS };
  for (const name of LIMIT_NAMES) {
    const value = given[name];
    if (value === undefined) continue;
    const most = name === "requestBytes" ? LIMITS_MAX.requestBytes : undefined;
    limits[name] = integerIn(`limits.${name}`, value, 1, most ?? Number.MAX_SAFE_INTEGER);
  }
  return limits;
}

/** Merges a call's options into those of its object. @throws BalsaError INVALID_ARGUMENT that names the option */
export function resolveCallOptions(
  base: ResolvedCallOptions,
  options: CallOptions,
): ResolvedCallOptions {
  checkNames("with", options, CALL_NAMES);
  return mergeCallOptions(base, options);
}

/** How long `close` waits. */
export function resolveCloseMs(base: ResolvedCallOptions, options: CallOptions): number {
  checkNames("close", options, ["deadlineMs"]);
  return integerIn("deadlineMs", options.deadlineMs ?? base.deadlineMs, 0, DAY_MS);
}

/** The same for a batch. */
export function resolveBatchOptions(
  base: ResolvedCallOptions,
  options: BatchOptions,
): { readonly call: ResolvedCallOptions; readonly onError: OnError } {
  checkNames("batch", options, ["onError", ...CALL_NAMES]);
  const { onError = "stop", ...call } = options;
  return { call: mergeCallOptions(base, call), onError: oneOf("onError", onError, ON_ERROR) };
}

/** The same for a transaction. */
export function resolveTransactionOptions(
  base: ResolvedCallOptions,
  options: TransactionOptions,
): ResolvedTransactionOptions {
  checkNames("transaction", options, TRANSACTION_NAMES);
  const { idleMs = 5_000, totalMs = 30_000, ...rest } = options;
  const { readOnly = false, foreignKeys = true, ...call } = rest;
  if (typeof readOnly !== "boolean") throw invalid("readOnly", "must be true or false");
  if (typeof foreignKeys !== "boolean") throw invalid("foreignKeys", "must be true or false");
  return {
    call: mergeCallOptions(base, call),
    idleMs: integerIn("idleMs", idleMs, 1, DAY_MS),
    totalMs: integerIn("totalMs", totalMs, 1, DAY_MS),
    readOnly,
    foreignKeys,
  };
}

export function mergeCallOptions(
  base: ResolvedCallOptions,
  options: CallOptions,
): ResolvedCallOptions {
  const { deadlineMs, signal, consistency, maxStalenessMs, atLeast, integers, raw } = options;
  if (raw !== undefined && typeof raw !== "boolean") throw invalid("raw", "must be true or false");
  const merged: ResolvedCallOptions = {
    deadlineMs:
      deadlineMs === undefined ? base.deadlineMs : integerIn("deadlineMs", deadlineMs, 1, DAY_MS),
    signal: signal === undefined ? base.signal : checkSignal(signal),
    consistency:
      consistency === undefined
        ? base.consistency
        : oneOf("consistency", consistency, CONSISTENCIES),
    maxStalenessMs:
      maxStalenessMs === undefined
        ? base.maxStalenessMs
        : integerIn("maxStalenessMs", maxStalenessMs, 0, DAY_MS),
    atLeast:
      atLeast === undefined
        ? base.atLeast
        : integerIn("atLeast", atLeast, 0, Number.MAX_SAFE_INTEGER),
    integers: integers === undefined ? base.integers : oneOf("integers", integers, INTEGER_MODES),
    raw: raw ?? base.raw,
    locking:
      options.locking === undefined ? base.locking : oneOf("locking", options.locking, LOCKINGS),
    retries:
      options.retries === undefined ? base.retries : integerIn("retries", options.retries, 0, 100),
    writeOptions: base.writeOptions,
    clientAddress: base.clientAddress,
    observed: base.observed,
    tracker: (options as { [TRACKER]?: ConnectionTracker })[TRACKER] ?? base.tracker,
  };
  if (maxStalenessMs !== undefined && maxStalenessMs > 0 && merged.consistency !== "stale") {
    throw invalid(
      "maxStalenessMs",
      `only bounds reads of consistency "stale", and this is "${merged.consistency}"`,
    );
  }
  if (atLeast !== undefined && atLeast > 0 && merged.consistency === "stale") {
    throw invalid("atLeast", 'is for reads of consistency "session", and this is "stale"');
  }
  return merged;
}

function checkEndpoints(endpoints: unknown): readonly string[] {
  const list: unknown = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  if (!Array.isArray(list) || list.length === 0) {
    throw invalid("endpoints", 'must name at least one node, as in ["127.0.0.1:4001"]');
  }
  const addresses = list.map((endpoint: unknown) => {
    const address = typeof endpoint === "string" ? toAddress(endpoint) : null;
    if (address !== null) return address;
    const wrong = String(endpoint).includes("://")
      ? 'a URL: pass that as in connect("balsa://db-1:4001")'
      : showValue(endpoint);
    throw invalid("endpoints", `must be addresses like "127.0.0.1:4001", not ${wrong}`);
  });
  return [...new Set(addresses)];
}

/** `HOST` or `HOST:PORT` as `HOST:PORT`; null for anything else. */
export function toAddress(text: string): string | null {
  const given = text.trim();
  const address = /:\d+$/.test(given) ? given : `${given}:${DEFAULT_PORT}`;
  // A port alone would resolve as an IPv4 address, and a token would be sent to the name server.
  return isAddress(address) && !/^\d+:|balsa_[\w-]{43}/.test(address) ? address : null;
}

/** `host:port` with a name, an IPv4 address or an IPv6 address in brackets. */
export function isAddress(address: unknown): address is string {
  if (typeof address !== "string") return false;
  const match = /^(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):(\d{1,5})$/.exec(address);
  const port = Number(match?.[1]);
  return port >= 1 && port <= 65_535;
}

function checkSignal(signal: unknown): AbortSignal {
  if (!(signal instanceof AbortSignal)) throw invalid("signal", "must be an AbortSignal");
  return signal;
}

export function integerIn(name: string, value: unknown, min: number, max: number): number {
  if (typeof value === "number" && Number.isInteger(value) && value >= min && value <= max) {
    return value;
  }
  const range = max === Number.MAX_SAFE_INTEGER ? `from ${min}` : `from ${min} to ${max}`;
  throw invalid(name, `must be an integer ${range}, not ${showValue(value)}`);
}

function oneOf<T extends string>(name: string, value: unknown, allowed: readonly T[]): T {
  const found = allowed.find((word) => word === value);
  if (found !== undefined) return found;
  const words = allowed.map((word) => `"${word}"`).join(", ");
  throw invalid(name, `must be one of ${words}, not ${showValue(value)}`);
}

export function invalid(option: string, message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `option "${option}" ${message}`, { facts: { option } });
}
