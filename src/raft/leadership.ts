/** The state that a node has only while it is the leader. */

import type { RaftOptions } from "./effect.ts";
import type { Configuration, EntryId, LogIndex, NodeId } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import { PendingBytes } from "./pending-bytes.ts";
import { Progress } from "./progress.ts";
import { isLearner, memberIds } from "./quorum.ts";
import { LeaderReads } from "./read-index.ts";

export class Leadership {
  /** The first entry of this leader's term. */
  readonly noop: EntryId;
  readonly reads: LeaderReads;
  readonly uncommitted = new PendingBytes();
  /** The last entry that may be an uncommitted configuration change. */
  pendingChange: LogIndex;
  /**
   * True after a configuration change, until a later entry is proposed that makes a majority
   * durably record the change as committed.
   */
  hasUnconfirmedChange = false;
  /** The target of a leadership transfer, or NO_NODE if there is none. */
  transferee: NodeId = NO_NODE;
  /** All members, sorted by id. Includes this node if it is a member. */
  peers: readonly Progress[] = [];
  readonly #byId = new Map<NodeId, Progress>();
  /** The incarnation of each member that has a record. */
  #incarnations: ReadonlyMap<NodeId, string | null> = new Map();
  readonly #options: RaftOptions;

  constructor(options: RaftOptions, noop: EntryId) {
    this.#options = options;
    this.noop = noop;
    this.pendingChange = noop.index - 1;
    this.reads = new LeaderReads(options.maxPendingReads);
  }

  progressOf(id: NodeId): Progress | undefined {
    return this.#byId.get(id);
  }

  /**
   * Adopts the members of a configuration. Existing members keep their progress. New members, and
   * members with a new incarnation, start in the probe state at `nextIndex` (traps C9, A12).
   *
   * @param start.isActive whether new members count as active until the next quorum check
   */
  updatePeers(
    configuration: Configuration,
    start: { readonly nextIndex: LogIndex; readonly isActive: boolean },
  ): void {
    const ids = memberIds(configuration);
    const incarnations = new Map(configuration.records.map((one) => [one.id, one.incarnation]));
    for (const id of [...this.#byId.keys()]) {
      const isAnother = incarnations.get(id) !== this.#incarnations.get(id);
      if (!ids.includes(id) || (isAnother && incarnations.has(id))) this.#byId.delete(id);
    }
    this.#incarnations = incarnations;
    this.peers = ids.map((id) => {
      const peer = this.#byId.get(id) ?? new Progress(id, start, this.#options);
      peer.isLearner = isLearner(configuration, id);
      this.#byId.set(id, peer);
      return peer;
    });
  }
}
