/** The "balsa" entry point: the client and its types. */

export type { Change, ChangeBatch, FeedStatus, RowChange, TableEvent } from "../model/changes.ts";
export type {
  DatabaseLimits,
  DatabaseLimitsChange,
  DatabaseStatus,
} from "../model/database-limits.ts";
export type { DatabaseRole, DatabaseToken } from "../model/database-tokens.ts";
export {
  type BalsaCode,
  BalsaError,
  type Facts,
  findDatabaseError,
  type Outcome,
  SqlError,
} from "../model/errors.ts";
export type { ProcedureTransaction } from "../model/procedure.ts";
export type { ColumnDefinition, ExecResult, RunResult, StatementResult } from "../model/result.ts";
export type { Consistency, OnError, StatementInput } from "../model/statement.ts";
export type { StatementOrder } from "../model/statement-columns.ts";
export type { SyncQuery, SyncStatement } from "../model/sync-statement.ts";
export type { TemplateValue } from "../model/template.ts";
export type { Role } from "../model/users.ts";
export {
  type Args,
  type BindValue,
  type IntegerMode,
  Real,
  type Row,
  type Value,
} from "../model/value.ts";
export type { TlsOptions } from "../tls/credentials.ts";
export type {
  Activity,
  MemberStatus,
  Problem,
  StatementTotals,
  UserToken,
} from "../wire/generated/messages.ts";
export type { OrmWatchOptions, OrmWatchResult } from "./adapter/orm-watch.ts";
export type { DatabaseOrUrl } from "./adapter/to-database.ts";
export {
  type RowLockOptions,
  type TransactionOf,
  withRowLocks,
} from "./adapter/with-row-locks.ts";
export {
  type ClusterActivity,
  ClusterAdmin,
  type MemberChange,
  type UserStatus,
} from "./admin/cluster-admin.ts";
export type {
  ClusterStatement,
  ClusterStatements,
  StatementsOptions,
} from "./admin/statement-statistics.ts";
export type { ClusterStatus, EndpointStatus, NodeStatus } from "./admin/status.ts";
export { type BlobInfo, type BlobRef, BlobStore } from "./blob/blob.ts";
export type {
  BlobListOptions,
  BlobReadOptions,
  BlobStreamOptions,
  BlobWriteOptions,
} from "./blob/blob-options.ts";
export type { BlobSource } from "./blob/blob-source.ts";
export { StagedBlob, type WrittenBlob } from "./blob/blob-upload.ts";
export type { Served } from "./call/served.ts";
export type {
  ChangesOptions,
  DatabaseChangeBatch,
  DatabasesChangesOptions,
} from "./database/all-feeds.ts";
export { ChangeFeed, type FollowOptions } from "./database/change-feed.ts";
export { type BatchStatementResult, connect, Database } from "./database/database.ts";
export {
  type CreateDatabaseOptions,
  Databases,
  type ListDatabasesOptions,
} from "./database/databases.ts";
export type { CopyProgress } from "./database/file-upload.ts";
export type {
  BatchOptions,
  CallOptions,
  ClientLimits,
  ConnectOptions,
  Locking,
  SecurityOptions,
  TransactionOptions,
} from "./options/options.ts";
export type { ConnectTarget } from "./options/url.ts";
export type { Procedures } from "./statement/procedures.ts";
export { Query, type SqlTag } from "./statement/query.ts";
export { type QueryResult, type RowIterator, Statement } from "./statement/statement.ts";
export type { WatchResult } from "./statement/watch.ts";
export {
  type CallMessage,
  type CallMethod,
  type ChannelMessages,
  type LeaderMessage,
  type RetryMessage,
  subscribe,
} from "./tracking/diagnostics.ts";
export type { AnyTransaction } from "./transaction/any-transaction.ts";
export { Transaction } from "./transaction/transaction.ts";
export { TransactionStatement } from "./transaction/transaction-statement.ts";
