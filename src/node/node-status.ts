/** Builds a node's status from the state of its components. */

import { COMMAND_VERSION_MAX } from "../model/command-versions.ts";
import { type Problem, problem } from "../model/problems.ts";
import { type ClusterSettings, changedSwitches } from "../model/settings.ts";
import type { FeedUsage } from "../ports/engine.ts";
import type { Identity } from "../ports/log.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import type { PeerHello } from "../ports/transport.ts";
import type { RaftStatus } from "../raft/effect.ts";
import { type LogIndex, NO_NODE, type NodeId, votersOnly } from "../raft/entry.ts";
import type { Message } from "../raft/message.ts";
import type { ProgressView } from "../raft/progress.ts";
import { highestId, isVoter, memberIds } from "../raft/quorum.ts";
import type { KnownLogs, LongWrite, MemberStatus } from "../wire/generated/messages.ts";
import type { NodeConfig } from "./config.ts";
import type { PeerDirectory } from "./membership/peer-directory.ts";
import { CONFIRM_MS } from "./read/read-gate.ts";

export interface NodeState {
  readonly config: NodeConfig;
  readonly identity: Identity;
  readonly raft: RaftStatus;
  /** The phase is `waiting` until Raft has started. */
  readonly phase: "waiting" | "running" | "halted";
  readonly driver: {
    readonly applied: LogIndex;
    readonly longWrite: LongWrite | undefined;
    readonly longWriteAside: LongWrite | undefined;
  };
  readonly lagMs: number;
  readonly databaseBytes: number;
  readonly feeds: FeedUsage | undefined;
  readonly peers: PeerDirectory;
  readonly progress: readonly ProgressView[];
  readonly stuck: Pick<StuckFollowers, "has">;
  readonly unavailableReason: string | null;
  readonly settings: ClusterSettings;
  readonly proceduresVersion: string | null;
}

export function describeNode(state: NodeState): LocalStatus {
  const { config, identity, raft, peers } = state;
  const { lagMs, databaseBytes, unavailableReason, settings } = state;
  const { applied: appliedIndex, longWrite, longWriteAside } = state.driver;
  const isPast = (longWrite?.index ?? 0) <= appliedIndex && lagMs <= HEARTBEATS_COUNT_MS;
  return {
    id: config.id,
    role: roleOf(state),
    term: raft.currentTerm,
    leader: raft.leader,
    leaderAddress: peers.addressOf(raft.leader) ?? undefined,
    lastIndex: raft.lastIndex,
    commitIndex: raft.commitIndex,
    appliedIndex,
    lagMs,
    longWrite: longWriteAside ?? (isPast ? undefined : longWrite),
    databaseBytes,
    feedBytes: state.feeds?.bytes,
    feedOldestMs: state.feeds?.oldestMs ?? undefined,
    // The id can still change while the cluster is forming, and clients pin the first id they see.
    clusterId: identity.phase === "forming" ? undefined : (identity.clusterId ?? undefined),
    address: config.advertise,
    members: membersOf(state),
    configurationIndex: raft.configuration.index,
    highestId: highestId(raft.configuration),
    unavailableReason: unavailableReason ?? undefined,
    engineVersion: settings.engineVersion ?? undefined,
    ownEngineVersion: config.engineVersion,
    settings: changedSwitches(settings),
    extensions:
      config.extensions.map(({ name, sha256 }) => `${name} ${sha256}`).join(", ") || undefined,
    proceduresVersion: state.proceduresVersion ?? undefined,
  };
}

export function notServingProblem(id: NodeId, reason: string): Problem {
  const fix = `follow the instructions in the message, or wait for node ${id} to repair itself`;
  return problem("NOT_SERVING", `node ${id} is not serving: ${reason}`, fix);
}

/** Builds the hello message that identifies this node to its peers. */
export function helloOf(config: NodeConfig, identity: Identity, known: KnownLogs): PeerHello {
  const { id, members, advertise, engineVersion, limits } = config;
  const { clusterId, phase, incarnation, seed, votesFrom } = identity;
  return {
    ...{ id, clusterId, phase, members, incarnation, seed, votesFrom, engineVersion, known },
    address: advertise,
    memoryBytes: limits.memoryBytes,
    commandVersion: COMMAND_VERSION_MAX,
  };
}

