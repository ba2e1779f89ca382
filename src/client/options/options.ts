/** Types, defaults and validation for client and call options. */

import { checkDatabaseName, MAIN } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { DEFAULT_LIMITS, LIMITS_MAX } from "../../model/limits.ts";
import { checkNames } from "../../model/option-names.ts";
import { CONSISTENCIES, type Consistency, ON_ERROR, type OnError } from "../../model/statement.ts";
import type { IntegerMode } from "../../model/value.ts";
import { showValue } from "../../std/secrets.ts";
import { type ChannelTls, TlsCredentials, type TlsOptions } from "../../tls/credentials.ts";
import { isToken } from "../../tls/token.ts";
import type { WriteOptions } from "../../wire/generated/messages.ts";
import { ConnectionTracker, type TrackedCall } from "../tracking/connection-tracker.ts";
import type { ObservedCall } from "../tracking/diagnostics.ts";

const LOCKINGS = ["database", "rows"] as const;

/** How a transaction is isolated from other writes; see `CallOptions.locking`. */
export type Locking = "database" | "rows";

/**
 * Options for a call. When passed to `connect` or `with`, they apply to all calls on the returned
 * object.
 */
export interface CallOptions {
  /**
   * Deadline for a call, including all retries, in milliseconds. For `iterate`, it applies to each
   * row. Default 10,000, range 1 to 86,400,000.
   */
  readonly deadlineMs?: number | undefined;
  /** Aborting this signal cancels the call, which then fails with CANCELLED. */
  readonly signal?: AbortSignal | undefined;
  /** How fresh reads must be. Default `linearizable`. Writes always go through the leader. */
  readonly consistency?: Consistency | undefined;
  /**
   * For `stale` reads, how far a node may lag behind the leader, in milliseconds. Default 0 (no
   * limit), maximum 86,400,000.
   */
  readonly maxStalenessMs?: number | undefined;
  /**
   * For `session` reads, the minimum log index that the read must see, such as the
   * `RunResult.index` of another client's write. By default, a read is only guaranteed to see what
   * this client has written and read.
   */
  readonly atLeast?: number | undefined;
  /**
   * The JavaScript type of INTEGER values in results: `auto`, `number` or `bigint`. The default,
   * `auto`, returns a number for a safe integer and a bigint otherwise.
   */
  readonly integers?: IntegerMode | undefined;
  /**
   * Returns rows as arrays of values in column order instead of objects, as `statement.raw()` does.
   * Use this when two columns in a join have the same name. Default false.
   */
  readonly raw?: boolean | undefined;
  /**
   * What a transaction locks. With `database` (the default), other writes to the database wait
   * until it ends, as in SQLite. With `rows`, only those wait that need the same rows or tables.
   * Both modes are serializable, but with `rows`, ids can commit out of order, so polling for those
   * above the last one misses rows; a Sequelize read that omits its transaction is not protected;
   * and a deadlock can fail with TRANSACTION_ABORTED. See docs/guides/transactions.md#row-locks.
   *
   * @example
   * await db.transaction(transfer, { locking: "rows", retries: 3 });
   */
  readonly locking?: Locking | undefined;
  /**
   * Maximum number of times a transaction's function is rerun after TRANSACTION_ABORTED, from 0
   * to 100. The default is 0 because the function may have side effects outside the database. The
   * last retry always locks the database.
   */
  readonly retries?: number | undefined;
  /**
   * How long a transaction may be idle before it is rolled back to unblock other writes, in
   * milliseconds. Default 5,000, minimum 1. The nodes limit it to their `--transaction-idle-ms`.
   */
  readonly idleMs?: number | undefined;
  /**
   * How long a transaction may stay open, including any replays, in milliseconds. Default 30,000,
   * minimum 1. The nodes limit it to their `--transaction-total-ms`. Unless it is read-only, each
   * MiB that it sends restarts this time, and adds a second to its commit's deadline.
   */
  readonly totalMs?: number | undefined;
  /**
   * Lets a write run for its whole `deadlineMs`, and a transaction for its whole `totalMs`, even
   * beyond the nodes' `--write-deadline-ms` and `--transaction-total-ms`. Other writes to its
   * database wait until it ends. The nodes ignore this option unless the user has the role `admin`,
   * as everyone has without TLS. Default false.
   *
   * @example
   * await db.exec("CREATE INDEX i ON city (name)", { longRunning: true, deadlineMs: 600_000 });
   */
  readonly longRunning?: boolean | undefined;
}

