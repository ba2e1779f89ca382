/** Entry point "balsa/shards": tools for data that is spread over many databases and clusters. */

export { connectShards } from "./connect-shards.ts";
export { type GatherOptions, gather } from "./gather.ts";
export type { MoveOptions, MoveProgress, PlannedMove } from "./move.ts";
export {
  type RebalanceOptions,
  type RebalanceResult,
  ShardAdmin,
  type ShardsStatus,
} from "./shard-admin.ts";
