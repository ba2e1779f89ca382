// Code generated from proto/ by `make generate`. DO NOT EDIT.

import * as codecs from "./codecs.ts";

export const CLUSTER_METHODS = {
  status: {
    path: "/balsa.v1.Cluster/Status",
    requestStream: false,
    responseStream: false,
    request: codecs.StatusRequestCodec,
    response: codecs.StatusResponseCodec,
  },
  /** Adds, promotes or removes members. The leader responds when the change has taken effect. */
  changeMembers: {
    path: "/balsa.v1.Cluster/ChangeMembers",
    requestStream: false,
    responseStream: false,
    request: codecs.ChangeMembersRequestCodec,
    response: codecs.ChangeMembersResponseCodec,
  },
  /** Makes this node trust other nodes as members until it has a leader. A node certificate cannot make this call. */
  vouch: {
    path: "/balsa.v1.Cluster/Vouch",
    requestStream: false,
    responseStream: false,
    request: codecs.VouchRequestCodec,
    response: codecs.VouchResponseCodec,
  },
  /** Transfers leadership to another voter. The old leader responds when the new one is known. */
  transferLeadership: {
    path: "/balsa.v1.Cluster/TransferLeadership",
    requestStream: false,
    responseStream: false,
    request: codecs.TransferLeadershipRequestCodec,
    response: codecs.TransferLeadershipResponseCodec,
  },
  /** Sets the cluster's engine version. The leader responds when the change has taken effect. */
  upgradeEngine: {
    path: "/balsa.v1.Cluster/UpgradeEngine",
    requestStream: false,
    responseStream: false,
    request: codecs.UpgradeEngineRequestCodec,
    response: codecs.UpgradeEngineResponseCodec,
  },
  /** Changes a setting, a user or a token on all nodes. The leader responds when the change has taken effect. */
  setSetting: {
    path: "/balsa.v1.Cluster/SetSetting",
    requestStream: false,
    responseStream: false,
    request: codecs.SetSettingRequestCodec,
    response: codecs.SetSettingResponseCodec,
  },
  /** Releases the free space in this node's database and responds when it has finished. The leader rejects this call. */
  vacuum: {
    path: "/balsa.v1.Cluster/Vacuum",
    requestStream: false,
    responseStream: false,
    request: codecs.VacuumRequestCodec,
    response: codecs.VacuumResponseCodec,
  },
  /** Streams the node's database file as of a single log index. The first message describes the file, and the rest carry its data. */
  export: {
    path: "/balsa.v1.Cluster/Export",
    requestStream: false,
    responseStream: true,
    request: codecs.ExportRequestCodec,
    response: codecs.ExportResponseCodec,
  },
  /** Stores a file on a majority of the nodes and in the archive. It takes effect when a CatalogChange publishes it. An interrupted call leaves nothing to continue. */
  upload: {
    path: "/balsa.v1.Cluster/Upload",
    requestStream: true,
    responseStream: true,
    request: codecs.UploadRequestCodec,
    response: codecs.UploadResponseCodec,
  },
  /** Makes the leader begin one round of a content check, in which all nodes compare a few databases and repair any that differ. */
  beginCheck: {
    path: "/balsa.v1.Cluster/BeginCheck",
    requestStream: false,
    responseStream: false,
    request: codecs.BeginCheckRequestCodec,
    response: codecs.BeginCheckResponseCodec,
  },
  /** Returns this node's progress or result in such a round. */
  checkResult: {
    path: "/balsa.v1.Cluster/CheckResult",
    requestStream: false,
    responseStream: false,
    request: codecs.CheckResultRequestCodec,
    response: codecs.CheckResultResponseCodec,
  },
  /** Returns the totals of each statement that this node has executed recently. */
  statements: {
    path: "/balsa.v1.Cluster/Statements",
    requestStream: false,
    responseStream: false,
    request: codecs.StatementsRequestCodec,
    response: codecs.StatementsResponseCodec,
  },
  /** Sets those totals to zero. */
  resetStatements: {
    path: "/balsa.v1.Cluster/ResetStatements",
    requestStream: false,
    responseStream: false,
    request: codecs.ResetStatementsRequestCodec,
    response: codecs.ResetStatementsResponseCodec,
  },
  /** Lists the statements and transactions that this node is processing. */
  activity: {
    path: "/balsa.v1.Cluster/Activity",
    requestStream: false,
    responseStream: false,
    request: codecs.ActivityRequestCodec,
    response: codecs.ActivityResponseCodec,
  },
  /** Cancels an active statement or transaction so that it has no effect. Its client receives CANCELLED. */
  cancelActivity: {
    path: "/balsa.v1.Cluster/CancelActivity",
    requestStream: false,
    responseStream: false,
    request: codecs.CancelActivityRequestCodec,
    response: codecs.CancelActivityResponseCodec,
  },
  /** Lists the users and tokens known to this node. */
  users: {
    path: "/balsa.v1.Cluster/Users",
    requestStream: false,
    responseStream: false,
    request: codecs.UsersRequestCodec,
    response: codecs.UsersResponseCodec,
  },
  /** Uploads the log to the continuous backup immediately, and responds when the backup contains all entries up to `index`. */
  archive: {
    path: "/balsa.v1.Cluster/Archive",
    requestStream: false,
    responseStream: false,
    request: codecs.ArchiveRequestCodec,
    response: codecs.ArchiveResponseCodec,
  },
  /** Lists the continuous backup, and returns the periods that can be restored. */
  archiveRanges: {
    path: "/balsa.v1.Cluster/ArchiveRanges",
    requestStream: false,
    responseStream: false,
    request: codecs.ArchiveRangesRequestCodec,
    response: codecs.ArchiveRangesResponseCodec,
  },
  /** Finds writes in the continuous backup, newest first. */
  searchArchive: {
    path: "/balsa.v1.Cluster/SearchArchive",
    requestStream: false,
    responseStream: false,
    request: codecs.SearchArchiveRequestCodec,
    response: codecs.SearchArchiveResponseCodec,
  },
} as const;

export const SQL_METHODS = {
  /** Carries many requests and responses on one stream, in any order and matched by id. The initial metadata contains the node's cluster id in "balsa-cluster-id". */
  connect: {
    path: "/balsa.v1.Sql/Connect",
    requestStream: true,
    responseStream: true,
    request: codecs.ClientFrameCodec,
    response: codecs.ServerFrameCodec,
  },
  /** Executes statements atomically. A follower forwards the request to the leader unless no_forward is set. */
  execute: {
    path: "/balsa.v1.Sql/Execute",
    requestStream: false,
    responseStream: false,
    request: codecs.ExecuteRequestCodec,
    response: codecs.ExecuteResponseCodec,
  },
  /** Runs a read and streams its rows in chunks. Rows are never split, so the client must raise its receive limit to read a row larger than 4 MiB. */
  query: {
    path: "/balsa.v1.Sql/Query",
    requestStream: false,
    responseStream: true,
    request: codecs.QueryRequestCodec,
    response: codecs.QueryResponseCodec,
  },
  /** Opens a session. Within a session, a write takes effect only once, no matter how many times it is sent. */
  openSession: {
    path: "/balsa.v1.Sql/OpenSession",
    requestStream: false,
    responseStream: false,
    request: codecs.OpenSessionRequestCodec,
    response: codecs.OpenSessionResponseCodec,
  },
} as const;
