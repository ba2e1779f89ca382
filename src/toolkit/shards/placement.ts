/**
 * Weighted rendezvous hashing (Schindelhauer and Schomaker, "Weighted Distributed Hash Tables",
 * 2005).
 */

import { createHash } from "node:crypto";
import { BalsaError } from "../../model/errors.ts";

/** A database's row in the directory. */
export interface Placement {
  readonly version: number;
  readonly name: string;
  readonly shard: string;
  /** The database's identity, which its shard's catalog has too. */
  readonly id: string;
  /** 0 while the name is only reserved. */
  readonly created: 0 | 1;
  readonly pinned: 0 | 1;
}

const HASH_BYTES = 6;

/**
 * Returns the shard with the highest score for a database. A score does not depend on the other
 * shards, so adding one moves databases only to it. Changing this function would move most
 * databases at the next rebalance.
 *
 * @throws BalsaError REFUSED if all weights are 0
 */
export function place<S extends { readonly name: string; readonly weight: number }>(
  database: string,
  shards: readonly S[],
): S {
  let [best, bestScore]: [S | null, number] = [null, 0];
  for (const shard of shards) {
    const hash = createHash("sha256").update(`${shard.name}/${database}`).digest();
    const uniform = (hash.readUIntBE(0, HASH_BYTES) + 0.5) / 256 ** HASH_BYTES;
    const score = -shard.weight / Math.log(uniform);
    if (score > bestScore) [best, bestScore] = [shard, score];
  }
  if (best !== null) return best;
  throw new BalsaError("REFUSED", "no shard would accept databases: add one with balsa shards add");
}
