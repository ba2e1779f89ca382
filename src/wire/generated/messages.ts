// Code generated from proto/ by `make generate`. DO NOT EDIT.

export type ProblemSeverity = "warning" | "critical";

export type NodeRole = "follower" | "candidate" | "leader" | "forming" | "blank" | "halted";

export type MemberRole = "voter" | "learner" | "leaving";

export type MemberStepKind = "add" | "promote" | "remove";

export type ActivityKind = "read" | "write" | "transaction" | "readTransaction";

export type ActivityState = "waiting" | "running" | "idle" | "committing";

export type CheckResultResponseState = "waiting" | "reading" | "done" | "skipped";

/** How the client consumes the rows. */
export type StatementWanted = "stream" | "first" | "all" | "watched";

export type ConnectionStateKeys = "default" | "off" | "unknown";

export type CatalogChangeVerb = "create" | "drop" | "replace" | "move" | "repair" | "limit";

export type MoveStep = "leave" | "freeze" | "receive" | "release" | "activate" | "cancel" | "forget" | "reclaim" | "redirect";

/** What happens when a statement in a batch fails. */
export type WireOnError = "stop" | "continue";

export type WireConsistency = "linearizable" | "session" | "stale";

export type CatalogQuerySubject = "names" | "inventory" | "versions" | "limits" | "status" | "index" | "images";

export type StepKind = "run" | "savepoint" | "release" | "rollbackTo" | "commit" | "rollback";

/** The steps that do not end a transaction. */
export type InnerStepKind = "run" | "savepoint" | "release" | "rollbackTo";

export type WireOutcome = "notApplied" | "applied" | "unknown";

export type Phase = "blank" | "forming" | "formed" | "lost";

export type FindingKind = "notYet" | "agrees" | "differs" | "unknown" | "copied";

export type RaftMessageKind = "appendEntries" | "appendEntriesResult" | "heartbeat" | "heartbeatResult" | "requestVote" | "requestVoteResult" | "readIndex" | "readIndexResult" | "timeoutNow" | "installSnapshot";

export type LogEntryKind = "command" | "noop" | "configuration" | "unknown";

export interface StatusRequest {
  /** whether to include the node's request counters and disk space */
  readonly usage?: boolean | undefined;
  /** with usage: whether to include the load of each database */
  readonly databases?: boolean | undefined;
}

export interface StatusResponse {
  readonly id: number;
  readonly role: NodeRole;
  readonly term: number;
  /** 0 if unknown */
  readonly leader: number;
  /** absent if unknown */
  readonly leaderAddress?: string | undefined;
  readonly lastIndex: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  /** age of the node's data, or 2^53 - 1 if unknown */
  readonly lagMs: number;
  readonly databaseBytes: number;
  /** of all change feeds; absent if no database has one */
  readonly feedBytes?: number | undefined;
  /** the time of their oldest change, if there is any */
  readonly feedOldestMs?: number | undefined;
  /** absent until the node belongs to a cluster */
  readonly clusterId?: string | undefined;
  readonly version: string;
  readonly address: string;
  readonly members: readonly MemberStatus[];
  /** why the node is not serving requests; absent if it is */
  readonly unavailableReason?: string | undefined;
  readonly pid: number;
  /** log index of the last membership change, or 0 if there is none */
  readonly configurationIndex: number;
  /** the cluster's version as applied by this node; absent if none is set */
  readonly engineVersion?: string | undefined;
  /** this node's version, which must match the cluster's for the node to lead */
  readonly ownEngineVersion: string;
  /** cluster settings that differ from their defaults, such as "foreign_keys off" */
  readonly settings: readonly string[];
  /** the problems that this node currently detects */
  readonly problems: readonly Problem[];
  /** messages describing the archive problems; absent if there are none */
  readonly archiveProblem?: string | undefined;
  /** absent if the node has no archive */
  readonly archive?: ArchiveProgress | undefined;
  /** the caller of this request */
  readonly caller?: StatusCaller | undefined;
  /** a hash of the node's procedure code; absent if it has none */
  readonly proceduresVersion?: string | undefined;
  /** absent unless it was requested */
  readonly usage?: NodeUsage | undefined;
  /** the node's SQLite extensions with their hashes; absent if it has none */
  readonly extensions?: string | undefined;
  /** the highest id that has ever been a member */
  readonly highestId: number;
  /** the node's work on whole databases, such as fetching a snapshot; absent if there is none */
  readonly copying?: string | undefined;
  /** absent unless the node is applying one, or catching up after it */
  readonly longWrite?: LongWrite | undefined;
}

/** A log entry that took long on the leader, such as a migration. It explains a follower's lag. */
export interface LongWrite {
  /** the node has finished it once applied_index has reached this */
  readonly index: number;
  /** how long it took on the leader */
  readonly leaderMs: number;
  /** how long this node has spent on it */
  readonly elapsedMs: number;
}

/** A node's disk space, and the requests that it has completed since it started. */
export interface NodeUsage {
  readonly uptimeMs: number;
  /** includes transactions */
  readonly writes?: RequestTotals | undefined;
  readonly reads?: RequestTotals | undefined;
  /** absent if it has not been measured recently */
  readonly disk?: DiskSize | undefined;
  /** if requested, the databases that have had requests recently */
  readonly databases: readonly DatabaseLoad[];
}

/** The requests that a node has completed in the last 30 to 60 seconds. A transaction counts once. */
export interface DatabaseLoad {
  readonly name: string;
  readonly readsPerMinute: number;
  readonly writesPerMinute: number;
}

export interface RequestTotals {
  readonly succeeded: number;
  readonly failed: number;
  /** requests by duration; bucket i ends at 0.25 * 2^i ms, and the last one has no end */
  readonly buckets: readonly number[];
}

export interface DiskSize {
  readonly freeBytes: number;
  readonly totalBytes: number;
}

/** The caller's identity as authenticated by the node. */
export interface StatusCaller {
  /** absent if the caller is a node or did not need credentials */
  readonly user?: string | undefined;
  /** read, write or admin */
  readonly role: string;
  /** the token's only database, if any; the status then has no sizes, settings or problems */
  readonly database?: string | undefined;
}

/** The progress of the continuous backup, as seen by one node. */
export interface ArchiveProgress {
  /** last archived log entry, or 0 if there is none or it is not known yet */
  readonly archivedIndex: number;
  /** age of the oldest unarchived write, or 0 if all writes are archived */
  readonly lagMs: number;
}

