// Code generated from proto/ by `npm run generate`. DO NOT EDIT.

export type ProblemSeverity = "warning" | "critical";

export type NodeRole = "follower" | "candidate" | "leader" | "forming" | "blank" | "halted";

export type MemberRole = "voter" | "learner" | "leaving";

export type MemberStepKind = "add" | "promote" | "remove";

export type ActivityKind = "read" | "write" | "transaction" | "readTransaction";

export type ActivityState = "waiting" | "running" | "idle" | "committing";

export type DigestResponseKind = "ready" | "opened" | "progress" | "table" | "damage" | "done";

export type ConnectionStateKeys = "default" | "off" | "unknown";

/** What happens when a statement of a batch fails. */
export type WireOnError = "stop" | "continue";

export type ReplayEnd = "open" | "commit" | "rollback";

export type WireConsistency = "linearizable" | "session" | "stale";

export type StepKind = "run" | "savepoint" | "release" | "rollbackTo" | "commit" | "rollback";

/** The steps that do not end a transaction. */
export type InnerStepKind = "run" | "savepoint" | "release" | "rollbackTo";

export type WireOutcome = "notApplied" | "applied" | "unknown";

export type Phase = "blank" | "forming" | "formed" | "lost";

export type FindingKind = "notYet" | "agrees" | "differs" | "unknown" | "content";

export type RaftMessageKind = "appendEntries" | "appendEntriesResult" | "heartbeat" | "heartbeatResult" | "requestVote" | "requestVoteResult" | "readIndex" | "readIndexResult" | "timeoutNow" | "installSnapshot";

export type LogEntryKind = "command" | "noop" | "configuration";

export interface StatusRequest {}

export interface StatusResponse {
  readonly id: number;
  readonly role: NodeRole;
  readonly term: number;
  /** 0: unknown */
  readonly leader: number;
  readonly leaderAddress: string;
  readonly lastIndex: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  /** age of the node's data; 2^53 - 1: unknown */
  readonly lagMs: number;
  readonly databaseBytes: number;
  readonly clusterId: string;
  readonly version: string;
  readonly address: string;
  readonly members: readonly MemberStatus[];
  /** why the node serves no requests; empty: it serves */
  readonly unavailableReason: string;
  readonly pid: number;
  /** log index of the last change of members; 0: none */
  readonly configurationIndex: number;
  /** of the cluster, as applied by this node; empty: none was set */
  readonly engineVersion: string;
  /** of this node; it leads only if the cluster has the same */
  readonly ownEngineVersion: string;
  /** of the cluster, if not the default, such as "foreign_keys off" */
  readonly settings: readonly string[];
  /** what this node finds wrong now */
  readonly problems: readonly Problem[];
  /** the messages of its problems with the archive; empty: none */
  readonly archiveProblem: string;
  /** absent: the node has no archive */
  readonly archive?: ArchiveProgress | undefined;
  /** who has asked */
  readonly caller?: StatusCaller | undefined;
}

/** A caller, as the node has authenticated it. */
export interface StatusCaller {
  /** empty: it is a node, or needed no credentials */
  readonly user: string;
  /** read, write or admin */
  readonly role: string;
}

/** How far the continuous backup is, as one node knows it. */
export interface ArchiveProgress {
  /** last archived log entry; 0: none, or not known yet */
  readonly archivedIndex: number;
  /** age of the oldest write that is not archived; 0: all are */
  readonly lagMs: number;
}

/** Something that needs an operator. It is reported until its cause is gone. */
export interface Problem {
  /** such as DISK_FULL */
  readonly code: string;
  readonly severity: ProblemSeverity;
  /** what is wrong, with the facts */
  readonly message: string;
  /** the command or step that ends it */
  readonly fix: string;
  /** path of the documentation, in the repository and the npm package */
  readonly runbook: string;
}

/** A member of the cluster, as one node sees it. */
export interface MemberStatus {
  readonly id: number;
  /** HOST:PORT for clients; empty: unknown */
  readonly address: string;
  readonly role: MemberRole;
  /** a learner that becomes a voter when it has caught up */
  readonly awaitsVote: boolean;
  /** whether it is connected to the node that responds */
  readonly connected: boolean;
  /** from the leader only: last log index that the member has stored */
  readonly matchIndex: number;
  /** from the leader only: this learner could become a voter */
  readonly caughtUp: boolean;
  /** last known version of the member */
  readonly engineVersion: string;
  /** from the leader only: it lacks entries, and has stored none for five seconds */
  readonly stuck: boolean;
}

