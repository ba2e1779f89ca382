/** Entry point "balsa/shards": spreads named databases over several clusters. */

export { connectShards } from "./connect-shards.ts";
export type { MoveOptions, MoveProgress, PlannedMove } from "./move.ts";
export {
  type RebalanceOptions,
  type RebalanceResult,
  ShardAdmin,
  type ShardsStatus,
} from "./shard-admin.ts";
