/**
 * Performs membership changes on the leader (docs/decisions/consensus.md).
 * It readmits members that have lost their disk, promotes learners that have caught up, and carries
 * out operator requests, one change at a time.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Identity } from "../../ports/log.ts";
import type { ChangeSink } from "../../ports/node-service.ts";
import type { Transport } from "../../ports/transport.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import type { Configuration, LogIndex, MemberRecord, NodeId } from "../../raft/entry.ts";
import { type ChangeStep, changeConfiguration, isJoint } from "../../raft/membership.ts";
import { isLearner, isVoter, memberIds } from "../../raft/quorum.ts";
import { invariant } from "../../std/invariant.ts";
import type { ChangeMembersRequest, MemberStep } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import { removedText } from "../unavailable-errors.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import type { PeerDirectory, PeerView } from "./peer-directory.ts";

export interface MembershipParts {
  readonly id: NodeId;
  readonly electionMs: number;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly peers: PeerDirectory;
  readonly transport: Pick<Transport, "sendForm" | "sendFormResult">;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "proposeConfiguration">;
  readonly driver: Pick<WriterDriver, "configure">;
  /** This node's own images. See `DatabaseRepair`. */
  images(): { readonly imageCount: number; readonly heldImages: number | undefined };
  identity(): Identity;
  notLeader(): Failure;
  /** Sets the reason why this node is not serving. Pass null to clear it. */
  setUnavailable(reason: string | null): void;
}

/** A change that an operator has requested. */
interface Pending {
  readonly call: ChangeMembersRequest;
  readonly sink: ChangeSink;
  readonly deadlineAtMs: number;
  /** The log index of the change, or null until it has been proposed. */
  proposed: LogIndex | null;
}

/** Interval at which an admission or removal notice is resent until the recipient acts on it. */
const NOTIFY_MS = 500;
/** Minimum interval between automatically proposed membership changes. */
const RETRY_MS = 300;
/**
 * A member can be replaced by a node with a new data directory once it has not responded for this
 * many election timeouts.
 */
const SILENT_ELECTIONS = 6;

export class Membership {
  /** The index at which this node was added again after its removal, or 0. */
  rejoinedAt: LogIndex = 0;
  readonly #parts: MembershipParts;
  #pending: Pending | null = null;
  readonly #notifiedAtMs = new Map<NodeId, number>();
  /**
   * When each member last responded to this leader, or when this node became leader if the member
   * has not responded yet.
   */
  readonly #answeredAtMs = new Map<NodeId, number>();
  #notBeforeMs = 0;
  #configuration: Configuration | null = null;
  /**
   * Once this entry is committed, a majority has durably recorded that the configuration is in
   * effect.
   */
  #confirmedAt: LogIndex = 0;
  /** Whether this node is missing from its own latest configuration. */
  #isOut = false;
  /**
   * The index at which this node was removed, or 0 if it is a member. Older configurations cannot
   * readmit the node.
   */
  #removedAt: LogIndex = 0;

  constructor(parts: MembershipParts) {
    this.#parts = parts;
  }

  // --- the current configuration -----------------------------------------------------------------