export interface MemberStep {
  readonly kind: MemberStepKind;
  readonly id: number;
  /** for add: HOST:PORT */
  readonly address: string;
  /** for add: it stays a learner */
  readonly learner: boolean;
}

export interface ChangeMembersRequest {
  /** all take effect together */
  readonly steps: readonly MemberStep[];
  /** refused if configuration_index has changed */
  readonly expected?: number | undefined;
  /** 0: 10,000 */
  readonly timeoutMs: number;
}

export interface ChangeMembersResponse {
  readonly configurationIndex: number;
}

export interface TransferLeadershipRequest {
  /** 0: the voter with the most recent log */
  readonly to: number;
  /** 0: 10,000 */
  readonly timeoutMs: number;
}

export interface TransferLeadershipResponse {
  readonly leader: number;
}

export interface VacuumRequest {}

export interface VacuumResponse {
  /** bytes of the database */
  readonly before: number;
  readonly after: number;
}

export interface UpgradeEngineRequest {
  /** empty: the version that the voters run */
  readonly version: string;
  /** a majority of the voters with this version is enough */
  readonly majority: boolean;
  /** 0: 10,000 */
  readonly timeoutMs: number;
}

export interface UpgradeEngineResponse {
  /** new version of the cluster */
  readonly version: string;
  /** empty: none was set */
  readonly before: string;
}

export interface SetSettingRequest {
  /** foreign_keys, recursive_triggers: on or off. user.NAME: a role, or empty to remove the user with its tokens. token.SHA256: user and expiry in milliseconds since 1970 (0: never), or empty to remove the token. */
  readonly name: string;
  readonly value: string;
  /** 0: 10,000 */
  readonly timeoutMs: number;
}

export interface SetSettingResponse {}

export interface UsersRequest {}

export interface UsersResponse {
  readonly users: readonly User[];
  readonly tokens: readonly UserToken[];
}

export interface User {
  readonly name: string;
  /** read, write, admin */
  readonly role: string;
}

/** An API token of a user. */
export interface UserToken {
  /** of the token, hex */
  readonly sha256: string;
  readonly user: string;
  /** since 1970; 0: never */
  readonly expiresMs: number;
}

export interface ArchiveRequest {
  readonly index: number;
  /** 0: 10,000 */
  readonly timeoutMs: number;
}

export interface ArchiveResponse {}

export interface ExportRequest {
  /** copy the data even if the node has no leader and may be behind */
  readonly stale: boolean;
}

export interface ExportResponse {
  /** last log index that the file contains */
  readonly index: number;
  readonly term: number;
  readonly bytes: number;
  /** SHA-256 of the file, hex */
  readonly digest: string;
  readonly node: number;
  readonly data: Uint8Array;
}

export interface SlowStatementsRequest {}

export interface SlowStatementsResponse {
  /** at most 100, the slowest first */
  readonly statements: readonly SlowStatement[];
}

/** A statement that took long at least once. */
export interface SlowStatement {
  /** with ? in place of all values */
  readonly text: string;
  /** slow executions */
  readonly count: number;
  /** of these */
  readonly totalMs: number;
  readonly slowestMs: number;
}

export interface ActivityRequest {}

export interface ActivityResponse {
  /** at most 200: the oldest, and first those that run or are idle */
  readonly requests: readonly Activity[];
  /** further ones */
  readonly omitted: number;
}

/** A statement or a transaction that a node is processing. */
export interface Activity {
  /** begins with the node's id; never that of another request */
  readonly id: string;
  readonly node: number;
  readonly kind: ActivityKind;
  readonly state: ActivityState;
  /** since it reached the node */
  readonly ageMs: number;
  /** empty: it needed no credentials */
  readonly user: string;
  /** HOST:PORT; empty: the node's own request */
  readonly client: string;
  /** with ? in place of all values; of a transaction, its latest statement */
  readonly sql: string;
  /** writes that wait for it; of a read, the reads that wait for any reader process */
  readonly blocks: number;
  /** id of the request that holds the writer, if this one waits for that */
  readonly blockedBy: string;
  /** user, client and sql are empty, because only administrators see those of other users */
  readonly hidden: boolean;
}

