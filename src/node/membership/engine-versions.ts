/**
 * Determines which nodes may become leader during a rolling upgrade
 * (docs/decisions/execution.md#settings-and-versions). The cluster's engine version is stored in
 * the database and raised by a logged command. A node with a different version votes and applies
 * entries, but does not campaign while a node with the cluster's version could lead. If it is
 * elected anyway, it executes no requests and transfers leadership as soon as possible. It raises
 * the cluster's version itself only if no other node is able to lead.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { ENGINE_VERSION, otherEngineText, replacedSqliteText } from "../../model/settings.ts";
import { ANONYMOUS } from "../../model/users.ts";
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
  /** Transfers leadership to this peer. */
  handOver(to: NodeId): void;
}

/**
 * A node with a different version campaigns after this long without a leader. These delays are all
 * in election timeouts.
 */
const CAMPAIGN_AFTER = 4;
/**
 * How long to wait before raising the cluster's version. The longer delay applies if another node
 * might take over.
 */
const RAISE_AFTER = 10;
const RAISE_DESPITE_SUCCESSOR_AFTER = 24;
/** How long a new leader waits for the first responses from its followers. */
const FIRST_ANSWERS_AFTER = 0.4;
/** Interval between handover attempts. */
const RETRY_AFTER = 2;
const RAISE_MS_MAX = 10_000;

export class EngineVersions {
  readonly #parts: EngineVersionsParts;
  /** The cluster's version according to this node's database, or null if none has been set. */
  #cluster: string | null = null;
  #isEligible = true;
  /**
   * When this node started waiting for a leader with the cluster's version, or null if it is not
   * waiting.
   */
  #waitingSinceMs: number | null = null;
  /** The time of the last handover attempt to each node. */
  readonly #triedAtMs = new Map<NodeId, number>();
  #isLeader = false;
  #retryAtMs = Number.NEGATIVE_INFINITY;
  #isRaising = false;

  constructor(parts: EngineVersionsParts) {
    this.#parts = parts;
  }

