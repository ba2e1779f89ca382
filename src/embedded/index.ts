/** The `balsa/embedded` entry point, for applications that run a node in their own process. */

export { type FoundOptions, foundCluster } from "../server/founding.ts";
export { EmbeddedNode, openNode } from "./embedded-node.ts";
export type { EmbeddedNodeOptions } from "./embedded-options.ts";
export { LocalDatabase } from "./local-database.ts";