/** Options for `batch`. */
export interface BatchOptions extends CallOptions {
  /**
   * What happens when a statement fails. With `stop` (the default), the batch fails and has no
   * effect. With `continue`, the failed statement is rolled back, the remaining statements run, and
   * the successful ones are committed together.
   */
  readonly onError?: OnError | undefined;
}

/**
 * Options for a transaction. `deadlineMs` applies separately to the start, each step and the
 * commit.
 */
export interface TransactionOptions extends CallOptions {
  /**
   * Makes the transaction read-only. It does not block writes, and it reads from a single snapshot
   * on any node that satisfies `consistency`. Default false.
   */
  readonly readOnly?: boolean | undefined;
  /**
   * Set to false to disable foreign keys during the transaction and check them before the commit.
   * Their actions, such as `ON DELETE CASCADE`, then do not run. Defaults to the database's
   * setting.
   */
  readonly foreignKeys?: boolean | undefined;
}

/** How a client and the nodes authenticate each other. */
export interface SecurityOptions {
  /**
   * Enables TLS for a cluster that has certificates. Set `ca`, plus `cert` and `key` if the client
   * has a certificate. Each value is a file path or PEM text. If a file changes, new connections
   * use the new contents.
   */
  readonly tls?: { readonly [name in keyof TlsOptions]?: string | undefined } | undefined;
  /**
   * An API token from `balsa user token`, used instead of a client certificate. An empty string is
   * ignored. Requires `tls`.
   */
  readonly token?: string | undefined;
}

/** Options for a client. */
export interface ConnectOptions extends CallOptions, SecurityOptions {
  /**
   * A connection URL to use instead of `endpoints`; see `connect`. Other options override its
   * parameters.
   */
  readonly url?: string | URL | undefined;
  /**
   * Node addresses (`HOST:PORT`), as an array or a comma-separated string. The default port
   * is 4001. One address is enough because the client discovers the other nodes, but it is safer to
   * list them all. A load balancer's address also works.
   */
  readonly endpoints?: readonly string[] | string | undefined;
  /**
   * Whether to also use cluster members that are not listed in `endpoints`. Default true. Set it to
   * false to read from a single node, which then relays writes to the leader.
   */
  readonly discover?: boolean | undefined;
  /** The database to use, which must exist. In a URL, it is the path. Default "main". */
  readonly database?: string | undefined;
  /**
   * Timeout for each connection attempt, in milliseconds. On a slow link, it grows to a few round
   * trips, as does `silenceMs`. Default 2,000, range 10 to 60,000.
   */
  readonly connectTimeoutMs?: number | undefined;
  /**
   * How long a node with pending requests may stay silent before it is treated as failed, in
   * milliseconds. After half of this time, the client probes the node (for at least 500 ms) and
   * asks the other nodes for a new leader. Default 1,000, range 50 to 600,000.
   */
  readonly silenceMs?: number | undefined;
  /** Limits on request size and on pending requests. */
  readonly limits?: { readonly [name in keyof ClientLimits]?: number | undefined } | undefined;
}

/**
 * Client-side limits, each a positive integer. Raising them does not raise the limits that the
 * nodes enforce.
 */