  /** Records the cluster's version as stored in the database. */
  applied(version: string | null): void {
    if (version === this.#cluster) return;
    this.#cluster = version;
    const { logger, engineVersion: own } = this.#parts;
    const facts = { cluster: version, own };
    if (this.#hasClusterVersion)
      logger.info(facts, "this node is running the cluster's engine version");
    else
      logger.warn(
        facts,
        "the cluster is running a different engine version, so this node will not lead",
      );
    const replaced = replacedSqliteText(own, version ?? own);
    if (replaced !== null) logger.warn({}, replaced);
    this.sweep();
  }

  /** Whether `peer` is running the cluster's version. */
  runsClusterVersion(peer: NodeId): boolean {
    return this.#cluster === null || this.#versionOf(peer) === this.#cluster;
  }

  /** Whether this node may start an election immediately when the leader dies. */
  mayLead(): boolean {
    return this.#hasClusterVersion || this.#isUnanimous(this.#parts.engineVersion);
  }

  /** Returns the error to reject requests with, or null if this node can execute them. */
  refusal(): Failure | null {
    if (this.#cluster === null || this.#hasClusterVersion) return null;
    return failure("NO_LEADER", otherEngineText(this.#parts.engineVersion, this.#cluster));
  }

  /** Called periodically and whenever Raft's status or a version changes. */
  sweep(): void {
    const { raft, environment, electionMs } = this.#parts;
    const { role, leader, configuration } = raft.status();
    const nowMs = environment.monotonicMs();
    if (this.#hasClusterVersion || (leader !== NO_NODE && this.runsClusterVersion(leader)))
      this.#waitingSinceMs = null;
    else this.#waitingSinceMs ??= nowMs;
    if ((role === "leader") !== this.#isLeader) {
      this.#isLeader = role === "leader";
      this.#retryAtMs = Math.max(this.#retryAtMs, nowMs + FIRST_ANSWERS_AFTER * electionMs);
    }
    const waited = (nowMs - (this.#waitingSinceMs ?? nowMs)) / electionMs;
    const isEligible = this.mayLead() || waited >= CAMPAIGN_AFTER;
    if (isEligible !== this.#isEligible) {
      this.#isEligible = isEligible;
      raft.step({ kind: "eligible", mayLead: isEligible });
    }
    if (role !== "leader") return;
    if (this.#cluster === null) this.#setFirst(configuration);
    else if (!this.#hasClusterVersion) this.#leadWithOtherVersion(nowMs, waited);
  }

  /** Called when Raft has started. */
  started(): void {
    this.#parts.raft.step({ kind: "eligible", mayLead: this.#isEligible });
    this.sweep();
  }

  /** Sets the initial cluster version once every voter has reported a version. */
  #setFirst({ voters, outgoing }: Configuration): void {
    const isKnown = [...voters, ...outgoing].every((id) => this.#versionOf(id) !== null);
    if (isKnown) this.#raise();
  }

  /**
   * Transfers leadership or raises the cluster's version if this leader's differs. `waited` is
   * measured in election timeouts.
   */
  #leadWithOtherVersion(nowMs: number, waited: number): void {
    const { electionMs, engineVersion: own, handOver } = this.#parts;
    const to = this.#successor();
    const isHopeless = waited >= (to === NO_NODE ? RAISE_AFTER : RAISE_DESPITE_SUCCESSOR_AFTER);
    if (this.#isUnanimous(own) || (isHopeless && this.#isMajority(own))) return this.#raise();
    if (to === NO_NODE || nowMs < this.#retryAtMs) return;
    this.#retryAtMs = nowMs + RETRY_AFTER * electionMs;
    this.#triedAtMs.set(to, nowMs);
    handOver(to);
  }

  /**
   * Picks the least recently tried node, because a node that is reachable from this one may be
   * unable to reach a majority.
   */
  #successor(): NodeId {
    const { raft } = this.#parts;
    const status = raft.status();
    const triedAt = (peer: NodeId) => this.#triedAtMs.get(peer) ?? Number.NEGATIVE_INFINITY;
    const compatible = raft.progress().filter(({ id }) => this.runsClusterVersion(id));
    const oldest = compatible.reduce((first, { id, isReachable }) => {
      return isReachable && isVoter(status.configuration, id)
        ? Math.min(first, triedAt(id))
        : first;
    }, Number.POSITIVE_INFINITY);
    return bestSuccessor(status, compatible, (peer) => triedAt(peer) <= oldest);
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
      { name: ENGINE_VERSION, value: own, timeoutMs: RAISE_MS_MAX, user: ANONYMOUS },
      { done: ended, failed: ended },
    );
  }

  // --- operator requests -------------------------------------------------------------------------

  /** Sets the cluster's engine version. Must be called on the leader. */
  upgrade({ version, majority, timeoutMs, user, token }: UpgradeCall, sink: UpgradeSink): void {
    const { environment, writes, logger } = this.#parts;
    const chosen = version ?? this.#candidate();
    if (typeof chosen !== "string") return environment.defer(() => sink.failed(chosen));
    const problem = this.#upgradeProblem(chosen, majority);
    if (problem !== null) return environment.defer(() => sink.failed(problem));
    const before = this.#cluster ?? undefined;
    if (chosen === before) return environment.defer(() => sink.done(chosen, before));
    logger.info(
      { from: before, to: chosen },
      "setting the cluster's engine version at an operator's request",
    );
    writes.set(
      { name: ENGINE_VERSION, value: chosen, timeoutMs, user, token },
      {
        done: () => sink.done(chosen, before),
        failed: (why) => sink.failed(why),
      },
    );
  }

  /**
   * Returns the new version that the voters are running, or the cluster's version if none has been
   * upgraded. Fails if they are running more than one new version.
   */
  #candidate(): string | Failure {
    const others = new Set(
      this.#voters().flatMap((id) => {
        const version = this.#connectedVersion(id);
        return version === null || version === this.#cluster ? [] : [version];
      }),
    );
    const [first = this.#cluster, second] = others;
    if (first === null)
      return failure("REFUSED", `no voter has reported its version: ${this.#list()}`);
    if (second === undefined) return first;
    return failure(
      "REFUSED",
      `the voters are running different versions: ${this.#list()}; choose one with --to`,
    );
  }

  #upgradeProblem(version: string, majority: boolean): Failure | null {
    const isMet = this.#voters().every((id) => this.#connectedVersion(id) === version);
    if (isMet || (majority && this.#isMajority(version))) return null;
    const lacking = majority ? "a majority of the voters must run" : "not every voter is running";
    const remedy = majority
      ? "restart more voters with that version first"
      : "restart the others with that version first, or pass --majority if a majority is already running it";
    return failure("REFUSED", `${lacking} ${version}: ${this.#list()}; ${remedy}`);
  }

  #list(): string {
    const voters = this.#voters().map((id) => {
      const version = this.#versionOf(id) ?? "an unknown version";
      return this.#isConnected(id) ? `node ${id} runs ${version}` : `node ${id} is not connected`;
    });
    return voters.join(", ");
  }

  // --- node versions -----------------------------------------------------------------------------

  get #hasClusterVersion(): boolean {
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

  /**
   * Whether all voters are running this version. For disconnected voters, the last known version is
   * used.
   */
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