function membersOf({ config, raft, peers, progress, stuck, phase }: NodeState): MemberStatus[] {
  const { configuration } = raft;
  const { voters, records } = configuration;
  const ids = phase === "waiting" ? config.members : memberIds(configuration);
  return ids.map((id) => {
    const peer = progress.find((one) => one.id === id);
    const isIn = phase === "waiting" || voters.includes(id);
    return {
      id,
      address: peers.addressOf(id) ?? undefined,
      role: isIn ? "voter" : isVoter(configuration, id) ? "leaving" : "learner",
      awaitsVote: records.find((record) => record.id === id)?.awaitsVote === true,
      // While a new cluster is forming, count peers as connected even though they have not reached
      // the `formed` phase.
      connected:
        id === config.id || (phase === "waiting" ? peers.view(id) !== null : peers.isConnected(id)),
      matchIndex: peer?.matchIndex ?? 0,
      caughtUp: peer?.isCaughtUp === true,
      stuck: stuck.has(id),
      engineVersion: id === config.id ? config.engineVersion : (peers.versionOf(id) ?? undefined),
    };
  });
}

function roleOf({ phase, identity, raft }: NodeState): LocalStatus["role"] {
  if (phase === "halted") return "halted";
  if (phase === "waiting") return identity.phase === "forming" ? "forming" : "blank";
  return raft.role === "preCandidate" ? "candidate" : raft.role;
}

/** Returns the status to report before Raft has started. */
export function idleStatus(id: NodeId, members: readonly NodeId[]): RaftStatus {
  return {
    id,
    role: "follower",
    currentTerm: 0,
    votedFor: NO_NODE,
    leader: NO_NODE,
    commitIndex: 0,
    lastIndex: 0,
    lastTerm: 0,
    configuration: votersOnly(members),
    isStalled: false,
  };
}

/** How long heartbeats count after a message with the leader's actual commit index. */
const HEARTBEATS_COUNT_MS = 2 * CONFIRM_MS;

/**
 * Measures how far a follower lags behind its leader, for the status.
 * The estimate ignores message latency, so reads rely on the read gate instead.
 */
export class ReplicaLag {
  #caughtUpAtMs = Number.NEGATIVE_INFINITY;
  /**
   * The earliest reported leader commit index that this node has not applied yet, and when it was
   * reported.
   */
  #behind: { index: LogIndex; atMs: number } | null = null;
  /** The highest commit index that a leader has reported, and when one last reported it in full. */
  #commitIndex: LogIndex = 0;
  #reportedAtMs = Number.NEGATIVE_INFINITY;

  received(message: Message, applied: LogIndex, nowMs: number): void {
    const { kind } = message;
    if (kind === "AppendEntries" || kind === "ReadIndexResult") this.#reportedAtMs = nowMs;
    // A heartbeat's index never exceeds this node's log, however far ahead the leader is.
    else if (kind !== "Heartbeat" || nowMs - this.#reportedAtMs > HEARTBEATS_COUNT_MS) return;
    const reported = kind === "ReadIndexResult" ? message.index : message.leaderCommit;
    const index = Math.max(this.#commitIndex, reported);
    this.#commitIndex = index;
    if (index > applied) this.#behind ??= { index, atMs: nowMs };
    else if (index === applied) this.#caughtUpAtMs = nowMs;
  }

  applied(index: LogIndex): void {
    if (this.#behind === null || index < this.#behind.index) return;
    this.#caughtUpAtMs = Math.max(this.#caughtUpAtMs, this.#behind.atMs);
    this.#behind = null;
  }

  /** Returns the lag in milliseconds, or -1 if this node has never been up to date. */
  lagMs(nowMs: number): number {
    const lagMs = nowMs - this.#caughtUpAtMs;
    return Number.isFinite(lagMs) ? Math.round(lagMs) : -1;
  }
}

const STUCK_MS = 5_000;

/**
 * Detects followers that are missing entries and making no progress. Their lag does not reveal
 * this, because heartbeats only refer to entries that the follower already has.
 */
export class StuckFollowers {
  #waiting = new Map<NodeId, { readonly matchIndex: LogIndex; readonly sinceMs: number }>();
  #nowMs = 0;

  /** Must be called periodically. `progress` is empty unless this node is the leader. */
  observe(progress: readonly ProgressView[], commitIndex: LogIndex, nowMs: number): void {
    const before = this.#waiting;
    this.#waiting = new Map();
    this.#nowMs = nowMs;
    for (const { id, matchIndex } of progress) {
      if (matchIndex >= commitIndex) continue;
      const known = before.get(id);
      this.#waiting.set(
        id,
        known?.matchIndex === matchIndex ? known : { matchIndex, sinceMs: nowMs },
      );
    }
  }

  has(id: NodeId): boolean {
    return this.#nowMs - (this.#waiting.get(id)?.sinceMs ?? this.#nowMs) >= STUCK_MS;
  }
}