  /** Called at startup and whenever Raft's status changes. */
  changed(status: RaftStatus): void {
    const { configuration, commitIndex } = status;
    const isNew = configuration !== this.#configuration;
    if (isNew) {
      this.#configuration = configuration;
      this.#confirmedAt = status.lastIndex;
      this.#isOut = !memberIds(configuration).includes(this.#parts.id) && configuration.index > 0;
      this.#parts.peers.configure(configuration);
      this.#parts.driver.configure(configuration);
    }
    // A new node is also missing from the old configurations that it applies, since they predate
    // its joining.
    const isBack = this.isRemoved && !this.#isOut && configuration.index >= this.#removedAt;
    if (this.#isOut && commitIndex >= this.#parts.identity().votesFrom) {
      if (!this.isRemoved) this.#setRemoved(configuration.index, removedText(configuration.index));
    } else if (isBack) {
      this.rejoinedAt = configuration.index;
      this.#setRemoved(0, null);
    }
    // This runs for each commit, so it must be cheap.
    if (isNew || this.#pending !== null) this.sweep();
  }

  /**
   * Handles a report that this node was removed at `index`, unless this node has already received
   * that configuration.
   */
  removed(index: LogIndex): void {
    if (this.isRemoved || index <= (this.#configuration?.index ?? 0)) return;
    this.#setRemoved(index, removedText(index));
  }

  get isRemoved(): boolean {
    return this.#removedAt > 0;
  }

  #setRemoved(at: LogIndex, reason: string | null): void {
    this.#removedAt = at;
    this.#parts.setUnavailable(reason);
  }

  // --- operator requests -------------------------------------------------------------------------

  /**
   * Starts a membership change. The response is sent once a majority has recorded that the change
   * is in effect and the cluster has left any joint configuration (trap C10).
   */
  change(call: ChangeMembersRequest, sink: ChangeSink): void {
    const { environment, peers } = this.#parts;
    const refuse = (answer: Failure) => environment.defer(() => sink.failed(answer));
    if (this.#parts.raft.status().role !== "leader") return refuse(this.#parts.notLeader());
    const reason = this.#pending === null ? this.#problem(call) : "another change is in progress";
    if (reason !== null) return refuse(refused(reason));
    const deadlineAtMs = environment.monotonicMs() + call.timeoutMs;
    this.#pending = { call, sink, deadlineAtMs, proposed: null };
    for (const { kind, id, address } of call.steps) if (kind === "add") peers.invite(id, address);
    this.#advance();
  }

  /** Returns the reason to reject the change immediately, or null if it can be attempted. */
  #problem({ steps, expected }: ChangeMembersRequest): string | null {
    const { configuration } = this.#parts.raft.status();
    if (steps.length === 0) return "the change has no steps";
    if (expected !== undefined && expected !== configuration.index) {
      return `the members have changed: the configuration is now ${configuration.index}, not ${expected}`;
    }
    if (isJoint(configuration)) return "another change is in progress";
    if (new Set(steps.map(({ id }) => id)).size < steps.length) return "a node is listed twice";
    const members = memberIds(configuration);
    for (const { kind, id, address } of steps) {
      const isMember = members.includes(id);
      if (kind === "add" && isMember) return `node ${id} is already a member`;
      if (kind === "add" && address === "") return `the address of node ${id} is missing`;
      if (kind !== "add" && !isMember) return `node ${id} is not a member`;
      if (kind === "promote" && isVoter(configuration, id)) return `node ${id} is already a voter`;
    }
    return this.#quorumProblem(steps);
  }

  /**
   * Rejects invalid changes, and removals that would leave the cluster without a reachable
   * majority.
   */
  #quorumProblem(steps: readonly MemberStep[]): string | null {
    const removes = steps.some(({ kind }) => kind === "remove");
    const problem = this.#quorumProblemOf(steps.map((step) => this.#step(step)));
    return problem?.isQuorum === true && !removes ? null : (problem?.text ?? null);
  }

  #quorumProblemOf(
    steps: readonly ChangeStep[],
  ): { readonly text: string; readonly isQuorum: boolean } | null {
    const { configuration } = this.#parts.raft.status();
    const result = changeConfiguration(configuration, { transition: "auto", steps });
    if (result.kind === "invalid") return { text: result.reason, isQuorum: false };
    const { voters } = result.configuration;
    const present = voters.filter((id) => this.#isPresent(id));
    const needed = Math.floor(voters.length / 2) + 1;
    if (present.length >= needed) return null;
    const text =
      `no quorum would be left: ${needed} of the ${voters.length} voters (${voters.join(", ")}) must be reachable, but ` +
      `${present.length === 0 ? "none" : `only ${present.join(", ")}`} can be reached`;
    return { text, isQuorum: true };
  }

  #isPresent(id: NodeId): boolean {
    return id === this.#parts.id || this.#parts.peers.isConnected(id);
  }