/** A condition that needs an operator's attention. It is reported until its cause is resolved. */
export interface Problem {
  /** such as DISK_FULL */
  readonly code: string;
  readonly severity: ProblemSeverity;
  /** a description of the problem */
  readonly message: string;
  /** the command or action that resolves the problem */
  readonly fix: string;
  /** path to the runbook in the repository and the npm package */
  readonly runbook: string;
}

/** A member of the cluster, as one node sees it. */
export interface MemberStatus {
  readonly id: number;
  /** HOST:PORT for clients; absent if unknown */
  readonly address?: string | undefined;
  readonly role: MemberRole;
  /** a learner that becomes a voter when it has caught up */
  readonly awaitsVote: boolean;
  /** whether the member is connected to the responding node */
  readonly connected: boolean;
  /** the last log index that the member has stored (reported only by the leader) */
  readonly matchIndex: number;
  /** whether this learner is ready for promotion (reported only by the leader) */
  readonly caughtUp: boolean;
  /** last known version of the member; absent if unknown */
  readonly engineVersion?: string | undefined;
  /** Whether the member is behind and has made no progress for five seconds (reported only by the leader). */
  readonly stuck: boolean;
}

export interface MemberStep {
  readonly kind: MemberStepKind;
  readonly id: number;
  /** the new member's HOST:PORT, for KIND_ADD */
  readonly address: string;
  /** for KIND_ADD, whether the member should remain a learner */
  readonly learner: boolean;
}

export interface ChangeMembersRequest {
  /** all steps take effect atomically */
  readonly steps: readonly MemberStep[];
  /** the request is rejected unless configuration_index still has this value */
  readonly expected?: number | undefined;
  /** 0 selects the default of 10,000 */
  readonly timeoutMs: number;
  /** add nodes without waiting for them to respond; each is admitted once it starts */
  readonly beforeStart?: boolean | undefined;
}

export interface ChangeMembersResponse {
  readonly configurationIndex: number;
}

export interface VouchRequest {
  readonly ids: readonly number[];
}

export interface VouchResponse {}

export interface TransferLeadershipRequest {
  /** 0 selects the voter with the most up-to-date log */
  readonly to: number;
  /** 0 selects the default of 10,000 */
  readonly timeoutMs: number;
}

export interface TransferLeadershipResponse {
  readonly leader: number;
}

export interface VacuumRequest {}

export interface VacuumResponse {
  /** database size in bytes */
  readonly before: number;
  readonly after: number;
  /** a line for each database that was left as it is, with the reason */
  readonly skipped: readonly string[];
}

export interface UpgradeEngineRequest {
  /** if absent, the version that the voters run is used */
  readonly version?: string | undefined;
  /** requires only a majority of the voters to run this version */
  readonly majority: boolean;
  /** 0 selects the default of 10,000 */
  readonly timeoutMs: number;
}

export interface UpgradeEngineResponse {
  /** the cluster's new version */
  readonly version: string;
  /** the previous version; absent if none was set */
  readonly before?: string | undefined;
}

export interface SetSettingRequest {
  /** For foreign_keys and recursive_triggers, the value is on or off. Prefix them with "database.NAME." for a named database. For user.NAME, it is a role, or empty to remove the user and their tokens. For token.SHA256, it is the user and the expiry time in Unix milliseconds (0 for no expiry), or empty to remove the token. For a token that is limited to one database, the user is database:NAME, and the role follows the expiry time. */
  readonly name: string;
  readonly value: string;
  /** 0 selects the default of 10,000 */
  readonly timeoutMs: number;
}

export interface SetSettingResponse {}

export interface UsersRequest {
  /** lists only the tokens that are limited to this database, which are omitted otherwise */
  readonly database?: string | undefined;
}

export interface UsersResponse {
  readonly users: readonly User[];
  readonly tokens: readonly UserToken[];
}

export interface User {
  readonly name: string;
  /** read, write, admin */
  readonly role: string;
}

/** A user's API token. */
export interface UserToken {
  /** hex-encoded hash of the token */
  readonly sha256: string;
  readonly user: string;
  /** Unix time in milliseconds, or 0 if the token never expires */
  readonly expiresMs: number;
  /** read or write for a token that is limited to one database, whose user is database:NAME */
  readonly role?: string | undefined;
  /** the log time at which the token was added, in Unix milliseconds, or 0 if it is unknown */
  readonly createdMs: number;
}

export interface ArchiveRequest {
  readonly index: number;
  /** 0 selects the default of 10,000 */
  readonly timeoutMs: number;
  /** the database that must be restorable; defaults to main, or to the database of the token */
  readonly database?: string | undefined;
}

export interface ArchiveResponse {}

export interface ArchiveRangesRequest {
  /** Checks at least this many days before the newest base copy, and by default the whole archive. With 0, the archive is not read, and the response has no ranges. */
  readonly days?: number | undefined;
}

export interface ArchiveRangesResponse {
  /** the archive's location, which never contains credentials */
  readonly url: string;
  readonly clusterId: string;
  /** oldest first */
  readonly ranges: readonly RestorableRange[];
  /** descriptions of gaps, damaged objects and forks */
  readonly problems: readonly string[];
  /** the files that this node loads, as values of --extension for a restore */
  readonly extensions: readonly string[];
  /** set if days has left out older copies: the time of the oldest, or 0 if unknown */
  readonly uncheckedFromMs?: number | undefined;
}

/** Times are Unix milliseconds. */
export interface SearchArchiveRequest {
  /** whole words of the SQL; case, white space and quotes around names are ignored */
  readonly text?: string | undefined;
  /** a name that the statement contains */
  readonly table?: string | undefined;
  /** absent for all databases */
  readonly database?: string | undefined;
  readonly sinceMs?: number | undefined;
  readonly untilMs?: number | undefined;
  /** the previous response's continue_before */
  readonly before?: number | undefined;
  /** whether to search and return the parameters too */
  readonly parameters?: boolean | undefined;
  /** at most 1,000 writes, which 0 also selects */
  readonly limit: number;
  /** the id of an earlier cluster in the same archive */
  readonly clusterId?: string | undefined;
}

export interface SearchArchiveResponse {
  readonly writes: readonly ArchivedWrite[];
  /** set if older entries have not been searched yet */
  readonly continueBefore?: number | undefined;
  /** descriptions of the entries that could not be searched */
  readonly problems: readonly string[];
  /** set if the search has reached the beginning of the cluster's archive */
  readonly beginsMs?: number | undefined;
}

