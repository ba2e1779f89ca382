/** The node that served a read, and how fresh it is. */

import { LAG_NEVER } from "../../wire/sql-codec.ts";

export interface Served {
  /** Id of the node. */
  readonly node: number;
  /** The read sees the effects of all log entries up to this one, at least: a token for session reads. */
  readonly index: number;
  /**
   * Upper bound of the node's delay behind acknowledged writes, in milliseconds; null if unknown. A linearizable read
   * sees everything that was acknowledged before it began, whatever this is.
   */
  readonly lagMs: number | null;
}

interface ServedOnWire extends Served {
  readonly lagMs: number;
}

export function servedOf({ node, index, lagMs }: ServedOnWire): Served {
  return { node, index, lagMs: lagMs === LAG_NEVER ? null : lagMs };
}
