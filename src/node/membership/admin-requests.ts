/**
 * Validates and executes operator requests: membership changes, leadership transfers, upgrades and
 * setting changes.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { ENGINE_VERSION } from "../../model/settings.ts";
import { addsToken, revokesAccess, type Users } from "../../model/users.ts";
import type { Environment } from "../../ports/environment.ts";
import type {
  ChangeSink,
  ExecuteSink,
  SetCall,
  TransferSink,
  UpgradeCall,
  UpgradeSink,
} from "../../ports/node-service.ts";
import { NO_NODE, type NodeId } from "../../raft/entry.ts";
import { isVoter, memberIds } from "../../raft/quorum.ts";
import type {
  ChangeMembersRequest,
  TransferLeadershipRequest,
} from "../../wire/generated/messages.ts";
import type { Handover } from "../consensus/handover.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import { notHandedOver } from "../unavailable-errors.ts";
import type { Writes } from "../write/writes.ts";
import type { EngineVersions } from "./engine-versions.ts";
import type { Membership } from "./membership.ts";
import type { PeerDirectory } from "./peer-directory.ts";

export interface AdminRequestsParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly raft: Pick<RaftLoop, "status">;
  readonly peers: Pick<PeerDirectory, "canApply">;
  readonly membership: Membership;
  readonly handover: Handover;
  readonly versions: EngineVersions;
  readonly writes: Pick<Writes, "set">;
  users(): Users;
  /**
   * Returns the error for operator requests if this node is not serving or is not the leader, and
   * null otherwise.
   */
  refusal(): Failure | null;
}

const NOT_BY_SETTING = failure("REFUSED", "only balsa upgrade can set the engine version");
/**
 * A node that has just connected counts as reachable only after it has answered a heartbeat, so a
 * transfer waits this long.
 */
const REACHABLE_MS_MAX = 1_000;
const RETRY_MS = 50;

export class AdminRequests {
  readonly #parts: AdminRequestsParts;

  constructor(parts: AdminRequestsParts) {
    this.#parts = parts;
  }

  changeMembers(call: ChangeMembersRequest, sink: ChangeSink): void {
    const { handover, refusal } = this.#parts;
    // A removal revokes the node's access, so transactions that pass through it must finish first.
    if (refusal() === null && call.steps.some(({ kind }) => kind === "remove"))
      handover.finishTransactions(() => this.#change(call, sink));
    else this.#change(call, sink);
  }

  #change(call: ChangeMembersRequest, sink: ChangeSink): void {
    const { environment, membership, refusal } = this.#parts;
    const error = refusal();
    if (error === null) membership.change(call, sink);
    else environment.defer(() => sink.failed(error));
  }

  transferLeadership(request: TransferLeadershipRequest, sink: TransferSink): void {
    this.#transfer(request, sink, 0);
  }

  #transfer(request: TransferLeadershipRequest, sink: TransferSink, waitedMs: number): void {
    const { to, timeoutMs } = request;
    const { id, environment, handover, raft, refusal } = this.#parts;
    const error = refusal() ?? this.#transferProblem(to);
    if (error !== null) return environment.defer(() => sink.failed(error));
    if (to === id) return environment.defer(() => sink.done(to));
    handover.to(to, timeoutMs - waitedMs, (end) => {
      const nextMs = waitedMs + RETRY_MS;
      if (end === "done") sink.done(raft.status().leader);
      else if (end === "none" && nextMs < Math.min(REACHABLE_MS_MAX, timeoutMs / 2))
        environment.after(RETRY_MS, () => this.#transfer(request, sink, nextMs));
      else sink.failed(notHandedOver(to, end));
    });
  }

  upgrade(call: UpgradeCall, sink: UpgradeSink): void {
    const { environment, versions, refusal } = this.#parts;
    const error = refusal();
    if (error === null) versions.upgrade(call, sink);
    else environment.defer(() => sink.failed(error));
  }

  set(call: SetCall, sink: ExecuteSink): void {
    const { environment, writes, users, refusal } = this.#parts;
    const error = refusal() ?? (call.name === ENGINE_VERSION ? NOT_BY_SETTING : null);
    const isRevocation = revokesAccess(users(), call.name, call.value);
    const isDated = addsToken(call.name, call.value);
    if (error === null) writes.set({ ...call, isRevocation, isDated }, sink);
    else environment.defer(() => sink.failed(error));
  }

  /**
   * Whether every member, including the learners, is known to support this `Command.version`. See
   * "Required fields" in CONTRIBUTING.md.
   */
  allApply(version: number): boolean {
    const { id, raft, peers } = this.#parts;
    const members = memberIds(raft.status().configuration);
    return members.every((member) => member === id || peers.canApply(member, version));
  }

  #transferProblem(to: NodeId): Failure | null {
    const { raft, handover, versions } = this.#parts;
    if (handover.isInProgress)
      return failure("REFUSED", "a leadership transfer is already in progress");
    if (to === NO_NODE) return null;
    if (!isVoter(raft.status().configuration, to)) {
      return failure("REFUSED", `node ${to} is not a voter, so it cannot lead`);
    }
    if (versions.runsClusterVersion(to)) return null;
    const why =
      "its engine version differs from the cluster's (see balsa status and balsa upgrade)";
    return failure("REFUSED", `node ${to} cannot lead: ${why}`);
  }
}
