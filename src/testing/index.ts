/** The "balsa/testing" entry point: a real cluster for testing services. */

export { NodeProcess, type NodeProcessOptions } from "../server/node-process.ts";
export { TestCluster } from "./cluster.ts";
export type {
  LinkOptions,
  SlowOptions,
  TestClusterOptions,
  TestConnectOptions,
} from "./cluster-options.ts";
export { leaderOf } from "./cluster-view.ts";
export { record } from "./recorded-database.ts";
export { assertNoStaleReads } from "./stale-reads.ts";