/** A write or transaction that has a matching statement. */
export interface ArchivedWrite {
  /** the log entry that committed it */
  readonly index: number;
  readonly timeMs: number;
  readonly database: string;
  /** empty if the connection did not need credentials */
  readonly user: string;
  /** the matching statement that is likeliest to have lost data; may be cut */
  readonly sql: string;
  readonly parameters?: string | undefined;
  /** the rows of the matching requests, each at least one, if more than one */
  readonly changes?: number | undefined;
  /** the number of matching statements */
  readonly matches: number;
  /** how many of those rows statements like `sql` are known to have changed */
  readonly changesMin: number;
}

/** A period that can be restored. Times are Unix milliseconds. */
export interface RestorableRange {
  readonly fromIndex: number;
  readonly toIndex: number;
  readonly fromMs: number;
  readonly toMs: number;
}

export interface ExportRequest {
  /** copy the data even if the node has no leader and may be behind */
  readonly stale: boolean;
  /** defaults to main */
  readonly database?: string | undefined;
  /** copy the file even if the database is quarantined */
  readonly asIs?: boolean | undefined;
  /** the copy_id of an earlier response: send only changed pages, if possible */
  readonly since?: string | undefined;
  /** keep the copy, because a request with `since` will follow */
  readonly reserve?: boolean | undefined;
}

/** The first message with a digest describes the file, and the later ones have its data. While the node prepares the copy, it sends an empty message every second. */
export interface ExportResponse {
  /** last log index that the file contains */
  readonly index: number;
  readonly term: number;
  readonly bytes: number;
  /** hex-encoded SHA-256 of all data that follows */
  readonly digest: string;
  readonly node: number;
  readonly data: Uint8Array;
  /** with as_is: why the database is quarantined, and which writes the file lacks */
  readonly problem?: string | undefined;
  /** identifies this version of the file */
  readonly copyId?: string | undefined;
  /** if set, only this much data follows: the pages that differ from `since` */
  readonly changedBytes?: number | undefined;
  /** with changed_bytes: the position in the file of each page in data */
  readonly offsets: readonly number[];
}

/** The first message names the image, the next ones have its data, and the last has its size. Empty messages are ignored. */
export interface UploadRequest {
  /** see Image.name */
  readonly image?: string | undefined;
  /** with image: only the receiving node stores the file */
  readonly isForwarded?: boolean | undefined;
  /** with image: a database whose file the node supplies. No message follows */
  readonly from?: string | undefined;
  readonly data: Uint8Array;
  /** data has equal parts, one for each of these positions in the file */
  readonly offsets: readonly number[];
  /** the CRC-32 of data */
  readonly checksum: number;
  readonly bytes?: number | undefined;
  /** instead of data: acknowledge this only once the data so far is stored */
  readonly flush?: boolean | undefined;
}

/** Each request is acknowledged in order. In between, the node reports its progress every second. */
export interface UploadResponse {
  readonly isAcknowledged: boolean;
  readonly doneBytes: number;
  /** 0 until it is known */
  readonly totalBytes: number;
  /** with the last acknowledgment */
  readonly image?: Image | undefined;
}

export interface StatementsRequest {
  /** by default, all databases are added up */
  readonly database?: string | undefined;
}

export interface StatementsResponse {
  readonly statements: readonly StatementTotals[];
  /** how long ago the totals begin */
  readonly periodMs: number;
  /** whether cheap calls have been dropped to save memory */
  readonly isIncomplete: boolean;
}

/** The totals of all calls of statements that differ only in their values. */
export interface StatementTotals {
  /** with ? in place of all values, and one item for each IN or VALUES list */
  readonly text: string;
  /** the database in which it has cost most; empty if that is no longer known */
  readonly database: string;
  readonly calls: number;
  /** the calls that failed */
  readonly errors: number;
  /** the rows that it returned, or else changed */
  readonly rows: number;
  /** the time of execution, without waiting */
  readonly totalMs: number;
  /** the longest execution */
  readonly maxMs: number;
  /** how long it waited in the node: for locks, the writer, a reader or the other nodes */
  readonly waitMs: number;
  /** the part of total_ms and idle_ms in which another write was waiting */
  readonly blockingMs: number;
  /** how long the transactions that began with it held their locks between statements */
  readonly idleMs: number;
  /** the encoded size of the results that had columns */
  readonly bytes: number;
}

export interface ResetStatementsRequest {}

export interface ResetStatementsResponse {}

export interface ActivityRequest {}

export interface ActivityResponse {
  /** at most 200, with running and idle requests first and then the oldest */
  readonly requests: readonly Activity[];
  /** number of requests that are not listed */
  readonly omitted: number;
}

/** A statement or a transaction that a node is processing. */
export interface Activity {
  /** a unique id that starts with the node's id */
  readonly id: string;
  readonly node: number;
  readonly kind: ActivityKind;
  readonly state: ActivityState;
  /** time since the request reached the node */
  readonly ageMs: number;
  /** absent if the request did not need credentials */
  readonly user?: string | undefined;
  /** the client's HOST:PORT; absent for the node's internal requests */
  readonly client?: string | undefined;
  /** the SQL, if any, with ? in place of all values; a transaction shows its latest statement */
  readonly sql?: string | undefined;
  /** Number of writes waiting for this request or, for a read, number of reads waiting for any reader process. */
  readonly blocks: number;
  /** id of the request that holds the writer, if this request is waiting for it */
  readonly blockedBy?: string | undefined;
  /** Whether user, client and sql are omitted, since only administrators can see them for other users. */
  readonly hidden: boolean;
  /** "*" for the list of databases */
  readonly database: string;
}

export interface CancelActivityRequest {
  readonly id: string;
}

export interface CancelActivityResponse {
  readonly kind: ActivityKind;
  /** HOST:PORT of the client that sent the request */
  readonly client: string;
}

export interface BeginCheckRequest {
  /** 0 for the first round, and then the lowest `next` of the previous round */
  readonly from: number;
  /** also run PRAGMA integrity_check */
  readonly deep: boolean;
}

/** The log entry that began the round. The digests cover all earlier entries. */
export interface BeginCheckResponse {
  readonly index: number;
  readonly term: number;
}

export interface CheckResultRequest {
  readonly index: number;
  readonly term: number;
}

