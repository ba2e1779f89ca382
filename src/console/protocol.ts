/**
 * The contract between the console's page and its server. It has only types and no imports, so
 * browser code can use it. It is private: the page and the server always come from the same build.
 *
 * The server serves the files in `dist/console/web/` under `/console/`, and redirects a browser
 * from `/` to there. The page uses relative URLs only. Its content security policy allows scripts,
 * styles, images and connections from its own origin, and `data:` images. It forbids inline
 * scripts, `style` attributes and `<style>` elements, but not `element.style` or adopted style
 * sheets.
 *
 * Each endpoint is `POST api/NAME` with `Content-Type: application/json` and a JSON body, which is
 * `{}` if it has no fields. Any body may have the field `database`, which selects the database for
 * SQL, jobs and restores. The default is "main". A token is sent as `Authorization: Bearer TOKEN`.
 * There are no cookies. Aborting a request cancels its statement.
 *
 * Status 200 carries the response. Any other status carries `{ error: ConsoleError }`: 401 means
 * that the page must ask for a token, and all other cases are told apart by `error.code`. Times are
 * Unix milliseconds.
 */

import type { StatementOrder } from "../model/statement-columns.ts";

/** Endpoints that respond with one JSON value. */
export interface ConsoleCalls {
  /**
   * Identifies the caller. Fails with status 401 if a token is needed and is missing or invalid.
   */
  session: { request: NoFields; response: ConsoleSession };
  /**
   * Poll this once per second. It responds within about 300 ms even if nodes are paused or down,
   * and works without a leader.
   */
  cluster: { request: NoFields; response: ConsoleCluster };
  /**
   * Transfers leadership. `to` is a node id, or 0 for the most up-to-date follower. Requires the
   * `admin` role.
   */
  transfer: { request: { to: number }; response: { leader: number } };

  /** Lists the named databases. It reads from any node. */
  databases: { request: NoFields; response: { names: string[] } };
  /** Describes the cluster's databases, including main. It reads from any node. */
  "database-status": { request: NoFields; response: { databases: ConsoleDatabase[] } };
  /**
   * Runs one statement, or a script as one atomic write. Scripts and writes require the `write`
   * role.
   */
  sql: { request: SqlRequest & { session?: number }; response: SqlResponse };
  /**
   * Returns a new session for `sql` or `job`, unless the SQL only reads. Browsers resend a request
   * if its connection breaks, and the session keeps that from repeating the write.
   */
  prepare: { request: { sql?: string }; response: { session?: number } };
  /** Returns the query plan of one statement without running it. */
  plan: { request: { sql: string }; response: { steps: PlanStep[] } };
  /**
   * Lists the tables and views by name. It reads from any node, and therefore works without a
   * leader.
   */
  schema: { request: NoFields; response: { tables: SchemaTable[] } };
  /**
   * Counts the rows of up to 200 tables, and stops at `max` for each. A count is null if it fails
   * or time has run out.
   */
  counts: { request: { tables: string[]; max: number }; response: { counts: (number | null)[] } };
  /** Measures all tables and indexes, which reads the whole database. */
  sizes: { request: NoFields; response: ConsoleSizes };
  /**
   * Returns a page of a table or view as one result, whose `truncated` says that there is a next
   * page.
   */
  rows: { request: TableRowsRequest; response: SqlResponse };

  activity: { request: NoFields; response: ConsoleActivity };
  /**
   * Cancels a request listed by `activity`. Fails with REFUSED if it has finished. Others' requests
   * require the `admin` role.
   */
  cancel: { request: { id: string }; response: NoFields };
  /** Returns the statement statistics of the request's database, or of all databases. */
  statements: {
    request: { sort: StatementOrder; allDatabases: boolean };
    response: ConsoleStatements;
  };
  /** Requires the `admin` role. */
  "reset-statements": { request: NoFields; response: NoFields };
  /** Explains a statement from the statistics, and warns of scans of large tables. */
  "statement-plan": {
    request: { text: string; inDatabase: string };
    response: { steps: PlanStep[]; warnings: string[] };
  };

  jobs: { request: JobsRequest; response: ConsoleJobs };
  /** `changed` is false if the job's state does not allow the action. Requires the `write` role. */
  job: {
    request: { id: number; action: "retry" | "cancel"; session?: number };
    response: { changed: boolean };
  };

