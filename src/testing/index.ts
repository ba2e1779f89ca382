/** The package's entry "balsa/testing": a real cluster for the tests of services. */

export { NodeProcess, type NodeProcessOptions } from "../service/node-process.ts";
export {
  type LinkOptions,
  leaderOf,
  type SlowOptions,
  TestCluster,
  type TestClusterOptions,
  type TestConnectOptions,
} from "./cluster.ts";
export { record } from "./recorded-database.ts";
export { assertNoStaleReads } from "./stale-reads.ts";