export interface CheckResultResponse {
  readonly state: CheckResultResponseState;
  /** for STATE_WAITING and STATE_SKIPPED */
  readonly reason: string;
  /** for STATE_READING, the table that is being read */
  readonly table: string;
  /** how many of its rows have been read */
  readonly rows: number;
  /** the databases that remain in this round and in all later ones */
  readonly filesLeft: number;
  /** this and the following fields are for STATE_DONE */
  readonly tables: readonly TableDigest[];
  /** one line for each problem in a file */
  readonly damage: readonly string[];
  /** one line for each database whose check could not be completed */
  readonly unchecked: readonly string[];
  /** the id of the first database that the round has not covered, if any */
  readonly next?: number | undefined;
}

export interface TableDigest {
  /** the database's id */
  readonly database: number;
  /** DATABASE/TABLE, or only the table in main */
  readonly name: string;
  readonly rows: number;
  /** the hex SHA-256 of the ordered rows, or the reason they are unreadable */
  readonly hash: string;
}

/** SQLite's per-connection state. Nodes do not store it, so a client that emulates connections sends it with each request. */
export interface WireConnectionState {
  /** The values before the request or transaction. A statement that reads an unset value is rejected. */
  readonly lastInsertRowid?: number | bigint | undefined;
  readonly changes?: number | bigint | undefined;
  readonly keys: ConnectionStateKeys;
  /** the value of that pragma */
  readonly legacyAlterTable?: boolean | undefined;
}

export interface CatalogChange {
  readonly verb: CatalogChangeVerb;
  readonly name: string;
  /** With create or replace: a database whose name begins with "_", and which is dropped. Without an image, writing each row of its table part (position, data), in rowid order, gives the new database's SQLite file. */
  readonly staging?: string | undefined;
  /** with staging: the result of Cluster.Upload */
  readonly image?: Image | undefined;
  /** Starts as "", and for each row becomes the SHA-256 of "PREVIOUS POSITION SHA256(DATA)", in hex. */
  readonly sha256?: string | undefined;
  /** The size of that file. Only entries of 0.2.0 lack it: their file is the concatenated data, and sha256 is its hash. */
  readonly bytes?: number | undefined;
  /** with the verb move */
  readonly move?: Move | undefined;
  /** with create: the directory of shards has chosen this cluster. A shard requires it */
  readonly placed?: boolean | undefined;
  /** Distinguishes a database from others that have had its name. Create and receive assign it, by default at random. Drop and replace are refused if the database has another. */
  readonly identity?: string | undefined;
  /** With the verb limit: a JSON object with any of maxBytes, writeMs, readOnly, protected and untrusted. Null removes a limit. */
  readonly limits?: string | undefined;
  /** with create or replace: the file is a copy of an untrusted database */
  readonly untrusted?: boolean | undefined;
  /** with create: the database gets this limit from the start */
  readonly readOnly?: boolean | undefined;
  /** with repair: accepts pages that fail their checksums, and removes all checksums */
  readonly ignoresChecksums?: boolean | undefined;
}

/** A file that has been sent to the nodes beside the log (docs/decisions/databases.md#copies). */
export interface Image {
  /** The log index at which its staging database was created, in 16 digits, "-", and the first 16 hex digits of the SHA-256 of that database's name. */
  readonly name: string;
  /** the nodes that have it on disk */
  readonly holders: readonly number[];
  /** the number of its objects in the archive, or 0 without one */
  readonly pieces: number;
  /** of these objects, before their encryption */
  readonly sha256: string;
  /** a digest of the versions that the store has given them */
  readonly versions: string;
}

/** One step of moving a database to another cluster (docs/decisions/databases.md#shards). */
export interface Move {
  readonly step: MoveStep;
  /** the first 32 hex digits of the SHA-256 of the secret */
  readonly ticket: string;
  /** with release and activate */
  readonly secret?: string | undefined;
  /** with leave, receive and redirect */
  readonly route?: MoveRoute | undefined;
  /** with freeze */
  readonly pauseMs?: number | undefined;
  /** with receive */
  readonly tokens: readonly MovedToken[];
}

export interface MoveRoute {
  /** the id of the source cluster */
  readonly source: string;
  /** the id of the target cluster */
  readonly cluster: string;
  /** the target's name */
  readonly shard: string;
  /** the target's addresses, separated by commas */
  readonly endpoints: string;
}

export interface MovedToken {
  readonly sha256: string;
  readonly role: string;
  /** 0 if the token never expires */
  readonly expiresMs: number;
}

/** Options that travel with a write from the client to the writer process and into the log. Every field is `optional`. */
export interface WriteOptions {
  /** If false, foreign keys are disabled during the write and checked before it commits. Clients can set this only for transactions. */
  readonly foreignKeys?: boolean | undefined;
  /** The database that the write, session or transaction belongs to. The default is main. */
  readonly database?: string | undefined;
  /** If true, only timeout_ms and total_ms limit an administrator's write or transaction, rather than the node's --write-deadline-ms and --transaction-total-ms. It is ignored for other roles. */
  readonly longRunning?: boolean | undefined;
  /** Set this if the caller's time zone is not UTC. A statement then fails with REFUSED if it evaluates 'localtime' or 'utc', which otherwise mean UTC. The default is true for the methods Execute and Query, and false on a Connect stream. */
  readonly outsideUtc?: boolean | undefined;
}

/** Begins a further attempt of a transaction that was lost. The client then sends the steps again, and compares the results itself. */
export interface Replay {
  readonly seed: Uint8Array;
  /** The time that each RUN step reported in the earlier attempt, or 0 if it reported none. */
  readonly stepTimesMs: readonly number[];
  /** With row locks: last_insert_rowid() after each of the first RUN steps, or 0. A step with one insert gets the same rowids again if they are still free. */
  readonly stepRowids: readonly number[];
  /** From the earlier attempt's BeginResponse. If it is set, the replay is refused with TRANSACTION_ABORTED if another write to the database has been logged since. */
  readonly lockedAt?: LogPosition | undefined;
}

export interface LogPosition {
  readonly index: number;
  readonly term: number;
}

export interface StepContext {
  /** 0 if the step has not read the clock */
  readonly timeMs: number;
  /** empty if the transaction has used no random value */
  readonly seed: Uint8Array;
}

