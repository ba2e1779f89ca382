/** The public interface for apps that run a node in their process: the import "balsa/embedded". */

export { EmbeddedNode, openNode } from "./embedded-node.ts";
export type { EmbeddedNodeOptions } from "./embedded-options.ts";
export { LocalDatabase, LocalQuery, LocalStatement } from "./local-database.ts";