  /** Lists the archive, which can be slow, so do not poll it. Requires the `admin` role. */
  backups: { request: NoFields; response: ConsoleBackups };
  /**
   * Returns the shell command that restores a moment. Fails with REFUSED outside the ranges.
   * Requires the `admin` role.
   */
  "restore-command": { request: { atMs: number }; response: { command: string; inFolder: string } };
  /** Returns a page of `balsa archive search`, for all databases. Requires the `admin` role. */
  "search-archive": {
    request: {
      text?: string | undefined;
      table?: string | undefined;
      inDatabase?: string | undefined;
      sinceMs?: number | undefined;
      untilMs?: number | undefined;
      parameters?: boolean;
      before?: number;
    };
    response: { writes: ConsoleWrite[]; problems: string[]; continueBefore: number | null };
  };

  /** Only in `balsa cluster`; elsewhere the status is 404. Requires the `admin` role. */
  fault: { request: { node: number; action: FaultAction }; response: Playground };
  /**
   * Starts or stops the sample load. Only in `balsa cluster`; elsewhere the status is 404. Requires
   * the `admin` role.
   */
  load: { request: { running: boolean }; response: Playground };
}

/**
 * Endpoints that stream their response. An error before the first byte is reported like that of any
 * other endpoint.
 */
export interface ConsoleStreams {
  /**
   * Watches one query. The response is `application/x-ndjson`: one event per line, each ending in
   * "\n". It continues until the request is aborted or an `error` event is sent. If it ends in any
   * other way, the connection was lost.
   */
  watch: { request: SqlRequest; event: WatchEvent };
  /**
   * Returns all rows of one query as `text/csv` with a header line, and without shortening any
   * value. NULL is an empty field unless it is the only one, empty text is `""`, and a blob is
   * hexadecimal. Text that is not UTF-8 is an error. After a later error the connection is reset,
   * so that reading the body fails.
   */
  csv: { request: Pick<SqlRequest, "sql" | "consistency">; event: never };
}

export type NoFields = Record<string, never>;

export interface ConsoleError {
  /**
   * A code from docs/API.md, such as UNAUTHENTICATED, PERMISSION_DENIED or NO_LEADER, or SQLite's,
   * such as SQLITE_ERROR.
   */
  code: string;
  message: string;
  /** Whether a write took effect. The page must point out `unknown` and `applied`. */
  outcome: "not-applied" | "applied" | "unknown";
  /** The position of the failed statement in a script, starting at 0. */
  statementIndex: number | null;
}

export interface ConsoleSession {
  /** Null if the cluster needs no credentials. */
  user: string | null;
  role: "read" | "write" | "admin";
  /** The node that serves this console, or null if `balsa cluster` does. */
  node: number | null;
  /** Whether `fault` and `load` exist. */
  hasPlayground: boolean;
  /** Balsa's version. */
  version: string;
}

// The cluster

export interface ConsoleCluster {
  /** The server's clock. */
  atMs: number;
  clusterId: string | null;
  /**
   * The leader with the highest term. An election has happened when this term differs from the last
   * one that was seen.
   */
  leader: { id: number; term: number } | null;
  /** How many more nodes can fail before writes stop. */
  canLose: number;
  /** The problems that `balsa status` reports, with critical ones first. */
  problems: ConsoleProblem[];
  /** Sorted by id. */
  nodes: ConsoleNode[];
  /** Null except in `balsa cluster`. */
  playground: Playground | null;
}

export interface ConsoleProblem {
  code: string;
  severity: "warning" | "critical";
  message: string;
  fix: string;
  /** A path in the package, such as `docs/operating/runbooks.md#a-disk-is-full`. */
  runbook: string;
}

export interface ConsoleNode {
  /** Null if the node has never responded and no other node knows its address. */
  id: number | null;
  /** HOST:PORT, which is unique in the list. */
  address: string;
  /** Null if the node is not known to be a member. */
  membership: "voter" | "learner" | "leaving" | null;
  /** Null if the node is not responding. A node that hangs keeps its last state for up to 2 s. */
  state: ConsoleNodeState | null;
  /** Why `state` is null. */
  error: string | null;
}

export interface ConsoleNodeState {
  /** An isolated node may still claim to be the leader; `ConsoleCluster.leader` is the real one. */
  role: "leader" | "follower" | "candidate" | "forming" | "blank" | "halted";
  term: number;
  /** The leader that this node follows. */
  leader: number | null;
  /** The ids of the other nodes that this node is connected to. */
  connected: number[];
  lastIndex: number;
  commitIndex: number;
  appliedIndex: number;
  /** The age of the node's data, or null if it has not caught up since it started. */
  lagMs: number | null;
  databaseBytes: number;
  /** Null if unknown. */
  disk: { freeBytes: number; totalBytes: number } | null;
  /** Why the node is not serving requests, or null if it is. */
  unavailableReason: string | null;
  version: string;
  /** Null if the node did not report them. */
  counters: NodeCounters | null;
}

/**
 * Totals since the node started. Each request is counted on one node, so the cluster's rate is the
 * sum of the nodes' rates. A node's rate is the difference between two samples divided by the
 * difference in `uptimeMs`. Skip the pair if `pid` differs or `uptimeMs` has not increased.
 */
