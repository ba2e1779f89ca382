/** balsa.v1.Cluster for gRPC: requests of operators to one node. */

import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import type { UntypedServiceImplementation } from "@grpc/grpc-js";
import { BalsaError, type Failure } from "../../model/errors.ts";
import { NO_USERS, type Users } from "../../model/users.ts";
import type { Monitor } from "../../ports/monitor.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type { SnapshotFiles } from "../../ports/snapshot.ts";
import {
  ActivityResponseCodec,
  ArchiveRequestCodec,
  ArchiveResponseCodec,
  CancelActivityRequestCodec,
  CancelActivityResponseCodec,
  ChangeMembersRequestCodec,
  ChangeMembersResponseCodec,
  SetSettingRequestCodec,
  SetSettingResponseCodec,
  SlowStatementsResponseCodec,
  StatusResponseCodec,
  TransferLeadershipRequestCodec,
  TransferLeadershipResponseCodec,
  UpgradeEngineRequestCodec,
  UpgradeEngineResponseCodec,
  UsersResponseCodec,
  VacuumResponseCodec,
} from "../../wire/generated/codecs.ts";
import type {
  ArchiveProgress,
  ChangeMembersRequest,
  Problem,
} from "../../wire/generated/messages.ts";
import { lagOnWire } from "../../wire/sql-codec.ts";
import type { Access } from "../access/access.ts";
import { formatAddress, parseAddress } from "../addresses.ts";
import type { UnaryCall, UnaryCallback } from "../grpc-calls.ts";
import { refuse, remainingMs } from "../grpc-calls.ts";
import { cancelActivity, listActivity } from "./activity-calls.ts";
import { type DigestCall, serveDigest } from "./digest-stream.ts";
import { type ExportCall, serveExport } from "./export-stream.ts";

/** Where package.json lies, seen from src/rpc and from dist/rpc. */
const PACKAGE_FILE = fileURLToPath(new URL("../../../package.json", import.meta.url));

/** Time limit of a call without one. */
const DEFAULT_TIMEOUT_MS = 10_000;
/** No cluster has so many members; a longer list is a mistake. */
const STEPS_MAX = 64;
const NO_ARCHIVE = "the node has no archive: start all nodes of the cluster with --archive URL";

/** A node's archiver, as clients need it. */
export interface ServedArchiver {
  readonly state: ArchiveProgress;
  /** Uploads the log at once. Resolves when the archive contains all entries up to `index`. */
  archived(index: number, timeoutMs: number): Promise<void>;
}

export interface ClusterServiceParts {
  readonly node: NodeService;
  readonly monitor: Pick<Monitor, "slowStatements">;
  readonly access: Pick<Access, "callerOf" | "audit">;
  /** The node's copies of its database, once it has them. */
  readonly files: () => SnapshotFiles | null;
  /** Null: the node has no archive. */
  readonly archiver: ServedArchiver | null;
}

export function clusterService(parts: ClusterServiceParts): UntypedServiceImplementation {
  const { node, monitor, access, files, archiver } = parts;
  const version = packageVersion();
  return {
    status: (call: UnaryCall, callback: UnaryCallback) => {
      const status = node.status();
      const own = { lagMs: lagOnWire(status.lagMs), version, pid: process.pid };
      const problems = node.problems();
      const shown = { ...status, ...own, problems, ...archiveFacts(archiver, problems) };
      callback(null, StatusResponseCodec.encode({ ...shown, caller: access.callerOf(call) }));
    },
    slowStatements: (_call: UnaryCall, callback: UnaryCallback) => {
      const statements = monitor.slowStatements();
      callback(null, SlowStatementsResponseCodec.encode({ statements }));
    },
    users: (_call: UnaryCall, callback: UnaryCallback) => {
      callback(null, encodeUsers(node.users() ?? NO_USERS));
    },
    digest: (call: DigestCall) => serveDigest(call, node, files()),
    export: (call: ExportCall) => serveExport(call, node, files()),
    changeMembers: (call: UnaryCall, callback: UnaryCallback) => {
      answer(callback, () => {
        const request = checkChange(ChangeMembersRequestCodec.decode(call.request));
        const timeoutMs = timeoutOf(call, request.timeoutMs);
        node.changeMembers(
          { ...request, timeoutMs },
          sinkOf(callback, (configurationIndex: number) =>
            ChangeMembersResponseCodec.encode({ configurationIndex }),
          ),
        );
      });
    },
    upgradeEngine: (call: UnaryCall, callback: UnaryCallback) => {
      answer(callback, () => {
        const request = UpgradeEngineRequestCodec.decode(call.request);
        const timeoutMs = timeoutOf(call, request.timeoutMs);
        const sink = sinkOf(callback, (version: string, before: string) =>
          UpgradeEngineResponseCodec.encode({ version, before }),
        );
        const { user, token } = access.callerOf(call);
        node.upgrade({ ...request, timeoutMs, user, token }, sink);
      });
    },
    setSetting: (call: UnaryCall, callback: UnaryCallback) => {
      answer(callback, () => {
        const request = SetSettingRequestCodec.decode(call.request);
        const timeoutMs = timeoutOf(call, request.timeoutMs);
        const sink = sinkOf(callback, () => SetSettingResponseCodec.encode({}));
        const { user, token } = access.callerOf(call);
        node.set({ ...request, timeoutMs, user, token }, sink);
      });
    },
    ...activityMethods(parts),
    archive: archiveMethod(archiver),
    vacuum: (_call: UnaryCall, callback: UnaryCallback) => {
      const encode = (before: number, after: number) =>
        VacuumResponseCodec.encode({ before, after });
      node.vacuum(sinkOf(callback, encode));
    },
    transferLeadership: (call: UnaryCall, callback: UnaryCallback) => {
      answer(callback, () => {
        const request = TransferLeadershipRequestCodec.decode(call.request);
        node.transferLeadership(
          { ...request, timeoutMs: timeoutOf(call, request.timeoutMs) },
          sinkOf(callback, (leader: number) => TransferLeadershipResponseCodec.encode({ leader })),
        );
      });
    },
  };
}