export interface ExecuteRequest {
  /** Encoded balsa.v1.Batch */
  readonly batch: Uint8Array;
  /** If the session is 0, resending the request may execute it again. */
  readonly session: number;
  /** starts at 1 */
  readonly sequence: number;
  /** the node may delete stored results up to this sequence */
  readonly acknowledgedThrough: number;
  /** 0 selects the node's default */
  readonly timeoutMs: number;
  readonly noForward: boolean;
  /** Sent instead of a batch to ask whether the transaction whose commit has this sequence number was applied. If it was not, it never will be. */
  readonly resolveTransaction?: boolean | undefined;
  readonly writeOptions?: WriteOptions | undefined;
  /** If set, the session's writes take effect in the order of their sequence numbers. It is the sequence of the last earlier write that is still pending, or 0 if there is none. Unless that write has run, this one fails with OUT_OF_ORDER, and must be sent again after it. */
  readonly follows?: number | undefined;
}

export interface ExecuteResponse {
  /** Encoded balsa.v1.BatchResult */
  readonly result: Uint8Array;
  /** log index of the write; session reads pass it as at_least */
  readonly index: number;
}

export interface OpenSessionRequest {
  readonly timeoutMs: number;
  readonly noForward: boolean;
  /** a session belongs to one database */
  readonly writeOptions?: WriteOptions | undefined;
}

export interface OpenSessionResponse {
  readonly session: number;
  readonly index: number;
}

export interface QueryRequest {
  /** Encoded balsa.v1.Statement: required, unless `watch` or `catalog` is set */
  readonly statement: Uint8Array;
  readonly consistency: WireConsistency;
  /** for session reads, the log index that the node must have applied */
  readonly atLeast: number;
  /** for stale reads, the maximum age of the data, or 0 for no limit */
  readonly maxStalenessMs: number;
  /** 0 selects the node's default */
  readonly timeoutMs: number;
  /** on Connect, the number of chunks that may be sent before a Fetch, or 0 for no limit */
  readonly window: number;
  /** If the read waits longer than this for a reader process, or for fresh data on a follower, it fails with UNAVAILABLE and the fact "waitedFor". */
  readonly maxWaitMs?: number | undefined;
  /** On Connect, waits for a change instead of running the statement, and ignores the other fields. The response has no rows, and its index includes the change. */
  readonly watch?: Watch | undefined;
  /** see WriteOptions */
  readonly database?: string | undefined;
  /** sent instead of `statement` and `database` */
  readonly catalog?: CatalogQuery | undefined;
  /** Lets the leader answer a linearizable read without asking a majority. Copy it from a response of the same node, for at most 27 ms after that response's request was sent. */
  readonly lease?: number | undefined;
  /** The term and index of a ReadQuorum from the same node, or the term 0 to ask for one. While they are current, the leader answers a linearizable read without asking a majority. Unless the response has a `quorum`, use neither its rows nor its error before that quorum is confirmed. */
  readonly quorumTerm?: number | undefined;
  readonly quorumIndex?: number | undefined;
}

/** The nodes with which a client can confirm a leader itself (docs/decisions/reads.md#confirmation-by-the-client). A read is confirmed once a majority of `voters`, and of `outgoing` unless it is empty, has reported this cluster and term in response to a TermRequest that was sent after the read began. The leader counts without being asked. */
export interface ReadQuorum {
  readonly cluster: string;
  readonly leader: number;
  readonly term: number;
  /** the log index of the configuration */
  readonly index: number;
  readonly voters: readonly number[];
  /** the former voters, during a change of the members */
  readonly outgoing: readonly number[];
}

/** Send this only on a stream whose initial metadata has "balsa-terms". */
export interface TermRequest {}

export interface TermResponse {
  readonly cluster: string;
  readonly node: number;
  /** 0 if the node cannot confirm any */
  readonly term: number;
}

/** Reads the list of databases. The response has one row, with JSON in its only column. */
export interface CatalogQuery {
  readonly subject: CatalogQuerySubject;
  /** with limits: a database, or "*" for the defaults */
  readonly name?: string | undefined;
  /** with status: selects the databases whose names begin with it */
  readonly prefix?: string | undefined;
  /** with images: selects those published at or after this log time */
  readonly sinceMs?: number | undefined;
}

/** Waits, until it is cancelled, for one of the tables to change after a log index. False alarms are possible. */
export interface Watch {
  /** copied from a RowChunk; an empty list matches every change */
  readonly tables: readonly string[];
  /** the index of the response that contained the RowChunk */
  readonly after: number;
  /** Watches all named databases. `tables` in the response then lists the changed ones, if known. */
  readonly allDatabases?: boolean | undefined;
}

export interface QueryResponse {
  /** Encoded balsa.v1.RowChunk */
  readonly chunk: Uint8Array;
  readonly done: boolean;
  /** id of the node that served the query */
  readonly node: number;
  /** the last log entry that the rows reflect */
  readonly index: number;
  /** upper bound on the age of the data */
  readonly lagMs: number;
  /** set if a majority confirmed this leader for this read; see QueryRequest */
  readonly lease?: number | undefined;
  /** likewise, if the request has a quorum_term */
  readonly quorum?: ReadQuorum | undefined;
}

export interface Request {
  /** chosen by the client; must be unique among active requests */
  readonly id: number;
  /** The HOST:PORT of the client on whose behalf a node sends this request. It is ignored unless the sender is a node. */
  readonly clientAddress?: string | undefined;
  readonly body:
    | ({ readonly kind: "execute" } & ExecuteRequest)
    | ({ readonly kind: "query" } & QueryRequest)
    | ({ readonly kind: "openSession" } & OpenSessionRequest)
    | ({ readonly kind: "fetch" } & FetchRequest)
    | ({ readonly kind: "cancel" } & CancelRequest)
    | ({ readonly kind: "begin" } & BeginRequest)
    | ({ readonly kind: "step" } & StepRequest)
    | ({ readonly kind: "term" } & TermRequest);
}

export interface FetchRequest {
  readonly chunks: number;
}

export interface CancelRequest {}