export interface NodeCounters {
  pid: number;
  uptimeMs: number;
  /** Includes all transactions, even those that only read. */
  writes: RequestCounters;
  reads: RequestCounters;
}

export interface RequestCounters {
  succeeded: number;
  failed: number;
  /**
   * A latency histogram with 17 counts, not cumulative. Bucket `i` ends at `0.25 * 2 ** i` ms, and
   * the last one has no end.
   */
  buckets: number[];
}

// SQL

/**
 * A SQLite value. A JSON string is always TEXT. Numbers are sent as text, which preserves 64-bit
 * integers and distinguishes `{ integer: "1" }` from `{ real: "1.0" }`. Infinite values are
 * `{ real: "Inf" }` and `{ real: "-Inf" }`. A blob is hexadecimal. Text and blobs over 8 KiB are
 * shortened, and smaller ones in very wide rows.
 * `bytes` is the full size, and the CSV download has the full value.
 */
export type ConsoleValue =
  | null
  | string
  | { integer: string }
  | { real: string }
  | { blob: string; bytes: number; truncated: boolean }
  | { text: string; bytes: number; truncated: true };

export interface SqlRequest {
  sql: string;
  /** Applies to reads. Default `linearizable`. */
  consistency?: "linearizable" | "session" | "stale";
  /** Maximum rows per result. Default 1,000, at most 10,000. */
  maxRows?: number;
}

export interface SqlResponse {
  /** One result for each statement. */
  results: SqlResult[];
  /** The node that served a read, or null for a write or script, which the leader runs. */
  node: number | null;
  /** The age of the data that a read saw, or null for a write or script. */
  lagMs: number | null;
  /** The log index that a read saw or at which a write took effect. */
  index: number;
  /** In a live result, the time until the first result. */
  durationMs: number;
}

export interface SqlResult {
  /** Empty if the statement returns no rows. Names may repeat. `type` is the declared type. */
  columns: { name: string; type: string | null }[];
  rows: ConsoleValue[][];
  /**
   * Whether rows were left out, because of `maxRows` or because the response would exceed about 4
   * MiB.
   */
  truncated: boolean;
  /** The number of rows that the statement changed. */
  changes: number;
}

/**
 * `alive` is sent every 3 s, so that proxies keep the connection open and the page notices a server
 * that hangs.
 */
export type WatchEvent =
  | { kind: "result"; response: SqlResponse }
  | { kind: "alive" }
  | { kind: "error"; error: ConsoleError };

/** See `SpaceUsage`. */
export interface ConsoleSizes {
  bytes: number;
  tables: (SizedObject & { totalBytes: number; parts: SizedObject[] })[];
  internalBytes: number;
  freeBytes: number;
}

interface SizedObject {
  name: string;
  kind: string;
  rows: number | null;
  bytes: number;
}

/** A row of EXPLAIN QUERY PLAN. `parent` is 0 at the top level. */
export interface PlanStep {
  id: number;
  parent: number;
  detail: string;
}

/** See `DatabaseStatus`. */
export interface ConsoleDatabase {
  name: string;
  bytes: number;
  state: "ok" | "read-only" | "moving" | "out-of-service";
  limits: { maxBytes?: number; protected?: boolean; untrusted?: boolean };
  readsPerSecond: number;
  writesPerSecond: number;
}

export interface SchemaTable {
  name: string;
  /** Whether it holds the data of a virtual table, or Balsa's blobs, jobs or migration history. */
  isInternal: boolean;
  kind: "table" | "view";
  /** The CREATE statement. */
  sql: string;
  /**
   * Empty if the columns cannot be determined, as for a view of a dropped table. `type` is "" if
   * none is declared.
   */
  columns: { name: string; type: string; notNull: boolean; primaryKey: boolean }[];
  /** The table's indexes and triggers, with their CREATE statements. */
  related: { kind: "index" | "trigger"; name: string; sql: string }[];
}

export interface TableRowsRequest {
  table: string;
  /** The number of rows to skip. For the next page, add the number of rows received. */
  offset: number;
  /** From 1 to 10,000. */
  limit: number;
  /**
   * By default, rows are in the order in which SQLite scans the table. `column` is a position,
   * starting at 0.
   */
  orderBy?: { column: number; descending: boolean };
}

// Activity

export interface ConsoleActivity {
  /** Requests that block others come first, followed by the oldest. */
  requests: ConsoleRequest[];
  /** The number of requests that are not listed. */
  omitted: number;
  /** The nodes whose requests are not listed. */
  missing: { node: number; message: string }[];
}

