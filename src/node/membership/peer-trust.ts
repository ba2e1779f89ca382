/**
 * Decides which node ids may influence this node (docs/decisions/consensus.md#unknown-ids).
 * A certificate proves an id, but not that the id is a member. A node that missed a membership
 * change must still follow the new members, so it also trusts the ids that a trusted node or an
 * operator has vouched for.
 */

import { type Problem, problem } from "../../model/problems.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Identity } from "../../ports/log.ts";
import type { Transport } from "../../ports/transport.ts";
import { type Configuration, NO_NODE, type NodeId } from "../../raft/entry.ts";
import { isMember, memberIds } from "../../raft/quorum.ts";
import type { CurrentMembers, FormResult } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { PeerDirectory } from "./peer-directory.ts";

export interface PeerTrustParts {
  readonly id: NodeId;
  /** This node's `--peers`. */
  readonly listed: ReadonlyMap<NodeId, string>;
  readonly electionMs: number;
  readonly environment: Pick<Environment, "monotonicMs">;
  readonly logger: Pick<Logger, "warn">;
  readonly transport: Pick<Transport, "sendForm" | "isAuthenticated">;
  readonly peers: Pick<PeerDirectory, "formed">;
  readonly raft: Pick<RaftLoop, "status" | "isStarted">;
  identity(): Pick<Identity, "phase" | "clusterId" | "members" | "votesFrom">;
}

const NO_REPORT: CurrentMembers = { index: 0, ids: [] };
/**
 * Minimum interval between requests for the members, so that an unknown node cannot cause a flood
 * of them.
 */
const ASK_MS = 100;
/**
 * An unknown node is reported after this many election timeouts, and forgotten after as many
 * without a message.
 */
const PROBLEM_ELECTIONS = 3;
/**
 * The lower limit for that time, which must exceed the interval between a leader's attempts to
 * admit a node.
 */
const PROBLEM_MS_MIN = 2_000;
/** How many unknown ids are remembered. */
const UNKNOWN_MAX = 64;