/** Opens an interactive transaction, identified by the id of this request. The transaction cannot outlive the stream. Unless it is read_only, it must begin on the leader, and a follower responds with NOT_LEADER. See "balsa-node" above. */
export interface BeginRequest {
  /** this field and the next two identify the commit; 0 means no session */
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** time limit for opening the transaction; 0 selects the node's default */
  readonly timeoutMs: number;
  /** maximum idle time between requests; 0 selects the node's maximum */
  readonly idleMs: number;
  /** maximum duration of the transaction; 0 selects the node's maximum */
  readonly totalMs: number;
  /** A read-only transaction reads a single snapshot and can run on any node. The next three fields apply only in this case. */
  readonly readOnly: boolean;
  readonly consistency: WireConsistency;
  readonly atLeast: number;
  readonly maxStalenessMs: number;
  readonly writeOptions?: WriteOptions | undefined;
  /** Encoded balsa.v1.Batch: the first step, which saves a round trip */
  readonly batch: Uint8Array;
  /** see ExecuteRequest */
  readonly follows?: number | undefined;
  /** Locks rows instead of the database (docs/guides/transactions.md#row-locks), unless foreign keys are off. Do not make a write follow such a transaction, or the reverse: each could wait for the other. */
  readonly locksRows?: boolean | undefined;
}

export interface BeginResponse {
  readonly node: number;
  /** for a read-only transaction, the last log entry that its snapshot reflects */
  readonly index: number;
  readonly lagMs: number;
  /** Encoded balsa.v1.BatchResult: The result of the first step. It is absent if the step failed or was not executed, in which case the client should resend it as a separate step. */
  readonly result: Uint8Array;
  /** the leader's last entry; absent for a read-only transaction */
  readonly lockedAt?: LogPosition | undefined;
}

/** A step of an open transaction. The response is an ExecuteResponse. */
export interface StepRequest {
  /** id of the transaction's BeginRequest */
  readonly transaction: number;
  readonly step: StepKind;
  /** Encoded balsa.v1.Batch: set for RUN; an empty one only waits for all earlier writes to commit */
  readonly batch: Uint8Array;
  readonly timeoutMs: number;
}

export interface Response {
  readonly id: number;
  readonly body:
    | ({ readonly kind: "execute" } & ExecuteResponse)
    | ({ readonly kind: "query" } & QueryResponse)
    | ({ readonly kind: "openSession" } & OpenSessionResponse)
    | { readonly kind: "failure"; readonly failure: Uint8Array }
    | ({ readonly kind: "begin" } & BeginResponse)
    | ({ readonly kind: "term" } & TermResponse);
}

/** While a frame is arriving slowly, its receiver sends empty frames as a sign of life. A node sends them only to a client that set the header "balsa-node". An empty ClientFrame restarts the idle timeout of the stream's transactions. */
export interface ClientFrame {
  readonly requests: readonly Request[];
}

export interface ServerFrame {
  readonly responses: readonly Response[];
}

/** An error. A failed unary call also returns it in the trailing metadata "balsa-failure-bin". The gRPC status ABORTED can mean either "rolled back" or "may have been applied", so check `outcome` before you retry a write that has no session. */
export interface WireFailure {
  /** a code from docs/API.md#errors, or a SQLite code such as SQLITE_BUSY */
  readonly code: string;
  readonly message: string;
  readonly outcome: WireOutcome;
  readonly statementIndex: number;
  readonly facts: { readonly [key: string]: string };
}

export interface Command {
  /** the lowest format version that can apply this entry; always the first field */
  readonly version?: number | undefined;
  /** log time, which is the value of 'now' and never decreases */
  readonly timeMs: number;
  /** 32-byte seed for random() and randomblob(), or empty if they were not called */
  readonly seed: Uint8Array;
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** digest of the effects on the leader */
  readonly digest: number;
  /** the sender, or empty if the connection did not need credentials */
  readonly user: string;
  readonly writeOptions?: WriteOptions | undefined;
  /** commit time of a transaction or a slow write, in log time; defaults to time_ms */
  readonly commitMs?: number | undefined;
  /** A JSON description of the engine that executes SQL from this entry on. It is set on at least the first SQL entry of each leader. */
  readonly engine?: string | undefined;
  /** the id of the database that the entry changes; absent for the catalog */
  readonly database?: number | undefined;
  /** how long a slow write or the steps of an interactive transaction ran */
  readonly runMs?: number | undefined;
  /** the database's own token has changed its schema; needs version 7 */
  readonly untrusted?: boolean | undefined;
  readonly action:
    | ({ readonly kind: "batch" } & BatchAction)
    | ({ readonly kind: "openSession" } & OpenSessionAction)
    | ({ readonly kind: "resolveTransaction" } & ResolveTransactionAction)
    | ({ readonly kind: "transaction" } & TransactionAction)
    | { readonly kind: "setting"; readonly setting: Setting }
    | { readonly kind: "verdict"; readonly verdict: LoggedVerdict }
    | { readonly kind: "content"; readonly content: LoggedContent }
    | ({ readonly kind: "catalog" } & CatalogAction)
    | ({ readonly kind: "part" } & PartAction);
}

/** Makes a write idempotent and deterministic on every node. The leader sends it to its writer process with each action. */
export interface WriteContext {
  /** log time, in milliseconds since the Unix epoch */
  readonly timeMs: number;
  /** 32-byte seed for random() and randomblob() */
  readonly seed: Uint8Array;
  /** 0 if there is no session */
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** the sender, or empty if the connection did not need credentials */
  readonly user: string;
  readonly writeOptions?: WriteOptions | undefined;
  /** hex-encoded SHA-256 of the token that the user presented; never written to the log */
  readonly token?: string | undefined;
  /** see ExecuteRequest; never written to the log */
  readonly follows?: number | undefined;
  /** identifies a transaction that locks rows; never written to the log */
  readonly lockOwner?: number | undefined;
}

export interface BatchAction {
  /** Encoded balsa.v1.Batch: as the client sent it, or without the parts that had no effect */
  readonly batch: Uint8Array;
  /** the statements that failed on the leader, if the batch continues on error */
  readonly failed: readonly FailedStatement[];
  /** the rows that it changed, if more than one; only for display */
  readonly changes?: number | undefined;
}

/** Creates or drops a named database. Ids are random, so a file that is left over is never mistaken for a new database's. */
export interface CatalogAction {
  readonly change?: CatalogChange | undefined;
  readonly id: number;
  /** With the verb repair: the last entry before the leader's file was accepted. No roll-forward reproduces that content. */
  readonly rebuiltIndex?: number | undefined;
}

export interface OpenSessionAction {}

/** Records that the transaction with this session and sequence number was not committed, so that a late commit is rejected. */
export interface ResolveTransactionAction {}