export interface ConsoleStatements {
  /** The first 50 in the requested order, and the `blocker`. */
  statements: ConsoleStatement[];
  omitted: number;
  /** The id of the statement for which other writes have waited longest, if they have at all. */
  blocker: string | null;
  periodMs: number;
  isIncomplete: boolean;
  missing: ConsoleActivity["missing"];
}

/** See `StatementTotals` in cluster.proto. */
export interface ConsoleStatement {
  id: string;
  text: string;
  database: string;
  calls: number;
  errors: number;
  rows: number;
  bytes: number;
  totalMs: number;
  maxMs: number;
  waitMs: number;
  blockingMs: number;
  idleMs: number;
}

export interface ConsoleRequest {
  id: string;
  node: number;
  kind: "read" | "write" | "transaction" | "read-transaction";
  state: "waiting" | "running" | "idle" | "committing";
  database: string;
  ageMs: number;
  user: string | null;
  client: string | null;
  /** Values are replaced by `?`. A transaction shows its latest statement. */
  sql: string | null;
  /** The number of requests that are waiting for this one. */
  blocks: number;
  blockedBy: string | null;
  /**
   * Whether the request belongs to another user, so that the caller can neither see its details nor
   * cancel it.
   */
  hidden: boolean;
}

// Jobs

export type ConsoleJobState =
  | "delayed"
  | "waiting"
  | "running"
  | "completed"
  | "failed"
  | "cancelled";

/** Filters the list, but not the counts. */
export interface JobsRequest {
  name?: string;
  state?: ConsoleJobState;
  /** Lists only jobs with a smaller id. */
  before?: number;
}

export interface ConsoleJobs {
  /**
   * One entry for each job name. Empty if the database has no jobs. Counting scans the jobs, so
   * poll at most every 5 s.
   */
  counts: { name: string; states: Record<ConsoleJobState, number> }[];
  /** Up to 50 jobs, newest first. */
  jobs: ConsoleJob[];
  hasMore: boolean;
}

export interface ConsoleJob {
  id: number;
  name: string;
  state: ConsoleJobState;
  key: string | null;
  /** JSON text. If it exceeds 8,192 characters, it is cut off and ends in "…". */
  payload: string;
  failures: number;
  maxAttempts: number;
  /** From 0 to 1. */
  progress: number | null;
  /** The most recent error. */
  error: string | null;
  runAtMs: number;
  finishedAtMs: number | null;
}

// Backups

/** See `ArchivedWrite` in cluster.proto. */
export interface ConsoleWrite {
  index: number;
  timeMs: number;
  database: string;
  user: string;
  sql: string;
  parameters?: string | undefined;
  changes?: number | undefined;
  changesMin: number;
  matches: number;
}

export type ConsoleBackups =
  /** No node was started with `--archive`. */
  | { kind: "none" }
  | {
      kind: "archive";
      /** The archive's location, without credentials. */
      url: string;
      /**
       * The periods that can be restored, oldest first. Empty until the first copy of the database
       * is complete.
       */
      ranges: { fromMs: number; toMs: number; fromIndex: number; toIndex: number }[];
      /**
       * When the period before `ranges` begins, which was not checked, or 0 if that is unknown.
       * Null if the whole archive was checked.
       */
      uncheckedFromMs: number | null;
      /** The age of the oldest write that is not archived yet, or 0 if there is none. */
      lagMs: number;
      /** Gaps, damaged objects and forks, as `balsa archive status` describes them. */
      problems: string[];
    };

// The playground of `balsa cluster`

/**
 * `kill` sends SIGKILL, and `restart` starts a node again, after stopping it if it is running.
 * `pause` freezes the node until `resume`. `isolate` cuts it off from the other nodes, but not from
 * clients, until `heal`. All but `restart` are idempotent.
 */
export type FaultAction = "kill" | "restart" | "pause" | "resume" | "isolate" | "heal";

export interface Playground {
  nodes: { id: number; process: "running" | "paused" | "stopped"; isolated: boolean }[];
  load: SampleLoad;
}

/**
 * The sample load inserts rows into a table of its own, and checks that they stay. The counts
 * restart with each run.
 */
export interface SampleLoad {
  running: boolean;
  /** The name of the table, which is dropped when the load stops. */
  table: string;
  /** Writes that the cluster confirmed. */
  acknowledged: number;
  /** Writes that ended with an error, even after the client's retries. */
  failed: number;
  /** Acknowledged writes that a later linearizable read has looked for. */
  checked: number;
  /** Checked writes that were missing. */
  lost: number;
  /**
   * The longest wait for an acknowledgement in the last 30 s, including the current one. It shows
   * how long a failover took.
   */
  longestPauseMs: number;
  /** The most recent error, until a write succeeds again. */
  error: string | null;
}