export class PeerTrust {
  readonly #parts: PeerTrustParts;
  /** The newest configuration that a trusted node has reported. */
  #reported = NO_REPORT;
  /** The ids that an operator has vouched for. They are kept until a leader reports the members. */
  readonly #vouched = new Set<NodeId>();
  /** The unknown nodes whose messages were dropped while this node had no leader. */
  readonly #ignored = new Map<NodeId, { readonly firstMs: number; readonly lastMs: number }>();
  readonly #logged = new Set<NodeId>();
  #leaderHeardAtMs = Number.NEGATIVE_INFINITY;
  #askedAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: PeerTrustParts) {
    this.#parts = parts;
  }

  trusts(peer: NodeId): boolean {
    const { listed, raft, transport, identity } = this.#parts;
    const { leader, configuration } = raft.status();
    const isFormed = identity().phase === "formed";
    // The configuration is unknown until Raft starts, and the founding members may since have been
    // removed.
    if (isFormed && !raft.isStarted) return false;
    // A leader that has removed itself still has to hand over.
    if (peer === leader || this.isVouchedFor(peer)) return true;
    // Without TLS any node can claim any id, so there is no point in waiting for an operator.
    if (this.#configuration !== null)
      return isMember(configuration, peer) || (!transport.isAuthenticated && !this.#hasLiveLeader);
    if (!transport.isAuthenticated) return true;
    // The remaining sources can list nodes that were removed long ago, so a report overrides them.
    if (this.#hasNewerReport) return false;
    return listed.has(peer) || (isFormed && isMember(configuration, peer));
  }

  /**
   * Whether an operator, or a configuration that is newer than this node's, says that the id is a
   * member.
   */
  isVouchedFor(peer: NodeId): boolean {
    return this.#vouched.has(peer) || (this.#hasNewerReport && this.#reported.ids.includes(peer));
  }

  /**
   * Like `trusts`, but also asks the trusted nodes about an unknown id, and records that its
   * message is dropped.
   */
  accepts(peer: NodeId): boolean {
    const { environment, logger, raft, transport, identity } = this.#parts;
    if (peer === raft.status().leader) this.#leaderHeardAtMs = environment.monotonicMs();
    if (this.trusts(peer)) return true;
    if (identity().phase === "formed" && !raft.isStarted) return false;
    this.ask();
    if (!transport.isAuthenticated) return false;
    const nowMs = environment.monotonicMs();
    for (const ids of [this.#ignored, this.#logged])
      if (!ids.has(peer) && ids.size >= UNKNOWN_MAX) ids.clear();
    const before = this.#ignored.get(peer);
    const isSeries = before !== undefined && nowMs - before.lastMs < this.#problemMs;
    const firstMs = isSeries ? before.firstMs : nowMs;
    this.#ignored.set(peer, { firstMs, lastMs: nowMs });
    if (!this.#logged.has(peer)) {
      this.#logged.add(peer);
      const { why, fix } = this.#explain(peer);
      logger.warn({ peer }, `ignoring node ${peer} because ${why}. If this lasts: ${fix}`);
    }
    return false;
  }

  /** Trusts these ids on behalf of an operator. */
  vouch(ids: readonly NodeId[]): void {
    for (const id of ids) this.#vouched.add(id);
    this.ask();
  }

  /** Records the members that a peer reports, if the peer is trusted. */
  peerReported(from: NodeId, { clusterId, current }: FormResult): void {
    const { raft, identity } = this.#parts;
    const isOwn = [null, clusterId].includes(identity().clusterId);
    if (current === undefined || !isOwn || !this.trusts(from)) return;
    // The leader's list of members replaces the lists of other peers and the ids that an operator
    // has vouched for. Otherwise a wrong id from either source would stay trusted forever.
    const isLeader = from === raft.status().leader;
    if (isLeader) this.#vouched.clear();
    if (isLeader || current.index > this.#reported.index) this.#reported = current;
  }

  /**
   * Returns the members to report to other nodes, or undefined if this node's configuration
   * predates its admission.
   */
  current(): CurrentMembers | undefined {
    const configuration = this.#configuration;
    if (configuration === null) return undefined;
    return { index: configuration.index, ids: memberIds(configuration) };
  }

  /**
   * Asks the connected, trusted nodes for their members.
   * @returns false if there are none to ask
   */
  ask(): boolean {
    const { environment, peers, transport, identity } = this.#parts;
    const known = peers.formed().filter(({ id }) => this.trusts(id));
    const nowMs = environment.monotonicMs();
    if (known.length === 0) return false;
    if (nowMs - this.#askedAtMs < ASK_MS) return true;
    this.#askedAtMs = nowMs;
    const { members } = identity();
    for (const { id, clusterId } of known)
      transport.sendForm(id, { clusterId, phase: "formed", members });
    return true;
  }

  /** Replaces reports and vouchers with the leader's configuration. Called periodically. */
  sweep(): void {
    const { id, raft } = this.#parts;
    const { leader } = raft.status();
    if (leader === NO_NODE) return;
    this.#ignored.clear();
    if (leader === id) {
      this.#vouched.clear();
      this.#reported = NO_REPORT;
    } else if (this.#vouched.size > 0 || this.#hasNewerReport || this.#configuration === null) {
      this.ask();
    }
  }

  problems(): Problem[] {
    const { id, environment } = this.#parts;
    const sinceMs = environment.monotonicMs() - this.#problemMs;
    return [...this.#ignored].flatMap(([peer, { firstMs, lastMs }]) => {
      if (firstMs > sinceMs || lastMs <= sinceMs || this.trusts(peer)) return [];
      const { why, fix } = this.#explain(peer);
      const message = `node ${id} has no leader, and ignores node ${peer} because ${why}`;
      return problem("UNKNOWN_NODE", message, fix);
    });
  }

  #explain(peer: NodeId): { readonly why: string; readonly fix: string } {
    const { id, raft } = this.#parts;
    const vouch = `use the admin certificate to run balsa member vouch --id ${peer} --to ${id}`;
    if (raft.status().configuration.removed.includes(peer)) {
      const fix = `stop node ${peer}; only if you know that it was added again, ${vouch}`;
      return { why: "that node was removed from the cluster", fix };
    }
    const fix = `only if you know that node ${peer} is a member, ${vouch}`;
    return { why: "no known member has vouched for it", fix };
  }

  /** This node's configuration, or null until it has committed the entry that admitted it. */
  get #configuration(): Configuration | null {
    const { raft, identity } = this.#parts;
    const { configuration, commitIndex } = raft.status();
    return raft.isStarted && commitIndex >= identity().votesFrom ? configuration : null;
  }

  get #hasLiveLeader(): boolean {
    const { id, raft, environment, electionMs } = this.#parts;
    const { leader } = raft.status();
    if (leader === NO_NODE) return false;
    return leader === id || environment.monotonicMs() - this.#leaderHeardAtMs < electionMs;
  }

  get #hasNewerReport(): boolean {
    return this.#reported.index > this.#parts.raft.status().configuration.index;
  }

  get #problemMs(): number {
    return Math.max(PROBLEM_MS_MIN, PROBLEM_ELECTIONS * this.#parts.electionMs);
  }
}