export interface ClientLimits {
  /** Maximum total size of a request's statements and parameters, in bytes. Default 7 MiB. */
  readonly requestBytes: number;
  /** Maximum size of a text or blob value, in bytes. Default 6 MiB. */
  readonly valueBytes: number;
  /** Maximum size of the SQL text of a statement, in bytes. Default 7 MiB. */
  readonly statementBytes: number;
  /** Maximum number of statements in a batch. Default 10,000. */
  readonly statements: number;
  /**
   * Maximum size of the rows that `all` returns, in bytes. Use `iterate` for larger results.
   * Default 64 MiB.
   */
  readonly resultBytes: number;
  /** Maximum number of pending requests. Further requests fail with OVERLOADED. Default 20,000. */
  readonly pendingRequests: number;
  /**
   * Maximum total size of pending requests, in bytes. Further requests fail with OVERLOADED.
   * Default 64 MiB.
   */
  readonly pendingBytes: number;
}

/** Call options with defaults applied. */
export interface ResolvedCallOptions {
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
  readonly consistency: Consistency;
  readonly maxStalenessMs: number;
  readonly atLeast: number;
  readonly integers: IntegerMode;
  readonly raw: boolean;
  /** Undefined if the caller did not choose a mode, which means "database". */
  readonly locking: (typeof LOCKINGS)[number] | undefined;
  readonly retries: number;
  readonly idleMs: number;
  readonly totalMs: number;
  /**
   * Options that are sent with each write and stored in its log entry, or undefined if none are
   * set.
   */
  readonly writeOptions: WriteOptions | undefined;
  /** HOST:PORT of the libSQL client on whose behalf a node makes the call. */
  readonly clientAddress?: string | undefined;
  /** Set for the steps of an operation that `close` waits for. */
  readonly operation?:
    | { readonly isOpen: boolean; readonly interruption: object | null }
    | undefined;
  /** Undefined unless the caller emulates a SQLite connection. */
  readonly tracker?: ConnectionTracker | undefined;
  /** The enclosing call, if it is being reported to diagnostics subscribers. */
  readonly observed?: ObservedCall | undefined;
}

const TRACKER = Symbol("tracker");

/**
 * Returns options for `db.with` that make all calls behave as if they shared one SQLite connection.
 * Used by adapters.
 */
export function trackedBy(tracker: ConnectionTracker): CallOptions {
  return { [TRACKER]: tracker } as CallOptions;
}

/**
 * Returns options that run calls as if `PRAGMA foreign_keys = OFF` were set, which can leave
 * orphaned rows.
 */
export function withKeysOff(): CallOptions {
  return trackedBy(new ConnectionTracker({ rowid: null, changes: null, keys: "off" }));
}

/** The retry state of a transaction. */
export interface Attempts {
  /** The number of retries that have been granted. */
  retried: number;
  conflicts: number;
  /** False if the function is known to have had an effect that a rollback does not undo. */
  mayRetry: boolean;
}

const ATTEMPTS = Symbol("attempts");

/**
 * Returns options that make `db.transaction` run a single attempt. The caller must retry if
 * `attempts.retried` increases.
 */
export function attemptOf(attempts: Attempts): TransactionOptions {
  return { [ATTEMPTS]: attempts } as TransactionOptions;
}

/** Returns the state that was passed to `attemptOf`, if any. */
export function attemptsIn(options: TransactionOptions): Attempts | undefined {
  return (options as { [ATTEMPTS]?: Attempts })[ATTEMPTS];
}

/** Transaction options with defaults applied. */
export interface ResolvedTransactionOptions {
  readonly call: ResolvedCallOptions;
  readonly readOnly: boolean;
  readonly foreignKeys: boolean;
  /** Set while the transaction runs on an emulated SQLite connection. */
  readonly tracked?: TrackedCall;
  /** Set if the caller performs the retries; see `attemptOf`. */
  readonly attempts?: Attempts | undefined;
}

/** Client options with defaults applied. */
export interface ClientOptions {
  readonly endpoints: readonly string[];
  /**
   * The only cluster that the client may use. By default, it is that of the first node that
   * responds.
   */
  readonly clusterId?: string;
  readonly tls: ChannelTls | null;
  readonly discover: boolean;
  readonly connectTimeoutMs: number;
  readonly silenceMs: number;
  readonly limits: ClientLimits;
}

