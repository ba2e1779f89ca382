/**
 * Revokes the certificates of removed members, so that a discarded machine or its key cannot send Raft messages
 * (docs/decisions/membership.md).
 */

import type { Identity } from "../../ports/log.ts";
import type { Transport } from "../../ports/transport.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import type { CurrentMembers } from "../../wire/generated/messages.ts";
import type { PeerDirectory } from "./peer-directory.ts";

export interface RevocationsParts {
  readonly transport: Pick<Transport, "revoke">;
  readonly peers: Pick<PeerDirectory, "isInvited">;
  status(): Pick<RaftStatus, "configuration" | "commitIndex">;
  identity(): Pick<Identity, "votesFrom">;
}

export class Revocations {
  readonly #parts: RevocationsParts;
  /** The newest configuration that a peer has reported. */
  #reported: CurrentMembers = { index: 0, ids: [] };

  constructor(parts: RevocationsParts) {
    this.#parts = parts;
  }

  /** Records a peer's member list, since this node may not know that a removed node was re-added and is now the leader. */
  peerReported(current: CurrentMembers): void {
    if (current.index > this.#reported.index) this.#reported = current;
  }

  /** Updates the set of revoked certificates. Called periodically. */
  sweep(): void {
    const { transport, peers, status, identity } = this.#parts;
    const { configuration, commitIndex } = status();
    // A new node that is replaying the log passes through configurations that are long out of date.
    const removed = commitIndex < identity().votesFrom ? [] : configuration.removed;
    const readded = this.#reported.index > configuration.index ? this.#reported.ids : [];
    transport.revoke(removed.filter((id) => !readded.includes(id) && !peers.isInvited(id)));
  }
}