/** A cluster-wide setting that applies from this entry on (docs/decisions/execution.md#settings-and-versions). */
export interface Setting {
  /** One of foreign_keys or recursive_triggers (on or off), engine_version, user.NAME (a role) or token.SHA256 (user and expiry). */
  readonly name: string;
  readonly value: string;
  /** a new token stores the entry's log time as its creation time; needs version 8 */
  readonly isDated?: boolean | undefined;
}

/** A step of a content check (docs/decisions/repair.md#content-check). It does not change any data. */
export interface LoggedContent {
  /** the entry that started the check, or 0 if this entry starts one */
  readonly index: number;
  /** a JSON object with the content digest of each confirmed database by id */
  readonly digest: string;
  /** A round covers at most 64 databases with at least this id. If the id is 0 or absent, it also covers the catalog. */
  readonly from?: number | undefined;
  /** each node also runs PRAGMA integrity_check */
  readonly deep?: boolean | undefined;
  /** the round belongs to `balsa verify`, not to the daily check */
  readonly isRequested?: boolean | undefined;
}

/** The digest that a majority computed for an entry whose leader had diverged. The leader's digests are ignored from that entry up to this one (docs/decisions/repair.md#when-the-leader-was-wrong). */
export interface LoggedVerdict {
  readonly index: number;
  /** digest of the effects, or 0 if the entry has no effect */
  readonly digest: number;
  /** why the entry has no effect */
  readonly detail: string;
}

/** The steps that an interactive transaction executed, in order. */
export interface TransactionAction {
  readonly steps: readonly LoggedStep[];
  /** only in entries of earlier releases: the value of 'now' for all steps, or else 0 */
  readonly nowMs: number;
  /** Encoded balsa.v1.BatchResult: the response to the commit */
  readonly result: Uint8Array;
  /** the procedure that executed the steps; only for display */
  readonly procedure?: string | undefined;
  /** how many entries directly before this one hold its earlier steps; needs version 7 */
  readonly parts?: number | undefined;
}

/** Steps of a large transaction, which take effect only with the TransactionAction that ends their chain (docs/decisions/writes.md#large-transactions). */
export interface PartAction {
  /** Encoded balsa.v1.TransactionAction: has only steps */
  readonly transaction: Uint8Array;
}

export interface LoggedStep {
  readonly kind: InnerStepKind;
  /** Encoded balsa.v1.Batch: the batch of a RUN step, or absent if it only read or failed */
  readonly batch: Uint8Array;
  /** position of a RUN step's first statement in the transaction; part of the random seed */
  readonly statement: number;
  /** the error code of a RUN step that failed and was rolled back */
  readonly failed: string;
  /** The value of 'now' for a RUN step, or 0 for the log time. With row locks, it can be earlier. */
  readonly timeMs: number;
  /** set if SQLite failed the step */
  readonly values?: ValuesAfterError | undefined;
  /** the rows that a RUN step changed, if more than one; only for display */
  readonly changes?: number | undefined;
}

/** The values that an SQLite error leaves in a transaction. Other nodes take them instead of executing the failed statement, which may have chosen random rowids. A value is unset if the transaction has not produced one. */
export interface ValuesAfterError {
  readonly lastInsertRowid?: number | bigint | undefined;
  readonly changes?: number | undefined;
}

/** A statement that failed in a batch that continues on error. */
export interface FailedStatement {
  readonly index: number;
  readonly code: string;
  /** as the client received it */
  readonly message: string;
  /** whether it ran in a savepoint that was rolled back; false if SQLite failed to prepare it */
  readonly savepoint: boolean;
  /** set if the error is SQLite's */
  readonly values?: ValuesAfterError | undefined;
}

export interface PeerFrame {
  readonly body:
    | { readonly kind: "hello"; readonly hello: Hello }
    | { readonly kind: "raft"; readonly raft: RaftMessages }
    | { readonly kind: "goodbye"; readonly goodbye: Goodbye }
    | { readonly kind: "form"; readonly form: Form }
    | { readonly kind: "formResult"; readonly formResult: FormResult }
    | { readonly kind: "ping"; readonly ping: Ping }
    | { readonly kind: "finding"; readonly finding: Finding }
    | { readonly kind: "taken"; readonly taken: Taken }
    | { readonly kind: "refused"; readonly refused: Refused }
    | { readonly kind: "contentReport"; readonly contentReport: ContentReport };
}

/** The first message in each direction on every connection. */
export interface Hello {
  /** the peer protocol version */
  readonly version: number;
  readonly id: number;
  /** empty if the sender is blank */
  readonly clusterId: string;
  readonly phase: Phase;
  /** ids of the configured founding members, including the sender, in ascending order */
  readonly members: readonly number[];
  /** random id of the data directory */
  readonly incarnation: string;
  /** the address at which clients reach the sender */
  readonly address: string;
  /** id of the intended recipient */
  readonly to: number;
  /** architecture and C library; must be equal on all nodes */
  readonly host: string;
  /** the SQLite build in use */
  readonly engine: string;
  /** SHA-256 of the file that the database was imported from, or empty if there is none */
  readonly seed: string;
  /** The sender's admission index, or 0 for a founder. If two directories share an id, the one with the higher index is current. */
  readonly votesFrom: number;
  /** the sender's per-request memory limit; the leader enforces the lowest of all members */
  readonly memoryBytes?: number | undefined;
  /** For each SQLite extension: its name, SHA-256, entry point (or -), and either deterministic or undeclared. */
  readonly extensions: readonly string[];
  /** the sender's version, which must match the cluster's for the sender to lead */
  readonly engineVersion: string;
  /** random id of the process */
  readonly run?: string | undefined;
  readonly known?: KnownLogs | undefined;
  /** the highest Command.version that the sender can apply; absent up to release 0.3.0 */
  readonly commandVersion?: number | undefined;
}

/** The known write counts of the sender's log and the other members' logs (docs/decisions/consensus.md#older-copies). */
export interface KnownLogs {
  readonly logs: readonly KnownLog[];
}

export interface KnownLog {
  readonly id: number;
  readonly incarnation: string;
  /** a lower bound on the number of durable writes to this directory's log */
  readonly writes: number;
}

/** Sent instead of a hello when another process with the receiver's id is already connected. */
export interface Taken {
  readonly address: string;
  /** the other process's incarnation; if it matches the receiver's, one directory is a copy */
  readonly incarnation: string;
}