const DEFAULT_PORT = 4001;
const DAY_MS = 86_400_000;
const INTEGER_MODES: readonly IntegerMode[] = ["auto", "number", "bigint"];

export const CALL_DEFAULTS: ResolvedCallOptions = {
  deadlineMs: 10_000,
  signal: undefined,
  consistency: "linearizable",
  maxStalenessMs: 0,
  atLeast: 0,
  integers: "auto",
  raw: false,
  locking: undefined,
  retries: 0,
  idleMs: 5_000,
  totalMs: 30_000,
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
export const CALL_NAMES: readonly string[] = [
  ...Object.keys(CALL_DEFAULTS).filter((name) => name !== "writeOptions"),
  "longRunning",
];
const TRANSACTION_NAMES = ["readOnly", "foreignKeys", ...CALL_NAMES];
export const CONNECT_NAMES = [
  "endpoints",
  "url",
  "tls",
  "token",
  "database",
  "discover",
  "connectTimeoutMs",
  "silenceMs",
  "limits",
  ...CALL_NAMES,
];

/**
 * Validates the result of `toConnectOptions`.
 * @throws BalsaError INVALID_ARGUMENT if an option is invalid
 */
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
  const { database = MAIN } = options;
  return { client, call: mergeCallOptions(inDatabase(CALL_DEFAULTS, database), options) };
}

/**
 * Returns the options for calls to another database.
 * @throws BalsaError INVALID_ARGUMENT if the name is invalid
 */
export function inDatabase(base: ResolvedCallOptions, name: string): ResolvedCallOptions {
  const database = checkDatabaseName(name) === MAIN ? undefined : name;
  return { ...base, writeOptions: writeOptionsOf(database, base.writeOptions?.longRunning) };
}

function writeOptionsOf(database?: string, longRunning: unknown = false): WriteOptions | undefined {
  if (typeof longRunning !== "boolean") throw invalid("longRunning", "must be true or false");
  if (longRunning) return { database, longRunning };
  return database === undefined ? undefined : { database };
}

/**
 * Loads the credentials, or returns null without TLS.
 * @throws BalsaError INVALID_ARGUMENT for an invalid option or file
 */
export function openCredentials({ tls, token: given }: SecurityOptions): TlsCredentials | null {
  const token = given === "" ? undefined : given;
  if (token !== undefined && !isToken(token)) {
    throw invalid("token", "must be a token created by balsa user token");
  }
  if (tls === undefined) {
    if (token === undefined) return null;
    throw invalid(
      "token",
      "requires the tls option (tls.ca=FILE in a URL), because the token would otherwise be sent unencrypted",
    );
  }
  checkNames("tls", tls, TLS_NAMES);
  const { ca, cert, key } = tls;
  if (ca === undefined) {
    throw invalid("tls", "requires the CA certificate: pass { ca }, or tls.ca=FILE in a URL");
  }
  return new TlsCredentials({ ca, cert, key }, { token });
}

function checkLimits(given: NonNullable<ConnectOptions["limits"]>): ClientLimits {
  checkNames("limits", given, LIMIT_NAMES);
  const limits = { ...LIMIT_DEFAULTS };
  for (const name of LIMIT_NAMES) {
    const value = given[name];
    if (value === undefined) continue;
    const max = name === "requestBytes" ? LIMITS_MAX.requestBytes : undefined;
    limits[name] = integerIn(`limits.${name}`, value, 1, max ?? Number.MAX_SAFE_INTEGER);
  }
  return limits;
}

/**
 * Merges a call's options into the defaults.
 * @throws BalsaError INVALID_ARGUMENT if an option is invalid
 */
export function resolveCallOptions(
  base: ResolvedCallOptions,
  options: CallOptions,
): ResolvedCallOptions {
  checkNames("with", options, CALL_NAMES);
  return mergeCallOptions(base, options);
}

