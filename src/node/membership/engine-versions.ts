/**
 * Decides which nodes may lead during a rolling upgrade (docs/decisions/settings-and-upgrades.md).
 * The database holds the cluster's engine version, which a logged command raises. A node with another version votes and
 * applies, but does not campaign while a node with the cluster's version could lead. If it leads anyway, it executes nothing
 * and hands over as soon as possible. It raises the version itself only if no other node could ever lead.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { ENGINE_VERSION, otherEngineText } from "../../model/settings.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { UpgradeCall, UpgradeSink } from "../../ports/node-service.ts";
import { type Configuration, NO_NODE, type NodeId } from "../../raft/entry.ts";
import { isVoter, quorumTally, voterIds } from "../../raft/quorum.ts";
import { bestSuccessor } from "../consensus/handover.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { Writes } from "../write/writes.ts";
import type { PeerDirectory } from "./peer-directory.ts";

export interface EngineVersionsParts {
  readonly id: NodeId;
  /** This node's engine version. */
  readonly engineVersion: string;
  readonly electionMs: number;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly peers: PeerDirectory;
  readonly raft: Pick<RaftLoop, "status" | "progress" | "step">;
  readonly writes: Pick<Writes, "set">;
  /** Hands the leadership to this peer. */
  handOver(to: NodeId): void;
}

/** All in election timeouts. Without a leader for this long, a node with another version campaigns as well. */
const CAMPAIGN_AFTER = 4;
/** Without a leader of the cluster's version for this long, the version is raised: if no such node is there, or if one is. */
const RAISE_AFTER = 10;
const RAISE_DESPITE_SUCCESSOR_AFTER = 24;
/** A new leader waits this long for the first answers of its followers. */
const FIRST_ANSWERS_AFTER = 0.4;
/** Between two attempts to hand over. */
const RETRY_AFTER = 2;
const RAISE_MS_MAX = 10_000;

export class EngineVersions {
  readonly #parts: EngineVersionsParts;
  /** The cluster's version as this node has applied it, or null if none has been set. */
  #cluster: string | null = null;
  #isEligible = true;
  /** Since when no leader of the cluster's version is known; null: one is known. */
  #unledSinceMs: number | null = null;
  /** Time of the last attempt to hand over, by node. */
  readonly #triedAtMs = new Map<NodeId, number>();
  #isLeader = false;
  #retryAtMs = Number.NEGATIVE_INFINITY;
  #isRaising = false;

  constructor(parts: EngineVersionsParts) {
    this.#parts = parts;
  }

