/** Types and validation for the options of a test cluster and its methods. */

import * as v from "valibot";
import { type ConnectOptions, invalid } from "../client/options/options.ts";
import {
  BOOLEAN,
  integer,
  number,
  parseStrictOptions,
  STRING,
  withMessage,
} from "../model/validation.ts";

export interface TestClusterOptions {
  /** Number of nodes. Default 3, range 1 to 30. */
  readonly nodes?: number | undefined;
  /** Additional flags for `balsa serve`. */
  readonly args?: readonly string[] | undefined;
  /** The path of the procedure module that the nodes load, as with `balsa serve --procedures`. */
  readonly procedures?: string | undefined;
  readonly env?: NodeJS.ProcessEnv | undefined;
  /** Encrypts all connections, with certificates in the subdirectory `certs`. Default false. */
  readonly tls?: boolean | undefined;
  /**
   * Connects the nodes directly, for benchmarks. This bypasses the proxies that `partition`, `cut`
   * and `slow` need. Default false.
   */
  readonly directConnections?: boolean | undefined;
  /**
   * Directory for the cluster's files. Defaults to a new temporary directory, which `stop()`
   * removes.
   */
  readonly dir?: string | undefined;
}

export interface TestConnectOptions extends Partial<ConnectOptions> {
  /**
   * If a transaction has `retries`, runs its function twice and discards the first run as if it had
   * conflicted. This exposes functions with side effects. Default false.
   */
  readonly repeatTransactions?: boolean | undefined;
}

/** Connections that one node opens to another. */
export interface LinkOptions {
  /** ID of the node that opens the connections. Defaults to every node. */
  readonly from?: number | undefined;
  /** ID of the node that accepts the connections. Defaults to every node. */
  readonly to?: number | undefined;
}

export const LINK_NAMES = ["from", "to"];

/** Options for `slow`. At least one of `delayMs` and `stallChance` is required. */
export interface SlowOptions extends LinkOptions {
  /** Added latency in milliseconds, from 0 to 60,000. Default 0. */
  readonly delayMs?: number | undefined;
  /**
   * Probability that a packet is lost, from 0 to 1. TCP retransmits lost packets, so each loss
   * stalls the connection for 200 ms. Default 0.
   */
  readonly stallChance?: number | undefined;
}

const START_OPTIONS = {
  nodes: v.optional(integer(1, 30), 3),
  args: v.optional(
    withMessage(v.array(STRING), 'must be a list of strings, as in ["--log-format", "json"]'),
  ),
  procedures: v.optional(STRING),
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
    throw invalid("delayMs", "or stallChance is required, as in slow({ delayMs: 50 })");
  }
}