export interface CancelActivityRequest {
  readonly id: string;
}

export interface CancelActivityResponse {
  readonly kind: ActivityKind;
  /** HOST:PORT of the client that sent it */
  readonly client: string;
}

export interface DigestRequest {
  /** in the first message: also run PRAGMA integrity_check */
  readonly deep: boolean;
  /** take the snapshot now */
  readonly open: boolean;
}

export interface DigestResponse {
  readonly kind: DigestResponseKind;
  readonly node: number;
  /** for opened: last log index of the snapshot */
  readonly index: number;
  readonly term: number;
  /** for progress and table */
  readonly table: string;
  readonly rows: number;
  /** for table: SHA-256 of its rows in order, hex, or why it cannot be read */
  readonly hash: string;
  /** for damage: a line of PRAGMA integrity_check */
  readonly damage: string;
}

export interface Command {
  /** the lowest format version that can apply this entry; always the first field */
  readonly version?: number | undefined;
  /** log time, the value of 'now'; never goes back */
  readonly timeMs: number;
  /** of random() and randomblob(): 32 bytes; empty if they were not called */
  readonly seed: Uint8Array;
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** of the effects on the leader */
  readonly digest: number;
  /** the sender; empty: the connection needed no credentials */
  readonly user: string;
  readonly writeOptions?: WriteOptions | undefined;
  /** log time of the commit of a transaction or a slow write; absent: time_ms */
  readonly commitMs?: number | undefined;
  /** JSON: what executes SQL from this entry on; in at least the first SQL of each leader */
  readonly engine?: string | undefined;
  readonly action:
    | ({ readonly kind: "batch" } & BatchAction)
    | ({ readonly kind: "openSession" } & OpenSessionAction)
    | ({ readonly kind: "resolveTransaction" } & ResolveTransactionAction)
    | ({ readonly kind: "transaction" } & TransactionAction)
    | { readonly kind: "setting"; readonly setting: Setting }
    | { readonly kind: "verdict"; readonly verdict: LoggedVerdict }
    | { readonly kind: "content"; readonly content: LoggedContent };
}

/** Makes a write idempotent, and deterministic on every node. A leader sends it to its writer process with each action. */
export interface WriteContext {
  /** log time: milliseconds since 1970 */
  readonly timeMs: number;
  /** of random() and randomblob(): 32 bytes */
  readonly seed: Uint8Array;
  /** 0: none */
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** the sender; empty: the connection needed no credentials */
  readonly user: string;
  readonly writeOptions?: WriteOptions | undefined;
  /** SHA-256 of the token that the user has shown, in hex; never in the log */
  readonly token?: string | undefined;
}

export interface BatchAction {
  /** Encoded balsa.v1.Batch: as the client sent it */
  readonly batch: Uint8Array;
  /** on the leader, of a batch that continues after an error */
  readonly failed: readonly FailedStatement[];
}

export interface OpenSessionAction {}

/** The transaction of this session and sequence was not committed, and a late commit is refused. */
export interface ResolveTransactionAction {}

/** A setting of the whole cluster from this entry on (docs/decisions/settings-and-upgrades.md). */
export interface Setting {
  /** foreign_keys, recursive_triggers: on or off; engine_version; user.NAME: the role; token.SHA256: user and expiry */
  readonly name: string;
  readonly value: string;
}

/** A step of the daily content check (docs/decisions/divergence.md). It changes nothing. */
export interface LoggedContent {
  /** 0: the check begins, and every node reads its content here; else where it began */
  readonly index: number;
  /** SHA-256 of the content at that entry, in hex; empty at the beginning */
  readonly digest: string;
}

/** The digest that a majority computed for an entry whose leader had diverged. From that entry up to this one, the digests of the leader are ignored (docs/decisions/divergence.md). */
export interface LoggedVerdict {
  readonly index: number;
  /** of the effects; 0: the entry has no effect */
  readonly digest: number;
  /** why it has no effect */
  readonly detail: string;
}

