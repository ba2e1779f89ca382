/**
 * The table of node options. The flags of `balsa serve`, the `BALSA_…` variables, the options of
 * `openNode`, the checks of a cluster's folder and docs/reference/options.md all derive from it.
 *
 * An entry with a default appears in `NodeConfig` (node/config.ts), which also has the rules
 * between options. `--help` lists the entries in this order.
 */

import { DEFAULT_LIMITS, LIMITS_MAX, type Limits } from "./limits.ts";
import { choice, integer, type NodeOptionEntry, number, type OptionValue } from "./option-entry.ts";
import { AUTO_VACUUM } from "./settings.ts";

const DAY_MS = 86_400_000;
const MIB = 2 ** 20;
const TIB = 2 ** 40;

/** @hidden */
export const NODE_OPTIONS = {
  id: {
    type: integer(1, 2 ** 32),
    help: "id of this node, 1 or greater",
    scope: "machine",
    flag: "--id <id>",
  },
  dir: {
    type: { kind: "dir" },
    help: "data directory; created if missing",
    details: "No other node may use it.",
    scope: "machine",
  },
  listen: {
    type: { kind: "address" },
    help: "address to listen on",
    details: "`openNode` also accepts port 0, together with `advertise`.",
    scope: "machine",
  },
  peers: {
    type: { kind: "peers" },
    help: "the members of the cluster to join: 1=HOST:PORT,2=HOST:PORT,…",
    details:
      "The list includes this node. A new cluster also needs `balsa found`, once. " +
      "`openNode` takes a map or an object, by id.",
    scope: "machine",
  },
  join: {
    type: { kind: "boolean" },
    help: "instead of --peers: wait for balsa member add",
    scope: "run",
  },
  joinIfEmpty: {
    type: { kind: "boolean" },
    help: "has no effect, but the services that 0.4.0 has installed still set it",
    scope: "machine",
    group: "hidden",
    isCommandOnly: true,
  },
  advertise: {
    type: { kind: "address" },
    help: "address for clients and other nodes (default: --listen, or this node's entry in --peers)",
    scope: "machine",
  },
  allowedHosts: {
    type: { kind: "hosts" },
    help: "additional host names that HTTP clients may use without TLS: NAME,.DOMAIN,…",
    details: "`.example.com` matches all subdomains.",
    scope: "setting",
  },
  readLease: {
    type: { kind: "switch" },
    default: false,
    help: "let the leader answer linearizable reads alone, relying on clocks",
    details:
      "The leader does so for 27 ms after a majority has confirmed it, which assumes that its own or the client's " +
      "clock keeps running. A read can then be stale if a client shares a VM with the leader, and that VM is frozen.",
    scope: "setting",
  },
  statementStatistics: {
    type: { kind: "switch" },
    default: true,
    help: "measure each statement, for balsa statements",
    scope: "setting",
  },
  archive: {
    type: { kind: "url" },
    help: "continuously back up the cluster to this location: file:///DIR or s3://BUCKET/PREFIX",
    scope: "folder",
    change: "use balsa renew --archive URL",
    namesCluster: true,
  },
  archiveKey: {
    type: { kind: "file" },
    help: "file with the keys of an encrypted archive, one per line; the first encrypts",
    scope: "folder",
    change: "add its keys to the folder's archive.key",
    namesCluster: true,
  },
  archiveCredentials: {
    type: { kind: "function" },
    help: "returns the credentials for an S3 archive",
    details: "By default, they come from the AWS SDK's provider chain, which supports IAM roles.",
    scope: "embedded",
  },
  tls: {
    type: { kind: "object" },
    help: "this node's certificate, key and CA from balsa cert, each as a file path or PEM text",
    scope: "embedded",
  },
  tlsCa: {
    type: { kind: "file" },
    help: "CA certificate; enables TLS",
    scope: "folder",
    change: "copy the CA into the folder's certs/ca.pem, with its ca.key if it is a new one",
    namesCluster: true,
    isCommandOnly: true,
  },
  tlsCert: {
    type: { kind: "file" },
    help: "certificate to present, from balsa cert",
    scope: "machine",
    isCommandOnly: true,
  },
  tlsKey: {
    type: { kind: "file" },
    help: "private key of the certificate",
    scope: "machine",
    isCommandOnly: true,
  },
  insecure: {
    type: { kind: "boolean" },
    help: "accept connections without TLS, even from other machines",
    details: "Loopback needs no TLS in any case.",
    scope: "manual",
    change: "leave it out, because the machines always use TLS",
  },
  untilEof: {
    type: { kind: "boolean" },
    help: "stop when standard input closes, for example when the parent exits",
    scope: "run",
    isCommandOnly: true,
    isNeutral: true,
  },
  extensions: {
    type: { kind: "extensions" },
    help: "SQLite extension to load: FILE[#deterministic,sha256=HEX,entry=NAME]; can be repeated",
    details: "All nodes need the same ones. The variable separates them with colons.",
    scope: "folder",
    change: "use balsa renew --extension FILE",
    flag: "--extension <file>",
  },
  procedures: {
    type: { kind: "file" },
    help: "module whose exported functions clients can call as transactions",
    scope: "folder",
    change: "use balsa renew --procedures FILE",
    isNeutral: true,
  },
  watchProcedures: {
    type: { kind: "boolean" },
    help: "reload the procedures when their files change, for development",
    scope: "run",
    isNeutral: true,
  },
  autoVacuum: {
    type: choice(AUTO_VACUUM),
    default: "none",
    help: "SQLite's auto_vacuum for a new database",
    scope: "setting",
    flag: "--auto-vacuum <mode>",
  },
  acceptChangedFile: {
    type: { kind: "boolean" },
    help: "use files that another program has changed; all nodes must then have the same content (check: balsa verify)",
    scope: "run",
  },
  localReads: {
    type: { kind: "boolean" },
    help: "run the reads of node.db, and of every adapter on it, on this node's files",
    details:
      "Each consistency level keeps its guarantee. " +
      "Such a read blocks the event loop, as in better-sqlite3, and cannot be cancelled.",
    scope: "embedded",
  },
  logLevel: {
    type: choice(["debug", "info", "warn", "error", "silent"]),
    default: "info",
    help: "minimum log level to print",
    details: "For `openNode`, the default is `warn`.",
    scope: "setting",
    flag: "--log-level <level>",
    isNeutral: true,
  },
  engineVersion: {
    type: { kind: "text" },
    help: "for testing upgrades",
    scope: "run",
    group: "hidden",
  },
  logFormat: {
    type: choice(["auto", "text", "json"]),
    default: "auto",
    help: "auto: text on a terminal, otherwise json",
    scope: "setting",
    flag: "--log-format <format>",
    isCommandOnly: true,
    isNeutral: true,
  },
  contentCheckHours: {
    type: number(0, 8_760),
    default: 24,
    help: "hours between content checks across all nodes; 0 disables them",
    details: "A check compares all nodes' data, and repairs corruption.",
    scope: "setting",
    group: "Times",
  },
  logKeepHours: {
    type: number(0, 8_760),
    default: 0,
    help: "hours within which a write leaves the log's files; 0 sets no limit",
    details: "With a limit, dropped data is erased in time.",
    scope: "setting",
    group: "Times",
  },
  heartbeatMs: {
    type: integer(10, 10_000),
    default: 200,
    help: "interval between the leader's heartbeats; a short --election-ms lowers the default",
    scope: "setting",
    group: "Times",
  },
  electionMs: {
    type: integer(30, 600_000),
    default: 500,
    help: "time without a leader before an election",
    details:
      "Each timeout is random, between this value and twice this value. " +
      "It is at least 2.5 times a given `heartbeatMs`, which also raises the default.",
    scope: "setting",
    group: "Times",
  },
  readDeadlineMs: {
    type: integer(1, DAY_MS),
    default: 10_000,
    help: "execution time limit for a read",
    scope: "setting",
    group: "Times",
  },
  writeDeadlineMs: {
    type: integer(1, DAY_MS),
    default: 30_000,
    help: "execution time limit for a write",
    scope: "setting",
    group: "Times",
  },
  procedureDeadlineMs: {
    type: integer(1, DAY_MS),
    default: 2_000,
    help: "execution time limit for a procedure call",
    details: "All other writes wait during a call.",
    scope: "setting",
    group: "Times",
  },
  transactionIdleMs: {
    type: integer(1, DAY_MS),
    default: 30_000,
    help: "maximum idle time between requests in a transaction",
    scope: "setting",
    group: "Times",
  },
  transactionTotalMs: {
    type: integer(1, DAY_MS),
    default: 120_000,
    help: "time limit for a transaction, per MiB sent",
    scope: "setting",
    group: "Times",
  },
  snapshotMsMax: {
    type: integer(100, DAY_MS),
    default: 60_000,
    help: "maximum time a streamed read may pin the WAL or delay other reads",
    scope: "setting",
    group: "Times",
  },
  scrubIntervalMs: {
    type: integer(0, DAY_MS),
    default: 3_600_000,
    help: "interval between checks of the stored log; 0 disables them",
    scope: "setting",
    group: "Times",
  },
  archiveIntervalMs: {
    type: integer(100, DAY_MS),
    default: 10_000,
    help: "maximum delay before a write is archived",
    scope: "setting",
    group: "Times",
  },
  readersMin: {
    type: integer(1, 64),
    default: 1,
    help: "minimum number of reader processes",
    scope: "setting",
    group: "Resources",
  },
  readersMax: {
    type: integer(1, 64),
    default: 4,
    help: "maximum number of reader processes",
    details: "It is at least `readersMin`, which also raises the default.",
    scope: "setting",
    group: "Resources",
  },
  snapshotBytesMax: {
    type: integer(MIB, TIB),
    default: 256 * MIB,
    help: "WAL size at which long reads are cancelled",
    scope: "setting",
    group: "Resources",
  },
  logTailEntries: {
    type: integer(1, 10_000_000),
    default: 100_000,
    help: "log entries kept for nodes that were offline",
    scope: "setting",
    group: "Resources",
  },
  logTailBytes: {
    type: integer(4096, TIB),
    default: 64 * MIB,
    help: "maximum total size of the log entries kept for offline nodes",
    scope: "setting",
    group: "Resources",
  },
  logHoldBytes: {
    type: integer(4096, TIB),
    default: 1024 * MIB,
    help: "maximum log bytes kept for slow followers",
    scope: "setting",
    group: "Resources",
  },
  minFreeBytes: {
    type: integer(0, TIB),
    default: 64 * MIB,
    help: "free disk space below which writes are rejected",
    details:
      "Below it, the node also becomes leader only if no other node can. " +
      "With 0, writes are rejected only when the disk is completely full.",
    scope: "setting",
    group: "Resources",
  },
  archiveKeepDays: {
    type: integer(0, 36_500),
    default: 0,
    help: "days of history to keep in the archive; 0 keeps everything",
    scope: "setting",
    group: "Resources",
  },
  archiveHoldBytes: {
    type: integer(4096, TIB),
    default: 4096 * MIB,
    help: "maximum log bytes kept until they are archived",
    scope: "setting",
    group: "Resources",
  },
  maxRequestBytes: limit(
    "requestBytes",
    "total size of a request's statements and parameters, in bytes",
  ),
  maxTransactionBytes: limit(
    "transactionBytes",
    "total size of a transaction's writes, in bytes; less on a small machine",
  ),
  maxValueBytes: limit("valueBytes", "size of a text or blob value, in bytes"),
  maxStatementBytes: limit(
    "statementBytes",
    "size of the SQL text of a statement, or of a script in one request, in bytes",
  ),
  maxStatements: limit("statements", "statements in one request"),
  maxParameters: limit("parameters", "parameters in one statement"),
  maxResultBytes: limit("resultBytes", "size of the rows returned by a write, in bytes"),
  maxPendingWrites: limit("pendingWrites", "pending writes on this node"),
  maxPendingReads: limit("pendingReads", "pending reads on this node"),
  maxPendingBytes: limit(
    "pendingBytes",
    "size of the pending writes on this node, in bytes; also applies to reads",
  ),
  maxMemoryBytes: limit("memoryBytes", "memory used by each process that executes requests"),
} as const satisfies Record<string, NodeOptionEntry>;

