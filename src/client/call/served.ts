/** Describes which node served a read and how fresh its data was. */

import { LAG_NEVER } from "../../wire/sql-codec.ts";

export interface Served {
  /** ID of the node that served the read. */
  readonly node: number;
  /**
   * The read saw at least all log entries up to this index. It can be passed as `atLeast` to
   * session reads.
   */
  readonly index: number;
  /**
   * Upper bound on how far the node lagged behind acknowledged writes, in milliseconds, or null if
   * unknown. Regardless of this value, a linearizable read sees every write that was acknowledged
   * before it began.
   */
  readonly lagMs: number | null;
}

interface ServedOnWire extends Served {
  readonly lagMs: number;
}

export function servedOf({ node, index, lagMs }: ServedOnWire): Served {
  return { node, index, lagMs: lagMs === LAG_NEVER ? null : lagMs };
}
