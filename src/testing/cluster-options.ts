/** Options of a test cluster and of its methods, with their checks. */

import { inspect } from "node:util";
import { type ConnectOptions, integerIn, invalid } from "../client/options.ts";
import { checkNames } from "../model/option-names.ts";

export interface TestClusterOptions {
  /** Default 3, range 1 to 30. */
  readonly nodes?: number | undefined;
  /** Further flags of `balsa serve`. */
  readonly args?: readonly string[] | undefined;
  readonly env?: NodeJS.ProcessEnv | undefined;
  /** Encrypts all connections, with certificates in the subdirectory `certs`. Default false. */
  readonly tls?: boolean | undefined;
  /**
   * Connects the nodes without the proxies that `partition`, `cut` and `slow` need, for measurements of speed. Default false.
   */
  readonly directConnections?: boolean | undefined;
  /** Default: a new directory under the system's temporary one, removed by `stop()`. */
  readonly dir?: string | undefined;
}

export interface TestConnectOptions extends Partial<ConnectOptions> {
  /**
   * Runs the function of each transaction with `retries` twice: the first run is discarded, as after a conflict. Shows functions
   * that have side effects. Default false.
   */
  readonly repeatTransactions?: boolean | undefined;
}

const NODES_MAX = 30;
const START_NAMES = ["nodes", "args", "env", "tls", "directConnections", "dir"];

/** Connections that one node opens to another. */
export interface LinkOptions {
  /** Id of the node that opens them. Default: every node. */
  readonly from?: number | undefined;
  /** Id of the node that accepts them. Default: every node. */
  readonly to?: number | undefined;
}

export const LINK_NAMES = ["from", "to"];

/** At least one of `delayMs` and `stallChance`. */
export interface SlowOptions extends LinkOptions {
  /** Time by which everything arrives later, in milliseconds, 0 to 60 000. Default 0. */
  readonly delayMs?: number | undefined;
  /**
   * Probability that a packet is lost, from 0 to 1. TCP sends it again, so a loss means that the connection stalls for 200 ms.
   * Default 0.
   */
  readonly stallChance?: number | undefined;
}

const SLOW_NAMES = ["delayMs", "stallChance", ...LINK_NAMES];

const DELAY_MS_MAX = 60_000;

/** @returns the number of nodes */
export function checkStart(options: TestClusterOptions): number {
  checkNames("TestCluster.start", options, START_NAMES);
  const { nodes = 3, args = [], tls = false, directConnections = false } = options;
  if (!Array.isArray(args) || !args.every((arg) => typeof arg === "string")) {
    throw invalid("args", 'must be a list of strings, as in ["--log-format", "json"]');
  }
  if (typeof tls !== "boolean") throw invalid("tls", "must be true or false");
  if (typeof directConnections !== "boolean") {
    throw invalid("directConnections", "must be true or false");
  }
  return integerIn("nodes", nodes, 1, NODES_MAX);
}

export function checkSlow(options: SlowOptions): void {
  checkNames("slow", options, SLOW_NAMES);
  const { delayMs = 0, stallChance = 0 } = options;
  if (options.delayMs === undefined && options.stallChance === undefined) {
    throw invalid("delayMs", "or stallChance is needed, as in slow({ delayMs: 50 })");
  }
  integerIn("delayMs", delayMs, 0, DELAY_MS_MAX);
  if (typeof stallChance !== "number" || !(stallChance >= 0 && stallChance <= 1)) {
    throw invalid("stallChance", `must be a number from 0 to 1, not ${inspect(stallChance)}`);
  }
}