/** A request limit, which `openNode` takes in `limits`. The client shares its default. */
function limit(name: keyof Limits, help: string) {
  const type = integer(1, LIMITS_MAX[name] ?? TIB);
  const place = { scope: "setting", group: "Request limits", isCommandOnly: true } as const;
  return { type, default: DEFAULT_LIMITS[name], help, ...place, limit: name };
}

/** @hidden */
type Table = typeof NODE_OPTIONS;

export type NodeOptionName = keyof Table;

/** The values of the options whose entries match `With`, and do not match `Without`. @hidden */
export type OptionValues<With = unknown, Without = never> = {
  readonly [Name in keyof Table as Table[Name] extends Without
    ? never
    : Table[Name] extends With
      ? Name
      : never]: OptionValue<Table[Name]["type"]>;
};

export interface NodeOption extends NodeOptionEntry {
  readonly name: NodeOptionName;
  /** Such as `--election-ms`, or null if there is no flag. */
  readonly long: string | null;
  /** Such as `BALSA_ELECTION_MS`, or null if there is no variable. */
  readonly variable: string | null;
}

/** The entries with their derived names. */
export const OPTION_LIST: readonly NodeOption[] = Object.entries<NodeOptionEntry>(NODE_OPTIONS).map(
  ([name, entry]) => {
    const words = name.split(/(?=[A-Z])/);
    const long = entry.flag?.split(" ")[0] ?? `--${words.join("-").toLowerCase()}`;
    const hasVariable = entry.scope !== "run" && entry.scope !== "embedded";
    return {
      ...entry,
      name: name as NodeOptionName,
      long: entry.scope === "embedded" ? null : long,
      variable: hasVariable ? `BALSA_${words.join("_").toUpperCase()}` : null,
    };
  },
);

export function nodeOption(name: NodeOptionName): NodeOption {
  return OPTION_LIST.find((option) => option.name === name) as NodeOption;
}
