/** The options of a node, with units, defaults and checks. */

import { BalsaError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import { DEFAULT_LIMITS, LIMITS_MAX, type Limits } from "../model/limits.ts";
import type { Problem } from "../model/problems.ts";
import { AUTO_VACUUM, type AutoVacuum } from "../model/settings.ts";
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

export interface NodeConfig {
  readonly id: NodeId;
  readonly dir: string;
  readonly peers: ReadonlyMap<NodeId, string>;
  /** Ids of `peers`, ascending; empty for a node that waits to be added. */
  readonly members: readonly NodeId[];
  readonly advertise: string;
  readonly heartbeatMs: number;
  readonly electionMs: number;
  readonly limits: Limits;
  readonly readersMin: number;
  readonly readersMax: number;
  readonly snapshotMsMax: number;
  readonly snapshotBytesMax: number;
  readonly readDeadlineMs: number;
  readonly writeDeadlineMs: number;
  readonly transactionIdleMs: number;
  readonly transactionTotalMs: number;
  readonly log: CompactionLimits;
  readonly scrubIntervalMs: number;
  readonly contentCheckMs: number;
  readonly isReadLocally: boolean;
  readonly minFreeBytes: number;
  /** `url` null: there is no archive. */
  readonly archive: {
    readonly url: string | null;
    readonly intervalMs: number;
    readonly holdBytes: number;
    readonly keepMs: number;
  };
  readonly extensions: readonly Extension[];
  readonly autoVacuum: AutoVacuum;
  /** Empty: this node can lead whatever the cluster's version is. */
  readonly engineVersion: string;
}

const DAY_MS = 86_400_000;
/** A year. */
const HOURS_MAX = 8_760;
const MIB = 1024 * 1024;

function whole(name: string, value: number, min: number, max: number): number {
  if (Number.isSafeInteger(value) && value >= min && value <= max) return value;
  const message = `${name} must be a whole number from ${min} to ${max}, not ${value}`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: name } });
}

/** @returns milliseconds */
function hours(name: string, value: number): number {
  if (value >= 0 && value <= HOURS_MAX) return value * 3_600_000;
  const message = `${name} must be a number from 0 to ${HOURS_MAX}, not ${value}`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: name } });
}

function oneOf<T extends string>(name: string, value: T, all: readonly T[]): T {
  if (all.includes(value)) return value;
  const message = `${name} must be one of ${all.join(", ")}, not ${value}`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: name } });
}

function checkLimits(given: Partial<Limits>): Limits {
  const limits = { ...DEFAULT_LIMITS };
  for (const [name, value] of Object.entries(given)) {
    if (!isLimit(name)) {
      const message = `limits.${name} does not exist; the limits are ${Object.keys(DEFAULT_LIMITS).join(", ")}`;
      throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: `limits.${name}` } });
    }
    limits[name] = whole(`limits.${name}`, value, 1, LIMITS_MAX[name] ?? 2 ** 40);
  }
  return limits;
}

function isLimit(name: string): name is keyof Limits {
  return Object.hasOwn(DEFAULT_LIMITS, name);
}

/** @throws BalsaError INVALID_ARGUMENT naming the option. */
export function checkOptions(options: NodeOptions): NodeConfig {
  const id = whole("id", options.id, 1, 2 ** 32);
  const members = [...options.peers.keys()].sort((a, b) => a - b);
  for (const member of members) whole("a peer's id", member, 1, 2 ** 32);
  const isJoining = options.join === true;
  if (!isJoining && !members.includes(id)) {
    const message = `peers must include this node: an entry ${id}=HOST:PORT is missing`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  if (options.dir === "") throw new BalsaError("INVALID_ARGUMENT", "dir must not be empty");
  const heartbeatMs = whole("heartbeatMs", options.heartbeatMs ?? 100, 10, 10_000);
  const electionMs = options.electionMs ?? Math.max(500, heartbeatMs * 5);
  const readersMin = whole("readersMin", options.readersMin ?? 1, 1, 64);
  return {
    id,
    dir: options.dir,
    peers: options.peers,
    members: isJoining ? [] : members,
    advertise: options.advertise,
    heartbeatMs,
    electionMs: whole("electionMs", electionMs, 3 * heartbeatMs, 600_000),
    limits: checkLimits(options.limits ?? {}),
    readersMin,
    readersMax: whole("readersMax", options.readersMax ?? Math.max(4, readersMin), readersMin, 64),
    snapshotMsMax: whole("snapshotMsMax", options.snapshotMsMax ?? 60_000, 100, 86_400_000),
    snapshotBytesMax: whole(
      "snapshotBytesMax",
      options.snapshotBytesMax ?? 256 * MIB,
      MIB,
      2 ** 40,
    ),
    readDeadlineMs: whole("readDeadlineMs", options.readDeadlineMs ?? 10_000, 1, 86_400_000),
    writeDeadlineMs: whole("writeDeadlineMs", options.writeDeadlineMs ?? 30_000, 1, 86_400_000),
    transactionIdleMs: whole("transactionIdleMs", options.transactionIdleMs ?? 30_000, 1, DAY_MS),
    transactionTotalMs: whole(
      "transactionTotalMs",
      options.transactionTotalMs ?? 120_000,
      1,
      DAY_MS,
    ),
    log: {
      tailEntries: whole("logTailEntries", options.logTailEntries ?? 100_000, 1, 10_000_000),
      tailBytes: whole("logTailBytes", options.logTailBytes ?? 64 * MIB, 4096, 2 ** 40),
      holdBytes: whole("logHoldBytes", options.logHoldBytes ?? 1024 * MIB, 4096, 2 ** 40),
    },
    scrubIntervalMs: whole("scrubIntervalMs", options.scrubIntervalMs ?? 3_600_000, 0, 86_400_000),
    contentCheckMs: hours("contentCheckHours", options.contentCheckHours ?? 24),
    isReadLocally: options.isReadLocally === true,
    minFreeBytes: whole("minFreeBytes", options.minFreeBytes ?? 64 * MIB, 0, 2 ** 40),
    archive: {
      url: options.archive ?? null,
      intervalMs: whole("archiveIntervalMs", options.archiveIntervalMs ?? 10_000, 100, DAY_MS),
      holdBytes: whole("archiveHoldBytes", options.archiveHoldBytes ?? 4096 * MIB, 4096, 2 ** 40),
      keepMs: DAY_MS * whole("archiveKeepDays", options.archiveKeepDays ?? 0, 0, 36_500),
    },
    extensions: options.extensions ?? [],
    autoVacuum: oneOf("autoVacuum", options.autoVacuum ?? "none", AUTO_VACUUM),
    engineVersion: options.engineVersion ?? "",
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
