/**
 * Creates and connects the components that decide which cluster this node belongs to, and which
 * peers it accepts.
 */

import type { Failure } from "../../model/errors.ts";
import type { Identity } from "../../ports/log.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import { memberIds } from "../../raft/quorum.ts";
import type { Availability } from "../availability.ts";
import type { NodeConfig, NodeParts } from "../config.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import { Formation } from "./formation.ts";
import { Membership, type MembershipParts } from "./membership.ts";
import { OtherClusters } from "./other-clusters.ts";
import type { PeerDirectory } from "./peer-directory.ts";
import { PeerTrust } from "./peer-trust.ts";
import { Revocations } from "./revocations.ts";
import { RollbackDetection } from "./rollback-detection.ts";

interface MembersParts extends Pick<MembershipParts, "images"> {
  readonly peers: PeerDirectory;
  readonly raft: RaftLoop;
  readonly driver: WriterDriver;
  readonly availability: Availability;
  isStopped(): boolean;
  notLeader(): Failure;
  formed(): void;
  withdraw(reason: string): void;
}

export class Members {
  /** The identity that is durable in the log. */
  identity: Identity;
  readonly trust: PeerTrust;
  readonly formation: Formation;
  readonly membership: Membership;
  readonly revocations: Revocations;
  readonly others: OtherClusters;
  readonly rollbacks: RollbackDetection;
  readonly #id: NodeId;
  readonly #raft: RaftLoop;

  constructor(
    { id, electionMs, peers: listed, members }: NodeConfig,
    { environment, logger, log, transport, founding }: NodeParts,
    parts: MembersParts,
  ) {
    const { peers, raft, driver, availability, isStopped, notLeader, formed, withdraw } = parts;
    this.#id = id;
    this.#raft = raft;
    this.identity = log.identity;
    const identity = () => this.identity;
    const view = { peers, raft, identity };
    const io = { environment, logger, transport };
    this.trust = new PeerTrust({ id, listed, electionMs, ...view, ...io });
    this.formation = new Formation({
      ...io,
      founding,
      members,
      log,
      identity,
      formed,
      trust: this.trust,
      store: (next, done) =>
        log.setIdentity(next, () => {
          if (isStopped()) return;
          this.identity = next;
          done();
        }),
      setUnavailable: (reason, logLevel) => availability.set("formation", reason, logLevel),
    });
    this.membership = new Membership({
      ...view,
      ...io,
      id,
      electionMs,
      driver,
      notLeader,
      images: parts.images,
      setUnavailable: (reason) => availability.set("removed", reason),
    });
    this.revocations = new Revocations({ ...view, transport, trust: this.trust });
    this.others = new OtherClusters({
      id,
      clusterId: () => (this.identity.phase === "formed" ? this.identity.clusterId : null),
      isMember: (other) => this.has(other),
      knowsMembers: () => raft.isStarted,
      changed: () => availability.set("replaced", this.others.unavailableReason),
    });
    this.rollbacks = new RollbackDetection({ electionMs, logger, log, withdraw, raft, peers });
  }

  /**
   * The log index that the cluster had reached when this node joined it, or Infinity if it has not
   * joined yet. The node serves no reads until it has applied this entry.
   */
  get joinIndex(): LogIndex {
    const { phase, votesFrom } = this.identity;
    if (phase !== "formed") return Number.POSITIVE_INFINITY;
    return Math.max(1, votesFrom, this.membership.rejoinedAt);
  }

  has(id: NodeId): boolean {
    if (id === this.#id) return !this.membership.isRemoved;
    const isListed = memberIds(this.#raft.status().configuration).includes(id);
    return isListed && (!this.#raft.isStarted || this.trust.trusts(id));
  }
}
