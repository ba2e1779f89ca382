/**
 * The durations of the leader's lease, which lets it answer linearizable reads without a round of
 * heartbeats (docs/decisions/reads.md#leases). All nodes and clients must agree on them.
 */

/** How long a node's votes are delayed after it has confirmed a round. */
export const VOTE_DELAY_MS = 30;

/** How long the leader and a client rely on a round. The margin allows for clock drift. */
export const LEASE_MS = 27;