/** What an interactive transaction did, in order. */
export interface TransactionAction {
  readonly steps: readonly LoggedStep[];
  /** the value of 'now' in an optimistic transaction, which is older than the log time; else 0 */
  readonly nowMs: number;
  /** Encoded balsa.v1.BatchResult: response to its commit */
  readonly result: Uint8Array;
}

export interface LoggedStep {
  readonly kind: InnerStepKind;
  /** Encoded balsa.v1.Batch: for RUN; absent: an empty savepoint */
  readonly batch: Uint8Array;
  /** for RUN: number of its first statement in the transaction; part of the random seed */
  readonly statement: number;
  /** for RUN: error code; its changes were undone */
  readonly failed: string;
  /** for RUN: the value of 'now', at least the log time; 0 in an optimistic transaction */
  readonly timeMs: number;
}

/** A statement that failed in a batch that continues after it. */
export interface FailedStatement {
  readonly index: number;
  readonly code: string;
  /** as the client received it */
  readonly message: string;
  /** it ran in a savepoint, which was rolled back; not set if SQLite refused to prepare it */
  readonly savepoint: boolean;
}

/** What SQLite keeps for a connection. Nodes keep none of it: a client that offers connections sends it with each request. */
export interface WireConnectionState {
  /** The values before the request or transaction. A statement that reads one that is not set is refused. */
  readonly lastInsertRowid?: number | bigint | undefined;
  readonly changes?: number | bigint | undefined;
  readonly keys: ConnectionStateKeys;
}

/** Options that travel with a write from the client to the writer process and into the log. Every field is `optional`. */
export interface WriteOptions {
  /** False: foreign keys are off during the write, and checked before it commits. A client can set it only for a transaction. */
  readonly foreignKeys?: boolean | undefined;
}

/** All steps of an optimistic transaction, from its beginning (docs/decisions/transactions.md). The leader executes them and compares their results with what the client has received. If they differ, it answers TRANSACTION_ABORTED. */
export interface Replay {
  /** this field and the next are those of the last response; 0 before it */
  readonly timeMs: number;
  readonly seed: Uint8Array;
  readonly steps: readonly ReplayStep[];
  readonly end: ReplayEnd;
}

export interface ReplayStep {
  readonly kind: InnerStepKind;
  /** Encoded balsa.v1.Batch: of RUN */
  readonly batch: Uint8Array;
  /** from the response that had its result; empty: it has none yet */
  readonly checksum: Uint8Array;
  /** last_insert_rowid() after each statement, if the client has used one of them */
  readonly rowids: readonly (number | bigint)[];
}

export interface ReplayResult {
  readonly timeMs: number;
  readonly seed: Uint8Array;
  /** of the steps without a checksum, or the first of them */
  readonly answers: readonly ReplayAnswer[];
  /** for each step: last_insert_rowid() after each of its statements */
  readonly rowids: readonly Rowids[];
}

export interface ReplayAnswer {
  /** Encoded balsa.v1.BatchResult */
  readonly result: Uint8Array;
  readonly checksum: Uint8Array;
  /** Encoded balsa.v1.Failure: the step failed, and left nothing */
  readonly failure: Uint8Array;
}

export interface Rowids {
  readonly rowids: readonly (number | bigint)[];
}

export interface ExecuteRequest {
  /** Encoded balsa.v1.Batch */
  readonly batch: Uint8Array;
  /** 0: no session, so sending the request again may execute it again. */
  readonly session: number;
  /** from 1 */
  readonly sequence: number;
  /** the node may delete stored results up to this sequence */
  readonly acknowledgedThrough: number;
  /** 0: the node's default */
  readonly timeoutMs: number;
  readonly noForward: boolean;
  /** Instead of a batch: asks whether the transaction whose commit has this sequence was applied. If it was not, it never will be. */
  readonly resolveTransaction?: boolean | undefined;
  readonly writeOptions?: WriteOptions | undefined;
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
}

export interface OpenSessionResponse {
  readonly session: number;
  readonly index: number;
}

export interface QueryRequest {
  /** Encoded balsa.v1.Statement */
  readonly statement: Uint8Array;
  readonly consistency: WireConsistency;
  /** session: log index that the node must have applied */
  readonly atLeast: number;
  /** stale: 0 for no bound */
  readonly maxStalenessMs: number;
  /** 0: the node's default */
  readonly timeoutMs: number;
  /** on Connect: chunks that may be sent before a Fetch; 0: no limit */
  readonly window: number;
}