/** Returns how long `close` waits. */
export function resolveCloseMs(base: ResolvedCallOptions, options: CallOptions): number {
  checkNames("close", options, ["deadlineMs"]);
  return integerIn("deadlineMs", options.deadlineMs ?? base.deadlineMs, 0, DAY_MS);
}

/** Validates a batch's options and merges them into the defaults. */
export function resolveBatchOptions(
  base: ResolvedCallOptions,
  options: BatchOptions,
): { readonly call: ResolvedCallOptions; readonly onError: OnError } {
  checkNames("batch", options, ["onError", ...CALL_NAMES]);
  const { onError = "stop", ...call } = options;
  return { call: mergeCallOptions(base, call), onError: oneOf("onError", onError, ON_ERROR) };
}

/** Validates a transaction's options and merges them into the defaults. */
export function resolveTransactionOptions(
  base: ResolvedCallOptions,
  options: TransactionOptions,
): ResolvedTransactionOptions {
  checkNames("transaction", options, TRANSACTION_NAMES);
  const { readOnly = false, foreignKeys = true, ...call } = options;
  if (typeof readOnly !== "boolean") throw invalid("readOnly", "must be true or false");
  if (typeof foreignKeys !== "boolean") throw invalid("foreignKeys", "must be true or false");
  return {
    call: mergeCallOptions(base, call),
    readOnly,
    foreignKeys,
    attempts: attemptsIn(options),
  };
}

/**
 * Validates transaction options before their client is known.
 * @throws BalsaError INVALID_ARGUMENT
 */
export function checkTransactionOptions(options: TransactionOptions): void {
  resolveTransactionOptions(CALL_DEFAULTS, options);
}

export function mergeCallOptions(
  base: ResolvedCallOptions,
  options: CallOptions,
): ResolvedCallOptions {
  const { deadlineMs, signal, consistency, maxStalenessMs, atLeast, integers, raw } = options;
  const { idleMs, totalMs, longRunning } = options;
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
    idleMs: idleMs === undefined ? base.idleMs : integerIn("idleMs", idleMs, 1, DAY_MS),
    totalMs: totalMs === undefined ? base.totalMs : integerIn("totalMs", totalMs, 1, DAY_MS),
    writeOptions:
      longRunning === undefined
        ? base.writeOptions
        : writeOptionsOf(base.writeOptions?.database, longRunning),
    clientAddress: base.clientAddress,
    observed: base.observed,
    tracker: (options as { [TRACKER]?: ConnectionTracker })[TRACKER] ?? base.tracker,
  };
  if (maxStalenessMs !== undefined && maxStalenessMs > 0 && merged.consistency !== "stale") {
    throw invalid(
      "maxStalenessMs",
      `applies only to "stale" reads, but the consistency is "${merged.consistency}"`,
    );
  }
  if (atLeast !== undefined && atLeast > 0 && merged.consistency === "stale") {
    throw invalid("atLeast", 'applies only to "session" reads, but the consistency is "stale"');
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
      ? 'a URL: pass a URL directly, as in connect("balsa://db-1:4001")'
      : showValue(endpoint);
    throw invalid("endpoints", `must be addresses like "127.0.0.1:4001", not ${wrong}`);
  });
  return [...new Set(addresses)];
}

/** Normalizes `HOST` or `HOST:PORT` to `HOST:PORT`. Returns null for anything else. */
export function toAddress(text: string): string | null {
  const given = text.trim();
  const address = /:\d+$/.test(given) ? given : `${given}:${DEFAULT_PORT}`;
  // A bare port would resolve as an IPv4 address, and a token mistaken for a host would leak to the
  // DNS server.
  return isAddress(address) && !/^\d+:|balsa_[\w-]{43}/.test(address) ? address : null;
}

/**
 * Whether the value is `host:port`, where the host is a name, an IPv4 address or a bracketed IPv6
 * address.
 */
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