/** Sent instead of a hello when the connection is rejected, for example because it does not use TLS. */
export interface Refused {
  readonly reason: string;
  /** as in FormResult */
  readonly removedAt?: number | undefined;
}

/** Announces that the sender is shutting down gracefully and has not crashed. */
export interface Goodbye {}

/** Detects a dead host or network. Either end can send a ping, and the reply uses the same connection. */
export interface Ping {
  readonly answer: boolean;
}

/** A cluster formation or admission request (docs/decisions/consensus.md#joining). */
export interface Form {
  readonly clusterId: string;
  /** forming or formed */
  readonly phase: Phase;
  readonly members: readonly number[];
  /** present if a formed cluster has made the receiver a member */
  readonly admission?: Admission | undefined;
}

export interface Admission {
  /** identifies the directory that is admitted (docs/decisions/consensus.md#lost-disks) */
  readonly incarnation: string;
  /** the entry that the node must have committed before it votes */
  readonly votesFrom: number;
}

export interface FormResult {
  readonly clusterId: string;
  readonly phase: Phase;
  /** the entry that removed the receiver from the cluster, or 0 if none is known */
  readonly removedAt: number;
  /** as in the hello */
  readonly votesFrom: number;
  /** set when a formed node responds to a Form */
  readonly current?: CurrentMembers | undefined;
  /** the receiver's new address, if the sender has found it there and it is not recorded */
  readonly movedTo?: string | undefined;
}

/** The sender's configuration. It vouches for members whose addition the receiver has missed. */
export interface CurrentMembers {
  readonly index: number;
  readonly ids: readonly number[];
}

/** What the sender knows about one log entry of a database or of the catalog. */
export interface Finding {
  readonly index: number;
  readonly kind: FindingKind;
  /** KIND_DIFFERS: the sender's digest, or 0 */
  readonly digest: number;
  /** KIND_DIFFERS: why there is no digest */
  readonly detail: string;
  /** requests the receiver's finding */
  readonly asks: boolean;
  /** the database's id, or 0 for the catalog */
  readonly database: number;
  /** KIND_AGREES: how many databases the sender has quarantined */
  readonly quarantinedCount?: number | undefined;
}

/** The digests of the sender's databases in one round of a content check. */
export interface ContentReport {
  /** the entry that began the round; the digests cover all earlier entries */
  readonly index: number;
  /** the entry's term */
  readonly term: number;
  /** the sender logged that entry */
  readonly isInitiator: boolean;
  readonly digests: readonly DatabaseDigest[];
  /** requests the receiver's report */
  readonly asks: boolean;
  /** the id of the first database that the sender has left for the next round */
  readonly next?: number | undefined;
}

export interface DatabaseDigest {
  /** the database's id */
  readonly database: number;
  readonly digest: string;
  /** the file may come from another node, and no check has confirmed it since */
  readonly isCopy?: boolean | undefined;
}

export interface RaftMessages {
  /** always 0 */
  readonly group: number;
  readonly messages: readonly RaftMessage[];
  /** the sender's wall clock */
  readonly clockMs: number;
  /** the sender's disk is almost full */
  readonly lowSpace: boolean;
  /** durable writes of the sender's log, as in KnownLog */
  readonly logWrites?: number | undefined;
  /** maximum size of the sender's database, or absent if no limit is known */
  readonly capacityBytes?: number | undefined;
  /** how many images the sender's log has published, or absent while it is fetching a database */
  readonly heldImages?: number | undefined;
}

export interface RaftMessage {
  readonly kind: RaftMessageKind;
  readonly from: number;
  readonly to: number;
  readonly term: number;
  readonly index: number;
  readonly logTerm: number;
  readonly commit: number;
  readonly hintIndex: number;
  readonly hintTerm: number;
  readonly context: number;
  readonly rejected: boolean;
  readonly preVote: boolean;
  readonly transfer: boolean;
  readonly entries: readonly LogEntry[];
  /** a heartbeat result that responds to part of a large message */
  readonly receiving: boolean;
  /** an append result from a follower that needs each commit index without delay */
  readonly awaitsCommit: boolean;
}

export interface LogEntry {
  readonly index: number;
  readonly term: number;
  readonly kind: LogEntryKind;
  readonly payload: Uint8Array;
}

export interface SnapshotFrame {
  readonly body:
    | { readonly kind: "request"; readonly request: GetSnapshot }
    | { readonly kind: "manifest"; readonly manifest: WireSnapshotManifest }
    | { readonly kind: "refusal"; readonly refusal: SnapshotRefusal }
    | { readonly kind: "keepAlive"; readonly keepAlive: KeepAlive }
    | { readonly kind: "getHashes"; readonly getHashes: Chunk }
    | { readonly kind: "hashes"; readonly hashes: ChunkData }
    | { readonly kind: "getPages"; readonly getPages: GetPages }
    | { readonly kind: "pages"; readonly pages: ChunkData };
}

export interface GetSnapshot {
  /** the snapshot protocol version */
  readonly version: number;
  readonly clusterId?: string | undefined;
  /** id of the receiver */
  readonly from: number;
  /** id of the source */
  readonly to: number;
  /** the snapshot must include at least this log entry */
  readonly atLeast: number;
  /** id of a partially fetched snapshot to resume, or empty if there is none */
  readonly begun: string;
  /** the id of the only database to send, after the source has checked it */
  readonly database?: number | undefined;
}

export interface WireSnapshotManifest {
  /** hex-encoded SHA-256 of the other fields */
  readonly id: string;
  /** the last log entry that the file holds */
  readonly index: number;
  readonly term: number;
  /** JSON, as in the database file, or empty if there is no configuration */
  readonly configuration: string;
  readonly bytes: number;
  /** CRC-32 of each 1 MiB chunk; the last chunk may be shorter */
  readonly chunks: readonly number[];
  /** hex-encoded SHA-256 of the file */
  readonly digest: string;
}

export interface SnapshotRefusal {
  readonly reason: string;
}

export interface KeepAlive {}

export interface Chunk {
  /** zero-based position of the chunk in the file */
  readonly chunk: number;
}

export interface GetPages {
  readonly chunk: number;
  /** numbers of the 4 KiB pages within the chunk, in ascending order */
  readonly pages: readonly number[];
}

export interface ChunkData {
  readonly chunk: number;
  /** an eight-byte hash of each page, or the requested pages, in order */
  readonly data: Uint8Array;
}
