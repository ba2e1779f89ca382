/** Runs all checkers and passes the events to them. */

import type { Effects } from "../../../src/raft/effect.ts";
import type { EntryId, HardState, LogIndex, NodeId } from "../../../src/raft/entry.ts";
import type { Message } from "../../../src/raft/message.ts";
import { AttestedDurability, type WorstCase } from "./attested-durability.ts";
import { CommittedLedger } from "./committed-ledger.ts";
import { CommittedOnQuorum } from "./committed-on-quorum.ts";
import { ConfigurationChain, isQuorum } from "./configuration-chain.ts";
import { DurableLogs } from "./durable-logs.ts";
import { ElectionSafety } from "./election-safety.ts";
import { EngineVersionRule } from "./engine-version.ts";
import { IndexOrder } from "./index-order.ts";
import { LeaderCompleteness } from "./leader-completeness.ts";
import { LogMatching } from "./log-matching.ts";
import { LogTime } from "./log-time.ts";
import { Monotony } from "./monotony.ts";
import { OneVote } from "./one-vote.ts";
import { ProgressTruth } from "./progress-truth.ts";
import { QueueBounds } from "./queue-bounds.ts";
import { StateMachineSafety } from "./state-machine-safety.ts";
import type { Checker, NodeView } from "./view.ts";
import { WholeChains } from "./whole-chains.ts";

export interface RefereeParts {
  readonly founders: readonly NodeId[];
  /** Returns whether a node has lost data and has not been readmitted yet. */
  isDamaged(id: NodeId): boolean;
  /** Returns the log as a power cut would leave it right now. */
  worstCase(id: NodeId): WorstCase | null;
  /** Returns the last entry that has been checkpointed into the database file. */
  checkpointOf(id: NodeId): LogIndex;
}

export class Referee {
  readonly disks = new DurableLogs();
  readonly elections = new ElectionSafety();
  readonly ledger = new CommittedLedger();
  readonly versions = new EngineVersionRule();
  readonly chains = new WholeChains();
  readonly configurations: ConfigurationChain;
  readonly #parts: RefereeParts;
  readonly #checkers: readonly Checker[];

  constructor(parts: RefereeParts) {
    this.#parts = parts;
    const { disks, ledger } = this;
    const isDamaged = (id: NodeId) => parts.isDamaged(id);
    this.configurations = new ConfigurationChain(ledger, parts.founders);
    const times = new LogTime();
    ledger.onCommitted = (index, { change }, entry) => {
      this.versions.committed(entry);
      this.chains.committed(entry);
      times.committed(entry);
      if (change !== null) this.configurations.committed(index, change);
    };
    // Order matters, because later checkers depend on earlier ones such as the ledger.
    this.#checkers = [
      // A leader's version must be known before its proposals are committed.
      this.versions,
      ledger,
      this.elections,
      this.configurations,
      new OneVote(),
      new LogMatching(),
      new LeaderCompleteness(ledger),
      new StateMachineSafety(),
      new CommittedOnQuorum(disks, isDamaged),
      new Monotony(),
      new AttestedDurability(disks, (id) => parts.worstCase(id)),
      new IndexOrder((id) => parts.checkpointOf(id)),
      new ProgressTruth(disks, isDamaged),
      new QueueBounds(),
      this.chains,
    ];
  }

  /**
   * Whether a majority of the voters has durably recorded that the last configuration change is
   * committed. Until then, a node that is unaware of the commit needs a quorum of the previous
   * configuration (pitfall C4).
   */
  get isLastChangeKnown(): boolean {
    const { index, configuration } = this.configurations.last;
    const knowing = [...configuration.voters, ...configuration.outgoing].filter((id) => {
      return Math.max(this.disks.of(id).commitIndex, this.#parts.checkpointOf(id)) >= index;
    });
    return isQuorum(configuration, knowing);
  }

  stepped(node: NodeView, effects: Effects): void {
    for (const checker of this.#checkers) checker.stepped?.(node, effects);
  }

  sent(node: NodeView, message: Message): void {
    for (const checker of this.#checkers) checker.sent?.(node, message);
  }

  started(node: NodeView, hardState: HardState): void {
    for (const checker of this.#checkers) checker.started?.(node, hardState.currentTerm);
    this.disks.opened(node.id, node.log, hardState);
  }

  applied(node: NodeView, index: LogIndex, digest: number | null): void {
    for (const checker of this.#checkers) checker.applied?.(node, index, digest);
  }

  exchanged(node: NodeView, index: LogIndex): void {
    for (const checker of this.#checkers) checker.exchanged?.(node, index);
  }

  compacting(node: NodeView, index: LogIndex): void {
    for (const checker of this.#checkers) checker.compacting?.(node, index);
  }

  installing(node: NodeView, base: EntryId): void {
    for (const checker of this.#checkers) checker.installing?.(node, base);
  }

  damaged(id: NodeId): void {
    for (const checker of this.#checkers) checker.damaged?.(id);
    this.disks.lost(id);
  }
}