export interface QueryResponse {
  /** Encoded balsa.v1.RowChunk */
  readonly chunk: Uint8Array;
  readonly done: boolean;
  /** id of the node that served it */
  readonly node: number;
  /** the last log entry that the rows reflect */
  readonly index: number;
  /** greatest possible age of the data */
  readonly lagMs: number;
}

export interface Request {
  /** chosen by the client, unique while in use */
  readonly id: number;
  /** HOST:PORT of the client for which a node sends this request. Ignored from users. */
  readonly clientAddress?: string | undefined;
  readonly body:
    | ({ readonly kind: "execute" } & ExecuteRequest)
    | ({ readonly kind: "query" } & QueryRequest)
    | ({ readonly kind: "openSession" } & OpenSessionRequest)
    | ({ readonly kind: "fetch" } & FetchRequest)
    | ({ readonly kind: "cancel" } & CancelRequest)
    | ({ readonly kind: "begin" } & BeginRequest)
    | ({ readonly kind: "step" } & StepRequest);
}

export interface FetchRequest {
  readonly chunks: number;
}

export interface CancelRequest {}

/** Opens an interactive transaction, identified by the id of this request. It ends with the stream at the latest. Unless it is read_only, it must begin on the leader: a follower answers NOT_LEADER. See "balsa-node" above. */
export interface BeginRequest {
  /** this field and the next two number its commit; 0: no session */
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** time limit for opening it; 0: the node's default */
  readonly timeoutMs: number;
  /** time limit between two requests; 0: the node's maximum */
  readonly idleMs: number;
  /** time limit of the transaction; 0: the node's maximum */
  readonly totalMs: number;
  /** Reads one snapshot, on any node. The next three fields apply only to such a transaction. */
  readonly readOnly: boolean;
  readonly consistency: WireConsistency;
  readonly atLeast: number;
  readonly maxStalenessMs: number;
  readonly writeOptions?: WriteOptions | undefined;
  /** Encoded balsa.v1.Batch: the first step, which saves a round trip */
  readonly batch: Uint8Array;
}

export interface BeginResponse {
  readonly node: number;
  /** read only: the last log entry that its snapshot reflects */
  readonly index: number;
  readonly lagMs: number;
  /** Encoded balsa.v1.BatchResult: of the first step; absent: it was not executed, or failed. Send it as a step of its own */
  readonly result: Uint8Array;
}

/** A step of an open transaction. The response is an ExecuteResponse. */
export interface StepRequest {
  /** id of its BeginRequest */
  readonly transaction: number;
  readonly step: StepKind;
  /** Encoded balsa.v1.Batch: of RUN */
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
    | ({ readonly kind: "begin" } & BeginResponse);
}

export interface ClientFrame {
  readonly requests: readonly Request[];
}

export interface ServerFrame {
  readonly responses: readonly Response[];
}

/** Also in the trailing metadata "balsa-failure-bin" of a failed unary call. The gRPC status ABORTED can mean "rolled back" or "may have happened": check `outcome` before you retry a write that has no session. */
export interface WireFailure {
  /** a code from docs/API.md#errors, or SQLite's, such as SQLITE_BUSY */
  readonly code: string;
  readonly message: string;
  readonly outcome: WireOutcome;
  readonly statementIndex: number;
  readonly facts: { readonly [key: string]: string };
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
    | { readonly kind: "refused"; readonly refused: Refused };
}

/** First on every connection, both ways. */
export interface Hello {
  /** of this protocol */
  readonly version: number;
  readonly id: number;
  /** empty: blank */
  readonly clusterId: string;
  readonly phase: Phase;
  /** ids of the first members as configured, itself included, ascending */
  readonly members: readonly number[];
  /** random id of the data directory */
  readonly incarnation: string;
  /** where clients reach it */
  readonly address: string;
  /** id of the node that the sender means to reach */
  readonly to: number;
  /** architecture and C library; must be equal on all nodes */
  readonly host: string;
  /** the SQLite in use */
  readonly engine: string;
  /** SHA-256 of the file that its database was imported from; empty: none */
  readonly seed: string;
  /** the higher one of two directories with one id is the current one; 0: a first member */
  readonly votesFrom: number;
  /** its memory limit for a request; a leader applies the least of all members */
  readonly memoryBytes?: number | undefined;
  /** of SQLite: name, SHA-256, first function or -, deterministic or undeclared */
  readonly extensions: readonly string[];
  /** of this node; it leads only if the cluster has the same */
  readonly engineVersion: string;
  /** random id of the process */
  readonly run?: string | undefined;
  readonly known?: KnownLogs | undefined;
}

