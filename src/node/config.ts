/** The options of a node, with units, defaults and checks. */

import * as v from "valibot";
import { BalsaError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import { DEFAULT_LIMITS, LIMITS_MAX, type Limits } from "../model/limits.ts";
import type { Problem } from "../model/problems.ts";
import { AUTO_VACUUM, type AutoVacuum } from "../model/settings.ts";
import { integer, number, oneOf, parseOptions, STRING } from "../model/validation.ts";
import type { Engine } from "../ports/engine.ts";
import type { DataDisk, Environment, Logger } from "../ports/environment.ts";
import type { Log, LogHold } from "../ports/log.ts";
import type { Compactor, ContentReader, SnapshotFetcher } from "../ports/snapshot.ts";
import type { Transport } from "../ports/transport.ts";
import type { NodeId } from "../raft/entry.ts";
import type { CompactionLimits } from "./snapshot/compaction.ts";

export interface NodeOptions {
  readonly id: NodeId;
  /** Directory of this node alone. Made if it is missing. */
  readonly dir: string;
  /** HOST:PORT of each founding voter, this node included. */
  readonly peers: ReadonlyMap<NodeId, string>;
  /** Waits until an existing cluster adds this node, instead of forming one with `peers`. Default false. */
  readonly join?: boolean;
  /** HOST:PORT at which clients and peers reach this node. */
  readonly advertise: string;
  /** Interval of the leader's heartbeats. Default 100, 10 to 10,000. */
  readonly heartbeatMs?: number;
  /** Election timeout of followers: random, from this to twice this. Default 500, at least 3 heartbeats. */
  readonly electionMs?: number;
  readonly limits?: Partial<Limits>;
  /** Fewest and most reader processes. Defaults 1 and 4. */
  readonly readersMin?: number;
  readonly readersMax?: number;
  /** How long a streamed read may hold its snapshot. Default 60,000, from 100. */
  readonly snapshotMsMax?: number;
  /** Bytes of WAL that such reads may hold back. Default 256 MiB, from 1 MiB. */
  readonly snapshotBytesMax?: number;
  /** Execution time of one read. Default 10,000. */
  readonly readDeadlineMs?: number;
  /** Execution time of one write on the leader. Default 30,000. */
  readonly writeDeadlineMs?: number;
  /** How long an interactive transaction may be idle, and be open. Defaults 30,000 and 120,000. */
  readonly transactionIdleMs?: number;
  readonly transactionTotalMs?: number;
  /** Log entries kept from before the last checkpoint, for nodes that were away. Default 100,000; 1 to 10,000,000. */
  readonly logTailEntries?: number;
  /** Bytes of their payloads, if that is less. Default 64 MiB, 4 KiB to 1 TiB. */
  readonly logTailBytes?: number;
  /** Most bytes that a leader keeps for followers that are behind. Default 1 GiB, 4 KiB to 1 TiB. */
  readonly logHoldBytes?: number;
  /** Pause between two checks of the sealed log segments for damage. Default 3,600,000; 0: never. */
  readonly scrubIntervalMs?: number;
  /** Between two comparisons of the whole content of all nodes, which find and repair damage. Default 24; 0: never. */
  readonly contentCheckHours?: number;
  /** The app reads this node's file itself, so entries are applied without much delay. Default false. */
  readonly isReadLocally?: boolean;
  /**
   * Free bytes on the disk below which this node takes no writes and leads only if no other can. Default 64 MiB, up to
   * 1 TiB; 0: only when there are none left.
   */
  readonly minFreeBytes?: number;
  /** Where the cluster is backed up continuously: `file:///DIR` or `s3://BUCKET/PREFIX`. Default: nowhere. */
  readonly archive?: string;
  /** Longest time that a write waits for its upload there. Default 10,000, from 100. */
  readonly archiveIntervalMs?: number;
  /** Most bytes of the log that are kept until they are archived. Default 4 GiB, 4 KiB to 1 TiB. */
  readonly archiveHoldBytes?: number;
  /** Days of which every moment can be restored; older parts of the archive are removed. Default 0: nothing is. */
  readonly archiveKeepDays?: number;
  /** SQLite extensions, the same on all nodes. Default none. */
  readonly extensions?: readonly Extension[];
  /** SQLite's auto_vacuum for a new database file. Default none. */
  readonly autoVacuum?: AutoVacuum;
  /** Accepts a database file that another program has changed, if it is not damaged. For one start. Default false. */
  readonly acceptChangedFile?: boolean;
  /** Replaces this program's engine version, for tests of upgrades. */
  readonly engineVersion?: string;
}

export interface NodeConfig extends Required<Omit<NodeOptions, Converted>> {
  /** Ids of `peers`, ascending; empty for a node that waits to be added. */
  readonly members: readonly NodeId[];
  readonly limits: Limits;
  readonly log: CompactionLimits;
  readonly contentCheckMs: number;
  /** `url` null: there is no archive. */
  readonly archive: {
    readonly url: string | null;
    readonly intervalMs: number;
    readonly holdBytes: number;
    readonly keepMs: number;
  };
}

/** The options that `NodeConfig` omits or holds in another form. */
type Converted =
  | "join"
  | "limits"
  | "contentCheckHours"
  | "acceptChangedFile"
  | `${"log" | "archive"}${string}`;

const DAY_MS = 86_400_000;
const MIB = 1024 * 1024;
const TIB = 2 ** 40;
const NODE_ID = integer(1, 2 ** 32);

const LIMITS = Object.fromEntries(
  Object.entries(DEFAULT_LIMITS).map(([name, value]) => [
    name,
    v.optional(integer(1, LIMITS_MAX[name as keyof Limits] ?? TIB), value),
  ]),
);

/** Schemas and defaults of the options that can be validated independently of each other. */
export const NODE_OPTIONS = {
  id: NODE_ID,
  dir: v.pipe(
    STRING,
    v.check((dir) => dir !== "", "must be the path of a directory"),
  ),
  heartbeatMs: v.optional(integer(10, 10_000), 100),
  electionMs: v.optional(integer(30, 600_000)),
  limits: v.optional(
    v.strictObject(LIMITS, ({ expected }) =>
      expected === "never"
        ? `does not exist; the limits are ${Object.keys(LIMITS).join(", ")}`
        : "must be an object",
    ),
    {},
  ),
  readersMin: v.optional(integer(1, 64), 1),
  readersMax: v.optional(integer(1, 64)),
  snapshotMsMax: v.optional(integer(100, DAY_MS), 60_000),
  snapshotBytesMax: v.optional(integer(MIB, TIB), 256 * MIB),
  readDeadlineMs: v.optional(integer(1, DAY_MS), 10_000),
  writeDeadlineMs: v.optional(integer(1, DAY_MS), 30_000),
  transactionIdleMs: v.optional(integer(1, DAY_MS), 30_000),
  transactionTotalMs: v.optional(integer(1, DAY_MS), 120_000),
  logTailEntries: v.optional(integer(1, 10_000_000), 100_000),
  logTailBytes: v.optional(integer(4096, TIB), 64 * MIB),
  logHoldBytes: v.optional(integer(4096, TIB), 1024 * MIB),
  scrubIntervalMs: v.optional(integer(0, DAY_MS), 3_600_000),
  contentCheckHours: v.optional(number(0, 8_760), 24),
  minFreeBytes: v.optional(integer(0, TIB), 64 * MIB),
  archiveIntervalMs: v.optional(integer(100, DAY_MS), 10_000),
  archiveHoldBytes: v.optional(integer(4096, TIB), 4096 * MIB),
  archiveKeepDays: v.optional(integer(0, 36_500), 0),
  autoVacuum: v.optional(oneOf(AUTO_VACUUM), "none"),
};

/** Validates a node's options and fills in the defaults. @throws BalsaError INVALID_ARGUMENT naming the invalid option */
export function checkOptions(options: NodeOptions, ownEngineVersion: string): NodeConfig {
  const parsed = parseOptions(NODE_OPTIONS, options);
  const { id, heartbeatMs, readersMin } = parsed;
  const dependent = {
    electionMs: v.optional(integer(3 * heartbeatMs, 600_000), Math.max(500, 5 * heartbeatMs)),
    readersMax: v.optional(integer(readersMin, 64), Math.max(4, readersMin)),
  };
  const members = [...options.peers.keys()].sort((a, b) => a - b);
  for (const member of members) parseOptions({ "peers.id": NODE_ID }, { "peers.id": member });
  const isJoining = options.join === true;
  if (!isJoining && !members.includes(id)) {
    const message = `peers must include this node: an entry ${id}=HOST:PORT is missing`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  return {
    ...parsed,
    ...parseOptions(dependent, options),
    peers: options.peers,
    members: isJoining ? [] : members,
    advertise: options.advertise,
    limits: { ...DEFAULT_LIMITS, ...parsed.limits },
    log: {
      tailEntries: parsed.logTailEntries,
      tailBytes: parsed.logTailBytes,
      holdBytes: parsed.logHoldBytes,
    },
    contentCheckMs: parsed.contentCheckHours * 3_600_000,
    isReadLocally: options.isReadLocally === true,
    archive: {
      url: options.archive ?? null,
      intervalMs: parsed.archiveIntervalMs,
      holdBytes: parsed.archiveHoldBytes,
      keepMs: parsed.archiveKeepDays * DAY_MS,
    },
    extensions: options.extensions ?? [],
    engineVersion: options.engineVersion ?? ownEngineVersion,
  };
}

export interface NodeParts {
  readonly log: Log;
  readonly engine: Engine;
  readonly transport: Transport;
  readonly fetcher: SnapshotFetcher;
  readonly environment: Environment;
  readonly logger: Logger;
  /** undefined: free space is not checked. */
  readonly disk?: DataDisk;
  /** undefined: the database cannot be compacted. */
  readonly compactor?: Compactor;
  /** undefined: this node takes no part in content checks. */
  readonly contentReader?: ContentReader;
  /** Log entries that an archive still needs; null: none. undefined: there is no archive. */
  readonly archiveHold?: () => LogHold | null;
  /** The node is stopping and applies nothing more. Its log can be read until `done`. */
  readonly beforeLogCloses?: (done: () => void) => void;
  /** The problems of parts outside the node, such as the archiver. */
  readonly problems?: () => Problem[];
}
