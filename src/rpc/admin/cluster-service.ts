/** The balsa.v1.Cluster gRPC service, which handles operator requests to a single node. */

import type { UntypedServiceImplementation } from "@grpc/grpc-js";
import { databaseUser } from "../../model/database-tokens.ts";
import { checkDatabaseName, MAIN } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { ANONYMOUS, listUsers, NO_USERS } from "../../model/users.ts";
import type { Monitor } from "../../ports/monitor.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type { ImageRecipient } from "../../ports/snapshot.ts";
import { packageVersion } from "../../std/package-files.ts";
import type { Method } from "../../wire/codec.ts";
import { ActivityResponseCodec, VacuumResponseCodec } from "../../wire/generated/codecs.ts";
import type {
  ArchiveProgress,
  ArchiveRangesRequest,
  ArchiveRangesResponse,
  ChangeMembersRequest,
  Problem,
  SearchArchiveRequest,
  SearchArchiveResponse,
} from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { lagOnWire } from "../../wire/sql-codec.ts";
import type { Access } from "../access/access.ts";
import { redactStatus, withoutDetails } from "../access/redaction.ts";
import { readTokens } from "../access/token-cache.ts";
import { formatAddress, parseAddress } from "../addresses.ts";
import type { UnaryCall, UnaryCallback } from "../grpc-calls.ts";
import { asFailure, refuse, remainingMs } from "../grpc-calls.ts";
import type { SnapshotTransfer } from "../snapshot/snapshot-transfer.ts";
import { cancelActivity, listActivity } from "./activity-calls.ts";
import { type ExportCall, serveExport } from "./export-stream.ts";
import { type IncomingUpload, serveUpload, type UploadParts } from "./upload-stream.ts";

/** Timeout for calls that do not specify one. */
const DEFAULT_TIMEOUT_MS = 10_000;
/** No cluster has this many members, so a longer list of steps must be a mistake. */
const STEPS_MAX = 64;
const NO_ARCHIVE = "the node has no archive: start all nodes of the cluster with --archive URL";

/** The part of a node's archiver that is exposed to clients. */
export interface ServedArchiver {
  readonly state: ArchiveProgress;
  /**
   * Uploads the log immediately. Resolves when the archive can restore the database up to `index`.
   */
  archived(index: number, timeoutMs: number, database?: string): Promise<void>;
  /** Lists the archive, and returns the periods that can be restored. */
  ranges(request: ArchiveRangesRequest): Promise<ArchiveRangesResponse>;
  search(request: SearchArchiveRequest): Promise<SearchArchiveResponse>;
  /** Begins to archive an image. Returns null if this node has stopped archiving. */
  receiveImage(name: string): ImageRecipient | null;
}

export interface ClusterServiceParts extends UploadParts {
  readonly monitor: Pick<Monitor, "statements" | "usage">;
  readonly access: Pick<Access, "callerOf" | "denialSince" | "audit">;
  readonly snapshots: Pick<SnapshotTransfer, "files" | "copying">;
  /** Null if the node has no archive. */
  readonly archiver: ServedArchiver | null;
}

export function clusterService(parts: ClusterServiceParts): UntypedServiceImplementation {
  const { node, monitor, access, snapshots, archiver } = parts;
  const version = packageVersion("balsa");
  return {
    status: unary(CLUSTER_METHODS.status, (request, call, { done }) => {
      const status = node.status();
      const own = { lagMs: lagOnWire(status.lagMs), version, pid: process.pid };
      const problems = node.problems();
      const shown = { ...status, ...own, problems, ...archiveFacts(archiver, problems) };
      const { user, role, database } = access.callerOf(call);
      const caller = { user: user === ANONYMOUS ? undefined : user, role, database };
      if (database !== undefined) return done(redactStatus({ ...shown, caller }));
      done({
        ...shown,
        caller,
        copying: snapshots.copying ?? undefined,
        usage: request.usage === true ? monitor.usage(request.databases) : undefined,
      });
    }),
    statements: unary(CLUSTER_METHODS.statements, ({ database }, _call, { done }) => {
      if (monitor.statements === null)
        throw new BalsaError("REFUSED", "the node was started with --statement-statistics off");
      done(monitor.statements.list(database && checkDatabaseName(database)));
    }),
    resetStatements: unary(CLUSTER_METHODS.resetStatements, (_request, _call, { done }) => {
      monitor.statements?.reset();
      done({});
    }),
    users: unary(CLUSTER_METHODS.users, ({ database }, _call, { done, failed }) => {
      if (database === undefined) return done(listUsers(node.users() ?? NO_USERS));
      const user = databaseUser(checkDatabaseName(database));
      readTokens(node, [database], "linearizable").then((tokens) => {
        done({ users: [], tokens: tokens.map((token) => ({ ...token, user })) });
      }, failed);
    }),
    ...checkCalls(node),
    export: (call: ExportCall) => serveExport(call, node, snapshots.files),
    upload: (call: IncomingUpload) => serveUpload(call, parts),
    changeMembers: unary(CLUSTER_METHODS.changeMembers, (request, call, { done, failed }) => {
      const change = withTimeout(checkChange(request), call);
      node.changeMembers(change, {
        done: (configurationIndex) => done({ configurationIndex }),
        denial: () => access.denialSince(call),
        failed,
      });
    }),
    vouch: unary(CLUSTER_METHODS.vouch, ({ ids }, _call, { done }) => {
      if (ids.length > STEPS_MAX) throw invalid(`cannot vouch for more than ${STEPS_MAX} nodes`);
      for (const id of ids) checkId(id);
      node.vouch(ids);
      done({});
    }),
    upgradeEngine: unary(CLUSTER_METHODS.upgradeEngine, (request, call, { done, failed }) => {
      const { user, token } = access.callerOf(call);
      const upgrade = { ...withTimeout(request, call), user, token };
      node.upgrade(upgrade, { done: (version, before) => done({ version, before }), failed });
    }),
    setSetting: unary(CLUSTER_METHODS.setSetting, (request, call, { done, failed }) => {
      const { user, token } = access.callerOf(call);
      node.set({ ...withTimeout(request, call), user, token }, { done: () => done({}), failed });
    }),
    activity: (call: UnaryCall, callback: UnaryCallback) => {
      callback(null, ActivityResponseCodec.encode(listActivity(node, access.callerOf(call))));
    },
    cancelActivity: unary(CLUSTER_METHODS.cancelActivity, ({ id }, call, { done }) => {
      done(cancelActivity(node, id, access.callerOf(call), access.audit));
    }),
    ...archiveCalls(parts),
    vacuum: (_call: UnaryCall, callback: UnaryCallback) => {
      node.vacuum({
        done: (before, after, skipped) =>
          callback(null, VacuumResponseCodec.encode({ before, after, skipped })),
        failed: (why) => refuse(callback, why),
      });
    },
    transferLeadership: unary(CLUSTER_METHODS.transferLeadership, (request, call, sink) => {
      const done = (leader: number) => sink.done({ leader });
      node.transferLeadership(withTimeout(request, call), { done, failed: sink.failed });
    }),
  };
}

