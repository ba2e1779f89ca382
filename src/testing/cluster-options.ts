/** Options of a test cluster and of its methods, with their checks. */

import * as v from "valibot";
import { type ConnectOptions, invalid } from "../client/options.ts";
import {
  BOOLEAN,
  integer,
  number,
  parseStrictOptions,
  STRING,
  withMessage,
} from "../model/validation.ts";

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

const START_OPTIONS = {
  nodes: v.optional(integer(1, 30), 3),
  args: v.optional(
    withMessage(v.array(STRING), 'must be a list of strings, as in ["--log-format", "json"]'),
  ),
  env: v.optional(v.unknown()),
  tls: v.optional(BOOLEAN),
  directConnections: v.optional(BOOLEAN),
  dir: v.optional(STRING),
};

const SLOW_OPTIONS = {
  delayMs: v.optional(integer(0, 60_000)),
  stallChance: v.optional(number(0, 1)),
  from: v.optional(v.unknown()),
  to: v.optional(v.unknown()),
};

/** Validates the options of `TestCluster.start` and returns the number of nodes. */
export function checkStart(options: TestClusterOptions): number {
  return parseStrictOptions("TestCluster.start", START_OPTIONS, options).nodes;
}

export function checkSlow(options: SlowOptions): void {
  const { delayMs, stallChance } = parseStrictOptions("slow", SLOW_OPTIONS, options);
  if (delayMs === undefined && stallChance === undefined) {
    throw invalid("delayMs", "or stallChance is needed, as in slow({ delayMs: 50 })");
  }
}
