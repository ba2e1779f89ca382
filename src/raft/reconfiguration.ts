/**
 * How a leader proposes and completes configuration changes. core.ts applies them once they are
 * committed.
 */

import type { Core } from "./core.ts";
import type { ProposalResult } from "./effect.ts";
import type { LogIndex } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import type { Leadership } from "./leadership.ts";
import {
  type ConfigurationChange,
  changeConfiguration,
  encodeChange,
  isJoint,
  LEAVE_JOINT,
} from "./membership.ts";
import { isVoter, memberIds } from "./quorum.ts";
import { broadcastCommit, flush, propose, requestAppends } from "./replication.ts";
import { abortTransfer, stepDown } from "./transfer.ts";

/**
 * Proposes a change. If `expected` is given, the change is refused unless the current configuration
 * has that index (trap C7).
 */
export function proposeChange(
  core: Core,
  change: ConfigurationChange,
  expected?: LogIndex,
): ProposalResult {
  const { leadership, configuration } = core;
  if (leadership === null) return { kind: "refused", reason: "notLeader" };
  if (expected !== undefined && expected !== configuration.index) {
    return { kind: "refused", reason: "configurationMoved" };
  }
  // Allow only one change at a time (trap C2). Until an entry from this term is committed, an
  // earlier leader may have committed a change that this leader is not aware of (trap C1).
  if (core.commitIndex < Math.max(leadership.noop.index, leadership.pendingChange)) {
    return { kind: "refused", reason: "changePending" };
  }
  if (changeConfiguration(configuration, change).kind === "invalid") {
    return { kind: "refused", reason: "invalidChange" };
  }
  const result = propose(core, "configuration", [encodeChange(change)]);
  if (result.kind === "accepted") leadership.pendingChange = result.last.index;
  return result;
}

/** Updates the leader's state after a configuration change has been committed. */
export function onConfigurationChanged(core: Core, leadership: Leadership): void {
  const { configuration, log } = core;
  const members = memberIds(configuration);
  // Send removed members one last message, so that they learn that the change is committed.
  broadcastCommit(core, leadership);
  if (leadership.peers.some(({ id }) => !members.includes(id))) flush(core, leadership);
  leadership.updatePeers(configuration, { nextIndex: Math.max(log.lastIndex, 1), isActive: true });
  leadership.hasUnconfirmedChange = true;
  const { transferee } = leadership;
  if (transferee !== NO_NODE && !isVoter(configuration, transferee)) abortTransfer(leadership);
  requestAppends(leadership, "ifEntries");
}

/** Takes the next step of a committed change, which may make this leader step down. */
export function completeChange(core: Core, leadership: Leadership): void {
  const { configuration } = core;
  if (!isVoter(configuration, core.id)) {
    stepDown(core, leadership);
    return;
  }
  const isPending = core.commitIndex < leadership.pendingChange;
  if (!isJoint(configuration) || !configuration.autoLeave || isPending) {
    confirmChange(core, leadership);
    return;
  }
  // Leave the joint configuration even if an earlier leader entered it (trap C6).
  proposeChange(core, LEAVE_JOINT);
}

/**
 * Proposes an entry that makes a majority durably record the change as committed. Otherwise, after
 * a power cut and the loss of this node, the others would need a quorum of the old configuration
 * (trap C4).
 */
function confirmChange(core: Core, leadership: Leadership): void {
  if (!leadership.hasUnconfirmedChange) return;
  const result = propose(core, "noop", [new Uint8Array(0)]);
  if (result.kind === "accepted") leadership.hasUnconfirmedChange = false;
}
