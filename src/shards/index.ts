/** Entry point "balsa/shards": tools for data that is spread over many databases. */

export { type GatherOptions, gather } from "./gather.ts";