function archiveFacts(archiver: ServedArchiver | null, problems: readonly Problem[]) {
  if (archiver === null) return { archiveProblem: "" };
  const { archivedIndex, lagMs } = archiver.state;
  const own = problems.filter(({ code }) => code.startsWith("ARCHIVE_"));
  const archiveProblem = own.map(({ message }) => message).join("; ");
  return { archiveProblem, archive: { archivedIndex, lagMs: Math.ceil(lagMs) } };
}

function activityMethods({ node, access }: ClusterServiceParts): UntypedServiceImplementation {
  return {
    activity: (call: UnaryCall, callback: UnaryCallback) => {
      callback(null, ActivityResponseCodec.encode(listActivity(node, access.callerOf(call))));
    },
    cancelActivity: (call: UnaryCall, callback: UnaryCallback) => {
      answer(callback, () => {
        const { id } = CancelActivityRequestCodec.decode(call.request);
        const cancelled = cancelActivity(node, id, access.callerOf(call), access.audit);
        callback(null, CancelActivityResponseCodec.encode(cancelled));
      });
    },
  };
}

function archiveMethod(archiver: ServedArchiver | null) {
  return (call: UnaryCall, callback: UnaryCallback): void => {
    answer(callback, () => {
      if (archiver === null) throw new BalsaError("REFUSED", NO_ARCHIVE);
      const { index, timeoutMs } = ArchiveRequestCodec.decode(call.request);
      archiver.archived(index, timeoutOf(call, timeoutMs)).then(
        () => callback(null, ArchiveResponseCodec.encode({})),
        (error: unknown) => refuse(callback, error),
      );
    });
  };
}

function encodeUsers({ roles, tokens }: Users): Buffer {
  return UsersResponseCodec.encode({
    users: Object.entries(roles).map(([name, role]) => ({ name, role })),
    tokens: Object.entries(tokens).map(([sha256, token]) => ({ sha256, ...token })),
  });
}

function answer(callback: UnaryCallback, run: () => void): void {
  try {
    run();
  } catch (error) {
    refuse(callback, error);
  }
}

function sinkOf<A extends unknown[]>(callback: UnaryCallback, encode: (...answer: A) => Buffer) {
  return {
    done: (...answer: A) => callback(null, encode(...answer)),
    failed: (why: Failure) => refuse(callback, why),
  };
}

/** @throws BalsaError DEADLINE_EXCEEDED */
function timeoutOf(call: UnaryCall, timeoutMs: number): number {
  const left = remainingMs(timeoutMs === 0 ? DEFAULT_TIMEOUT_MS : timeoutMs, call.getDeadline());
  if (left === null) throw new BalsaError("DEADLINE_EXCEEDED", "the deadline has passed");
  return left;
}

/** @throws BalsaError INVALID_ARGUMENT */
function checkChange(request: ChangeMembersRequest): ChangeMembersRequest {
  if (request.steps.length > STEPS_MAX) throw invalid(`a change of more than ${STEPS_MAX} steps`);
  const steps = request.steps.map((step) => {
    const { kind, id, address } = step;
    if (id < 1 || id > 2 ** 32) throw invalid(`${id} is no node's id`);
    return { ...step, address: kind === "add" ? formatAddress(parseAddress(address)) : "" };
  });
  return { ...request, steps };
}

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message);
}

function packageVersion(): string {
  const content: unknown = JSON.parse(readFileSync(PACKAGE_FILE, "utf8"));
  if (typeof content !== "object" || content === null || !("version" in content)) return "";
  return String(content.version);
}