/** The calls about the continuous backup. */
function archiveCalls({ archiver, access }: ClusterServiceParts): UntypedServiceImplementation {
  const served = () => {
    if (archiver === null) throw new BalsaError("REFUSED", NO_ARCHIVE);
    return archiver;
  };
  return {
    archive: unary(CLUSTER_METHODS.archive, (request, call, { done, failed }) => {
      const { index, timeoutMs, database = MAIN } = withTimeout(request, call);
      const tenant = access.callerOf(call).database;
      // Every error describes the archive's problems.
      const isHidden = tenant !== undefined;
      served()
        .archived(index, timeoutMs, tenant ?? checkDatabaseName(database))
        .then(
          () => done({}),
          (why) => failed(isHidden ? withoutDetails(asFailure(why)) : why),
        );
    }),
    archiveRanges: unary(CLUSTER_METHODS.archiveRanges, (request, _call, { done, failed }) => {
      served().ranges(request).then(done, failed);
    }),
    searchArchive: unary(CLUSTER_METHODS.searchArchive, (request, _call, { done, failed }) => {
      served().search(request).then(done, failed);
    }),
  };
}

/** The calls of `balsa verify`. */
function checkCalls(node: NodeService): UntypedServiceImplementation {
  const { beginCheck, checkResult } = CLUSTER_METHODS;
  return {
    beginCheck: unary(beginCheck, (request, _call, sink) => node.beginCheck(request, sink)),
    checkResult: unary(checkResult, (at, _call, { done }) => done(node.checkResult(at))),
  };
}

/**
 * Returns a gRPC handler that decodes the request, encodes the response, and reports exceptions to
 * the client.
 */
function unary<R, T>(
  method: Method<R, T>,
  handle: (
    request: R,
    call: UnaryCall,
    sink: { done(response: T): void; failed(why: unknown): void },
  ) => void,
) {
  return (call: UnaryCall, callback: UnaryCallback): void => {
    const done = (response: T) => callback(null, method.response.encode(response));
    const failed = (why: unknown) => refuse(callback, why);
    try {
      handle(method.request.decode(call.request), call, { done, failed });
    } catch (error) {
      failed(error);
    }
  };
}

function archiveFacts(archiver: ServedArchiver | null, problems: readonly Problem[]) {
  if (archiver === null) return {};
  const { archivedIndex, lagMs } = archiver.state;
  const own = problems.filter(({ code }) => code.startsWith("ARCHIVE_"));
  const archiveProblem = own.map(({ message }) => message).join("; ") || undefined;
  return { archiveProblem, archive: { archivedIndex, lagMs: Math.ceil(lagMs) } };
}

/** @throws BalsaError DEADLINE_EXCEEDED */
function withTimeout<R extends { readonly timeoutMs: number }>(request: R, call: UnaryCall): R {
  const left = remainingMs(request.timeoutMs || DEFAULT_TIMEOUT_MS, call.getDeadline());
  if (left === null) throw new BalsaError("DEADLINE_EXCEEDED", "the deadline has passed");
  return { ...request, timeoutMs: left };
}

/** @throws BalsaError INVALID_ARGUMENT */
function checkChange(request: ChangeMembersRequest): ChangeMembersRequest {
  if (request.steps.length > STEPS_MAX)
    throw invalid(`a change cannot have more than ${STEPS_MAX} steps`);
  const steps = request.steps.map((step) => {
    const { kind, id, address } = step;
    checkId(id);
    return { ...step, address: kind === "add" ? formatAddress(parseAddress(address)) : "" };
  });
  return { ...request, steps };
}

/** @throws BalsaError INVALID_ARGUMENT */
function checkId(id: number): void {
  if (id < 1 || id > 2 ** 32) throw invalid(`${id} is not a valid node id`);
}

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message);
}