/** How far the logs of the sender and the other members have come (docs/decisions/membership.md). */
export interface KnownLogs {
  readonly logs: readonly KnownLog[];
}

export interface KnownLog {
  readonly id: number;
  readonly incarnation: string;
  /** this directory's log has made at least so many writes durable */
  readonly writes: number;
}

/** Instead of a hello: another process with the receiver's id is already connected. */
export interface Taken {
  readonly address: string;
  /** of the other process; if it is the receiver's own, one of the directories is a copy */
  readonly incarnation: string;
}

/** Instead of a hello: the connection is not accepted, for instance without TLS. */
export interface Refused {
  readonly reason: string;
  /** as in FormResult */
  readonly removedAt?: number | undefined;
}

/** The sender stops in order; it has not crashed. */
export interface Goodbye {}

/** Sent by either end and answered on the same connection: detects a dead host or network. */
export interface Ping {
  readonly answer: boolean;
}

/** Formation of a cluster (docs/decisions/membership.md). */
export interface Form {
  readonly clusterId: string;
  /** forming or formed */
  readonly phase: Phase;
  readonly members: readonly number[];
  /** present if a formed cluster has made the receiver a member */
  readonly admission?: Admission | undefined;
}

export interface Admission {
  /** of the directory that the cluster admits (docs/decisions/membership.md) */
  readonly incarnation: string;
  /** the entry that the node must have committed before it votes */
  readonly votesFrom: number;
}

export interface FormResult {
  readonly clusterId: string;
  readonly phase: Phase;
  /** the entry that removed the receiver from the cluster; 0: unknown */
  readonly removedAt: number;
  /** as in the hello */
  readonly votesFrom: number;
  /** in the answer of a formed node to a Form */
  readonly current?: CurrentMembers | undefined;
}

/** The sender's configuration. It shows a lagging node that a removed id is a member again. */
export interface CurrentMembers {
  readonly index: number;
  readonly ids: readonly number[];
}

/** The effects that the sender computed for a log entry, and whether it requests the receiver's (docs/decisions/divergence.md). */
export interface Finding {
  readonly index: number;
  /** of the entry */
  readonly term: number;
  readonly kind: FindingKind;
  /** for differs; 0: there is none */
  readonly digest: number;
  /** for differs: why there is none; for content: the digest */
  readonly detail: string;
  /** requests the receiver's */
  readonly asks: boolean;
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
  /** data that the sender's database may hold; absent: no limit is known */
  readonly capacityBytes?: number | undefined;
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
  /** of this protocol */
  readonly version: number;
  readonly clusterId: string;
  /** id of the receiver */
  readonly from: number;
  /** id of the source */
  readonly to: number;
  /** the last log entry that the snapshot must hold */
  readonly atLeast: number;
  /** id of a snapshot that was fetched in part, to continue; empty: none */
  readonly begun: string;
}

export interface WireSnapshotManifest {
  /** SHA-256 of the other fields, hex */
  readonly id: string;
  /** the last log entry that the file holds */
  readonly index: number;
  readonly term: number;
  /** JSON, as in the database file; empty: none */
  readonly configuration: string;
  readonly bytes: number;
  /** CRC-32 of each chunk of 1 MiB; the last one may be shorter */
  readonly chunks: readonly number[];
  /** SHA-256 of the file, hex */
  readonly digest: string;
}

export interface SnapshotRefusal {
  readonly reason: string;
}

export interface KeepAlive {}

export interface Chunk {
  /** its number in the file, from 0 */
  readonly chunk: number;
}

export interface GetPages {
  readonly chunk: number;
  /** numbers of pages of 4 KiB within the chunk, ascending */
  readonly pages: readonly number[];
}

export interface ChunkData {
  readonly chunk: number;
  /** eight bytes for each page, or the requested pages, in order */
  readonly data: Uint8Array;
}