  /** The cluster's version as the database has it. */
  applied(version: string | null): void {
    if (version === this.#cluster) return;
    this.#cluster = version;
    const { logger, engineVersion: own } = this.#parts;
    const facts = { cluster: version, own };
    if (this.#isFit) logger.info(facts, "the cluster's engine version is this node's");
    else logger.warn(facts, "the cluster runs another engine version: this node does not lead");
    this.sweep();
  }

  /** Whether `peer` runs the cluster's version. */
  fits(peer: NodeId): boolean {
    return this.#cluster === null || this.#versionOf(peer) === this.#cluster;
  }

  /** Whether this node may start an election at once when a leader dies. */
  mayLead(): boolean {
    return this.#isFit || this.#isUnanimous(this.#parts.engineVersion);
  }

  /** @returns why this node executes no requests; null: it does */
  refusal(): Failure | null {
    if (this.#cluster === null || this.#isFit) return null;
    return failure("NO_LEADER", otherEngineText(this.#parts.engineVersion, this.#cluster));
  }

  /** Called regularly, and when Raft's status or a version has changed. */
  sweep(): void {
    const { raft, environment, electionMs } = this.#parts;
    const { role, leader, configuration } = raft.status();
    const nowMs = environment.monotonicMs();
    if (this.#isFit || (leader !== NO_NODE && this.fits(leader))) this.#unledSinceMs = null;
    else this.#unledSinceMs ??= nowMs;
    if ((role === "leader") !== this.#isLeader) {
      this.#isLeader = role === "leader";
      this.#retryAtMs = Math.max(this.#retryAtMs, nowMs + FIRST_ANSWERS_AFTER * electionMs);
    }
    const waited = (nowMs - (this.#unledSinceMs ?? nowMs)) / electionMs;
    const isEligible = this.mayLead() || waited >= CAMPAIGN_AFTER;
    if (isEligible !== this.#isEligible) {
      this.#isEligible = isEligible;
      raft.step({ kind: "eligible", mayLead: isEligible });
    }
    if (role !== "leader") return;
    if (this.#cluster === null) this.#setFirst(configuration);
    else if (!this.#isFit) this.#leadUnfit(nowMs, waited);
  }

  /** Raft has started. */
  started(): void {
    this.#parts.raft.step({ kind: "eligible", mayLead: this.#isEligible });
    this.sweep();
  }

  /** Sets the first version once all voters have reported theirs: older programs could not apply that entry. */
  #setFirst({ voters, outgoing }: Configuration): void {
    const isKnown = [...voters, ...outgoing].every((id) => this.#versionOf(id) !== null);
    if (isKnown) this.#raise();
  }

  /** This leader has another version than the cluster. `waited`: since when, in election timeouts. */
  #leadUnfit(nowMs: number, waited: number): void {
    const { electionMs, engineVersion: own, handOver } = this.#parts;
    const to = this.#successor();
    const isHopeless = waited >= (to === NO_NODE ? RAISE_AFTER : RAISE_DESPITE_SUCCESSOR_AFTER);
    if (this.#isUnanimous(own) || (isHopeless && this.#isMajority(own))) return this.#raise();
    if (to === NO_NODE || nowMs < this.#retryAtMs) return;
    this.#retryAtMs = nowMs + RETRY_AFTER * electionMs;
    this.#triedAtMs.set(to, nowMs);
    handOver(to);
  }

  /** The least recently tried node: a node that this one reaches may still not reach a majority. */
  #successor(): NodeId {
    const { raft } = this.#parts;
    const status = raft.status();
    const triedAt = (peer: NodeId) => this.#triedAtMs.get(peer) ?? Number.NEGATIVE_INFINITY;
    const fitting = raft.progress().filter(({ id }) => this.fits(id));
    const oldest = fitting.reduce((first, { id, isReachable }) => {
      return isReachable && isVoter(status.configuration, id)
        ? Math.min(first, triedAt(id))
        : first;
    }, Number.POSITIVE_INFINITY);
    return bestSuccessor(status, fitting, (peer) => triedAt(peer) <= oldest);
  }

  #raise(): void {
    if (this.#isRaising) return;
    this.#isRaising = true;
    const { writes, logger, engineVersion: own } = this.#parts;
    logger.info({ from: this.#cluster, to: own }, "setting the cluster's engine version");
    const ended = (): void => {
      this.#isRaising = false;
    };
    writes.set(
      { name: ENGINE_VERSION, value: own, timeoutMs: RAISE_MS_MAX, user: "" },
      { done: ended, failed: ended },
    );
  }

  // --- requests of operators --------------------------------------------------------------------------------------

  /** Only on the leader. */
  upgrade({ version, majority, timeoutMs, user, token }: UpgradeCall, sink: UpgradeSink): void {
    const { environment, writes, logger } = this.#parts;
    const chosen = version === "" ? this.#candidate() : version;
    if (typeof chosen !== "string") return environment.defer(() => sink.failed(chosen));
    const problem = this.#upgradeProblem(chosen, majority);
    if (problem !== null) return environment.defer(() => sink.failed(problem));
    const before = this.#cluster ?? "";
    if (chosen === before) return environment.defer(() => sink.done(chosen, before));
    logger.info({ from: before, to: chosen }, "an operator sets the cluster's engine version");
    writes.set(
      { name: ENGINE_VERSION, value: chosen, timeoutMs, user, token },
      {
        done: () => sink.done(chosen, before),
        failed: (why) => sink.failed(why),
      },
    );
  }

  /** @returns the one version that voters run and the cluster does not have; the cluster's if all run that */
  #candidate(): string | Failure {
    const others = new Set(
      this.#voters().flatMap((id) => {
        const version = this.#connectedVersion(id);
        return version === null || version === this.#cluster ? [] : [version];
      }),
    );
    const [first = this.#cluster, second] = others;
    if (first === null) return failure("REFUSED", `no voter reports its version: ${this.#list()}`);
    if (second === undefined) return first;
    return failure("REFUSED", `voters run several versions: ${this.#list()}; name one with --to`);
  }

  #upgradeProblem(version: string, majority: boolean): Failure | null {
    const isMet = this.#voters().every((id) => this.#connectedVersion(id) === version);
    if (isMet || (majority && this.#isMajority(version))) return null;
    const lacking = majority ? "no majority of the voters runs" : "not every voter runs";
    const wayOut = majority
      ? "start more voters with it first"
      : "start the others with it first, or, if a majority has it, give --majority";
    return failure("REFUSED", `${lacking} ${version}: ${this.#list()}; ${wayOut}`);
  }

  #list(): string {
    const voters = this.#voters().map((id) => {
      const version = this.#versionOf(id) ?? "a program that reports no version";
      return this.#isConnected(id) ? `node ${id} runs ${version}` : `node ${id} is not connected`;
    });
    return voters.join(", ");
  }

  // --- versions of the nodes --------------------------------------------------------------------------------------

  get #isFit(): boolean {
    const own = this.#parts.engineVersion;
    return this.#cluster === null || this.#cluster === own;
  }

  #voters(): readonly NodeId[] {
    return voterIds(this.#parts.raft.status().configuration);
  }

  #isConnected(id: NodeId): boolean {
    return id === this.#parts.id || this.#parts.peers.view(id) !== null;
  }

  /** Returns a node's last known version, or null if it is unknown. */
  #versionOf(id: NodeId): string | null {
    return id === this.#parts.id ? this.#parts.engineVersion : this.#parts.peers.versionOf(id);
  }

  /** Returns a node's version, or null if the node is not connected. */
  #connectedVersion(id: NodeId): string | null {
    return this.#isConnected(id) ? this.#versionOf(id) : null;
  }

  /** True if all voters run this version. Disconnected ones count with their last known version. */
  #isUnanimous(version: string): boolean {
    return this.#voters().every((id) => this.#versionOf(id) === version);
  }

  #isMajority(version: string): boolean {
    const { configuration } = this.#parts.raft.status();
    const runs = new Map(
      voterIds(configuration).map((id) => [id, this.#connectedVersion(id) === version]),
    );
    return quorumTally(configuration, runs) === "won";
  }
}