  #step({ kind, id, address, learner: stays }: MemberStep): ChangeStep {
    const { peers } = this.#parts;
    if (kind === "remove") return { kind: "remove", id };
    const record = this.#recordOf(id);
    if (kind === "promote") {
      const vote: ChangeStep = { kind: "addVoter", id };
      return record === null ? vote : { ...vote, record: { ...record, awaitsVote: false } };
    }
    const incarnation = peers.view(id)?.incarnation ?? null;
    return { kind: "addLearner", id, record: { address, incarnation, awaitsVote: !stays } };
  }

  #recordOf(id: NodeId): MemberRecord | null {
    const { records } = this.#parts.raft.status().configuration;
    return records.find((record) => record.id === id) ?? null;
  }

  // --- periodic leader tasks ---------------------------------------------------------------------

  /** Called periodically and whenever Raft's status changes. */
  sweep(): void {
    const status = this.#parts.raft.status();
    this.#advance();
    const nowMs = this.#parts.environment.monotonicMs();
    this.#findSilent(status, nowMs);
    if (status.role !== "leader") return this.#reportMove(status.leader, nowMs);
    for (const id of memberIds(status.configuration)) {
      if (id !== this.#parts.id) this.#maintain(id, status, nowMs);
    }
    const { clusterId } = this.#parts.identity();
    for (const id of this.#parts.peers.formerMembers(clusterId)) this.#dismiss(id, status, nowMs);
  }

  /**
   * Notifies a node that was removed or replaced while offline, which would otherwise keep
   * following or campaigning forever.
   */
  #dismiss(id: NodeId, { configuration }: RaftStatus, nowMs: number): void {
    if (!this.#isDue(id, nowMs)) return;
    const { clusterId, votesFrom } = this.#parts.identity();
    invariant(clusterId !== null, "a leader must have a cluster id");
    const removedAt = configuration.index;
    this.#parts.transport.sendFormResult(id, { clusterId, phase: "formed", removedAt, votesFrom });
  }

  #maintain(id: NodeId, status: RaftStatus, nowMs: number): void {
    const { peers } = this.#parts;
    const view = peers.view(id);
    if (view === null) return;
    if (this.#isOutside(view)) {
      const isNamed = this.#recordOf(id)?.incarnation === view.incarnation;
      if (isNamed && isLearner(status.configuration, id)) this.#admit(id, view, nowMs);
      else this.#readmit(id, view, nowMs);
    } else if (this.#recordOf(id)?.awaitsVote === true) this.#promote(id, nowMs);
    else this.#relocate(id, peers.movedTo(id), view.incarnation, nowMs);
  }

  /** Records a member's new address in the configuration, so that the other nodes learn it. */
  #relocate(id: NodeId, address: string | null, incarnation: string, nowMs: number): void {
    if (address === null || address === this.#recordOf(id)?.address) return;
    const record = { awaitsVote: false, ...this.#recordOf(id), address, incarnation };
    this.#propose([{ kind: "update", id, record }], nowMs, "a member's address has changed");
  }

  /** Notifies a leader that has moved. Only another node can tell that its old address fails. */
  #reportMove(leader: NodeId, nowMs: number): void {
    const movedTo = this.#parts.peers.movedTo(leader);
    const { clusterId, phase, votesFrom } = this.#parts.identity();
    if (movedTo === null || clusterId === null || !this.#isDue(leader, nowMs)) return;
    const report = { clusterId, phase, removedAt: 0, votesFrom, movedTo };
    this.#parts.transport.sendFormResult(leader, report);
  }

  /** Handles a follower's report that this node has moved to `address`. */
  moved(address: string): void {
    const { id, peers, raft, environment, identity } = this.#parts;
    if (raft.status().role !== "leader" || address !== peers.addressOf(id)) return;
    this.#relocate(id, address, identity().incarnation, environment.monotonicMs());
  }

  /**
   * Marks members that have been unresponsive for too long as silent, even if they are still
   * connected.
   */
  #findSilent({ role }: RaftStatus, nowMs: number): void {
    const { peers, electionMs, raft } = this.#parts;
    if (role !== "leader") this.#answeredAtMs.clear();
    for (const { id, isActive } of raft.progress()) {
      if (isActive || !this.#answeredAtMs.has(id)) this.#answeredAtMs.set(id, nowMs);
    }
    const silentSinceMs = nowMs - SILENT_ELECTIONS * electionMs;
    const silent = [...this.#answeredAtMs].filter(([, atMs]) => atMs <= silentSinceMs);
    peers.silent = new Set(silent.map(([id]) => id));
  }

  /** Whether the peer has no usable data from this cluster. */
  #isOutside({ phase, clusterId }: PeerView): boolean {
    const own = this.#parts.identity().clusterId;
    return phase === "blank" || (phase === "lost" && (clusterId === null || clusterId === own));
  }

  /** Demotes a node that has lost its persistent Raft state to a learner until it has caught up. */
  #readmit(id: NodeId, { address, incarnation }: PeerView, nowMs: number): void {
    // A second process with the same id must not replace a member that is still acknowledging
    // entries.
    if (!this.#parts.peers.silent.has(id)) return;
    const { configuration } = this.#parts.raft.status();
    const awaitsVote = isVoter(configuration, id) || this.#recordOf(id)?.awaitsVote === true;
    const step: ChangeStep = {
      kind: "addLearner",
      id,
      record: { address, incarnation, awaitsVote },
    };
    // The remaining voters must still be able to form a majority.
    if (this.#quorumProblemOf([step]) !== null) return;
    this.#propose(
      [step],
      nowMs,
      "a member has lost its disk: demoting it to a learner until it has caught up",
    );
  }

  #admit(id: NodeId, { incarnation }: PeerView, nowMs: number): void {
    if (!this.#isDue(id, nowMs)) return;
    const { clusterId, members } = this.#parts.identity();
    invariant(clusterId !== null, "a leader must have a cluster id");
    const { commitIndex } = this.#parts.raft.status();
    // This id may have belonged to a voter before this entry, but from here on the configuration
    // lists it as a learner.
    const admission = { incarnation, votesFrom: commitIndex };
    this.#parts.logger.info({ id, votesFrom: commitIndex }, "admitting a node");
    this.#parts.transport.sendForm(id, { clusterId, phase: "formed", members, admission });
  }

  /** Throttles admission and removal notices. Returns true if one may be sent to this node now. */
  #isDue(id: NodeId, nowMs: number): boolean {
    if (nowMs - (this.#notifiedAtMs.get(id) ?? Number.NEGATIVE_INFINITY) < NOTIFY_MS) return false;
    this.#notifiedAtMs.set(id, nowMs);
    return true;
  }

  #promote(id: NodeId, nowMs: number): void {
    const record = this.#recordOf(id);
    if (record === null || !this.#isCaughtUp(id)) return;
    const step: ChangeStep = { kind: "addVoter", id, record: { ...record, awaitsVote: false } };
    this.#propose([step], nowMs, "a learner has caught up: promoting it to a voter");
  }

  /**
   * A learner must catch up before promotion, since a lagging voter delays every commit that
   * depends on it (trap C8).
   */
  #isCaughtUp(id: NodeId): boolean {
    const progress = this.#parts.raft.progress().find((peer) => peer.id === id);
    return progress?.isCaughtUp === true && this.#hasImages(id);
  }

  /**
   * Whether a member has the copied databases, which it does not get with the log
   * (docs/decisions/databases.md#copies). A new leader may not have applied the last copy itself.
   */
  #hasImages(id: NodeId): boolean {
    const { id: own, peers, raft, images } = this.#parts;
    const { imageCount, heldImages = 0 } = images();
    const heldBy = (member: NodeId) => (member === own ? heldImages : peers.heldImagesOf(member));
    const present = memberIds(raft.status().configuration).filter((one) => this.#isPresent(one));
    return heldBy(id) >= Math.max(imageCount, ...present.map(heldBy));
  }

  /**
   * Returns the voters that must fetch copied databases before a running node may be removed, since
   * it may be the last to have them. A majority of the remaining voters is enough.
   */
  #awaitedVoters({ steps }: ChangeMembersRequest): NodeId[] {
    const removed = steps.flatMap(({ kind, id }) => (kind === "remove" ? [id] : []));
    if (!removed.some((id) => this.#isPresent(id))) return [];
    const { voters } = this.#parts.raft.status().configuration;
    const remaining = voters.filter((id) => !removed.includes(id));
    const lacking = remaining.filter((id) => !this.#hasImages(id));
    return lacking.length < remaining.length / 2 ? [] : lacking;
  }

  #propose(steps: readonly ChangeStep[], nowMs: number, what: string): void {
    const { configuration } = this.#parts.raft.status();
    if (nowMs < this.#notBeforeMs || isJoint(configuration)) return;
    this.#notBeforeMs = nowMs + RETRY_MS;
    const change = { transition: "auto", steps } as const;
    const result = this.#parts.raft.proposeConfiguration(change, configuration.index);
    if (result.kind === "refused") return;
    this.#parts.logger.info({ id: steps[0]?.id, index: result.last.index }, what);
  }

  // --- the pending operator change ---------------------------------------------------------------

  #advance(): void {
    const pending = this.#pending;
    if (pending === null) return;
    const { role, configuration, commitIndex } = this.#parts.raft.status();
    const { proposed } = pending;
    if (proposed !== null && configuration.index >= proposed && !isJoint(configuration)) {
      const isConfirmed = role !== "leader" || commitIndex >= this.#confirmedAt;
      if (isConfirmed) return this.#resolve(pending, null, configuration.index);
    }
    const outcome = proposed === null ? "not-applied" : "unknown";
    if (role !== "leader") {
      const message = "the leader was deposed during the membership change; check the member list";
      this.#resolve(pending, failure("LEADERSHIP_LOST", message, outcome));
    } else if (this.#parts.environment.monotonicMs() >= pending.deadlineAtMs) {
      const why =
        proposed === null ? this.#obstacle(pending.call) : "the change has not been committed yet";
      const message = `the deadline passed: ${why}`;
      this.#resolve(pending, failure("DEADLINE_EXCEEDED", message, outcome));
    } else if (proposed === null) this.#begin(pending);
  }

  /** Explains why a change has not been proposed. */
  #obstacle(call: ChangeMembersRequest): string {
    const { peers } = this.#parts;
    const awaited = this.#awaitedVoters(call);
    if (awaited.length > 0)
      return (
        `node ${awaited.join(" and ")} has not fetched all databases yet, ` +
        "and the node to be removed may be the last to have them; " +
        "keep it running, and try again when balsa status shows no problem"
      );
    const absent = call.steps.filter(({ kind, id }) => kind === "add" && peers.view(id) === null);
    const names = absent.map(({ id, address }) => `node ${id} at ${address}`);
    return names.length === 0
      ? "another change was in progress"
      : `no response from ${names.join(" and ")}; start it with --join, and check its address and id`;
  }

  #begin(pending: Pending): void {
    const { call, sink } = pending;
    const { peers } = this.#parts;
    const denial = sink.denial?.() ?? null;
    if (denial !== null) return this.#resolve(pending, denial);
    for (const { kind, id } of call.steps) {
      const view = kind === "add" ? peers.view(id) : null;
      // A node that starts later is admitted like a learner that has lost its disk.
      if (kind === "add" && view === null && call.beforeStart !== true) return;
      if (view === null || this.#isOutside(view)) continue;
      const own = this.#parts.identity().clusterId;
      if (view.clusterId === own && view.phase === "formed") continue;
      const reason = `node ${id} belongs to cluster ${view.clusterId} and cannot join this one`;
      return this.#resolve(pending, refused(reason));
    }
    const lagging = call.steps.filter(
      ({ kind, id }) => kind === "promote" && !this.#isCaughtUp(id),
    );
    if (lagging.length > 0) {
      const ids = lagging.map(({ id }) => id).join(", ");
      const reason = `node ${ids} has not caught up with the leader and cannot be promoted yet`;
      return this.#resolve(pending, refused(reason));
    }
    if (this.#awaitedVoters(call).length > 0) return;
    const { configuration } = this.#parts.raft.status();
    const steps = call.steps.map((step) => this.#step(step));
    const change = { transition: "auto", steps } as const;
    const result = this.#parts.raft.proposeConfiguration(change, configuration.index);
    if (result.kind === "accepted") {
      pending.proposed = result.last.index;
      this.#parts.logger.info(
        { steps, index: result.last.index },
        "changing the cluster membership",
      );
      return;
    }
    // These conditions are transient, so each sweep retries until the deadline.
    if (result.reason === "changePending" || result.reason === "configurationMoved") return;
    const reason =
      result.reason === "transferring"
        ? "a leadership transfer is in progress; try again"
        : `the change is not possible now (${result.reason})`;
    this.#resolve(pending, refused(reason));
  }

  #resolve(pending: Pending, answer: Failure | null, index: LogIndex = 0): void {
    this.#pending = null;
    for (const { id } of pending.call.steps) this.#parts.peers.uninvite(id);
    if (answer === null) pending.sink.done(index);
    else pending.sink.failed(answer);
  }

  /** Fails the pending change when the node stops. */
  stop(why: Failure): void {
    if (this.#pending !== null) this.#resolve(this.#pending, why);
  }
}

function refused(reason: string): Failure {
  return failure("REFUSED", reason, "not-applied", { reason });
}
