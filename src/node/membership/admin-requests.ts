/** Checks and carries out requests of operators: change members, hand the leadership over, upgrade, set a setting. */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { ENGINE_VERSION } from "../../model/settings.ts";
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
import { isVoter } from "../../raft/quorum.ts";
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

export interface AdminRequestsParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly raft: Pick<RaftLoop, "status">;
  readonly membership: Membership;
  readonly handover: Handover;
  readonly versions: EngineVersions;
  readonly writes: Pick<Writes, "set">;
  /** @returns why this node takes no such requests: it does not run, or does not lead; null: it does */
  refusal(): Failure | null;
}

const NOT_BY_SETTING = failure("REFUSED", "balsa upgrade sets the engine version");

export class AdminRequests {
  readonly #parts: AdminRequestsParts;

  constructor(parts: AdminRequestsParts) {
    this.#parts = parts;
  }

  changeMembers(call: ChangeMembersRequest, sink: ChangeSink): void {
    const { environment, membership, refusal } = this.#parts;
    const no = refusal();
    if (no === null) membership.change(call, sink);
    else environment.defer(() => sink.failed(no));
  }

  transferLeadership({ to, timeoutMs }: TransferLeadershipRequest, sink: TransferSink): void {
    const { id, environment, handover, raft, refusal } = this.#parts;
    const no = refusal() ?? this.#transferProblem(to);
    if (no !== null) return environment.defer(() => sink.failed(no));
    if (to === id) return environment.defer(() => sink.done(to));
    handover.to(to, timeoutMs, (end) => {
      if (end === "done") sink.done(raft.status().leader);
      else sink.failed(notHandedOver(to, end));
    });
  }

  upgrade(call: UpgradeCall, sink: UpgradeSink): void {
    const { environment, versions, refusal } = this.#parts;
    const no = refusal();
    if (no === null) versions.upgrade(call, sink);
    else environment.defer(() => sink.failed(no));
  }

  set(call: SetCall, sink: ExecuteSink): void {
    const { environment, writes, refusal } = this.#parts;
    const no = refusal() ?? (call.name === ENGINE_VERSION ? NOT_BY_SETTING : null);
    if (no === null) writes.set(call, sink);
    else environment.defer(() => sink.failed(no));
  }

  #transferProblem(to: NodeId): Failure | null {
    const { raft, handover, versions } = this.#parts;
    if (handover.isUnderWay) return failure("REFUSED", "a handover is under way already");
    if (to === NO_NODE) return null;
    if (!isVoter(raft.status().configuration, to)) {
      return failure("REFUSED", `node ${to} has no vote, so it cannot lead`);
    }
    if (versions.fits(to)) return null;
    const why = "it runs another engine version than the cluster (balsa status, balsa upgrade)";
    return failure("REFUSED", `node ${to} cannot lead: ${why}`);
  }
}
