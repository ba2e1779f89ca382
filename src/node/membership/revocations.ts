/**
 * Revokes the certificates of removed members, so that a discarded machine or its key cannot send
 * Raft messages (docs/decisions/consensus.md#unknown-ids).
 */

import type { Identity } from "../../ports/log.ts";
import type { Transport } from "../../ports/transport.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import type { PeerDirectory } from "./peer-directory.ts";
import type { PeerTrust } from "./peer-trust.ts";

export interface RevocationsParts {
  readonly transport: Pick<Transport, "revoke">;
  readonly peers: Pick<PeerDirectory, "isInvited">;
  readonly trust: Pick<PeerTrust, "isVouchedFor">;
  readonly raft: { status(): Pick<RaftStatus, "configuration" | "commitIndex"> };
  identity(): Pick<Identity, "votesFrom">;
}

export class Revocations {
  readonly #parts: RevocationsParts;

  constructor(parts: RevocationsParts) {
    this.#parts = parts;
  }

  /** Updates the set of revoked certificates. Called periodically. */
  sweep(): void {
    const { transport, peers, trust, raft, identity } = this.#parts;
    const { configuration, commitIndex } = raft.status();
    // A new node that is applying the log passes through configurations that are long out of date.
    const removed = commitIndex < identity().votesFrom ? [] : configuration.removed;
    // This node may not know yet that a removed id was added again.
    transport.revoke(removed.filter((id) => !trust.isVouchedFor(id) && !peers.isInvited(id)));
  }
}
