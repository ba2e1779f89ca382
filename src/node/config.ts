/** Node options, with their units, defaults and validation. */

import * as v from "valibot";
import { BalsaError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import { DEFAULT_LIMITS, LIMITS_MAX, type Limits } from "../model/limits.ts";
import type { Problem } from "../model/problems.ts";
import { AUTO_VACUUM, type AutoVacuum } from "../model/settings.ts";
import { BOOLEAN, integer, number, oneOf, parseOptions, STRING } from "../model/validation.ts";
import type { Engine } from "../ports/engine.ts";
import type { DataDisk, Environment, Logger } from "../ports/environment.ts";
import type { Log, LogHold } from "../ports/log.ts";
import type {
  Compactor,
  ContentReader,
  DatabaseChecker,
  SnapshotFetcher,
} from "../ports/snapshot.ts";
import type { Transport } from "../ports/transport.ts";
import type { NodeId } from "../raft/entry.ts";
import type { PeerVersions } from "./membership/peer-directory.ts";
import type { CompactionLimits } from "./snapshot/compaction.ts";

export interface NodeOptions {
  readonly id: NodeId;
  /** The node's data directory, which must not be shared. It is created if it does not exist. */
  readonly dir: string;
  /** HOST:PORT of each founding voter, including this node. */
  readonly peers: ReadonlyMap<NodeId, string>;
  /**
   * Wait to be added to an existing cluster instead of forming a new one with `peers`. Default
   * false.
   */
  readonly join?: boolean;
  /** HOST:PORT at which clients and peers reach this node. */
  readonly advertise: string;
  /**
   * Interval between the leader's heartbeats. The default is lowered if `electionMs` requires it.
   * Default 200, range 10 to 10,000.
   */
  readonly heartbeatMs?: number;
  /**
   * Election timeout, randomized between this value and twice this value. It is at least 2.5 times
   * a given `heartbeatMs`, which also raises the default.
   * Default 500, range 30 to 600,000.
   */
  readonly electionMs?: number;
  /**
   * Whether this node, as the leader, may answer a linearizable read without asking a majority for
   * 27 ms after it last did. That assumes that the leader's or the client's clock keeps running.
   * Turn it off on all nodes if clients share a VM with a node. Default true.
   */
  readonly readLease?: boolean;
  /** Whether to measure each statement for `balsa statements`. Default true. */
  readonly statementStatistics?: boolean;
  readonly limits?: Partial<Limits>;
  /** Minimum number of reader processes. Default 1, range 1 to 64. */
  readonly readersMin?: number;
  /**
   * Maximum number of reader processes. It is at least `readersMin`, which also raises the default.
   * Default 4, range 1 to 64.
   */
  readonly readersMax?: number;
  /** How long a streamed read may hold its snapshot. Default 60,000, range 100 to 86,400,000. */
  readonly snapshotMsMax?: number;
  /**
   * Maximum amount of WAL, in bytes, that streamed reads may pin. Default 256 MiB, range 1 MiB to 1
   * TiB.
   */
  readonly snapshotBytesMax?: number;
  /** Maximum execution time of a read. Default 10,000, range 1 to 86,400,000. */
  readonly readDeadlineMs?: number;
  /** Maximum execution time of a write on the leader. Default 30,000, range 1 to 86,400,000. */
  readonly writeDeadlineMs?: number;
  /**
   * Maximum execution time of a procedure call, during which all other writes wait. Default 2,000,
   * range 1 to 86,400,000.
   */
  readonly procedureDeadlineMs?: number;
  /** Maximum idle time of an interactive transaction. Default 30,000, range 1 to 86,400,000. */
  readonly transactionIdleMs?: number;
  /**
   * Maximum duration of an interactive transaction, for each MiB that it sends. Default 120,000,
   * range 1 to 86,400,000.
   */
  readonly transactionTotalMs?: number;
  /**
   * Number of log entries retained so that nodes can catch up after an outage. Default 100,000,
   * range 1 to 10,000,000.
   */
  readonly logTailEntries?: number;
  /** Maximum payload size of the retained log entries. Default 64 MiB, range 4 KiB to 1 TiB. */
  readonly logTailBytes?: number;
  /**
   * Maximum log size, in bytes, that the leader retains for lagging followers. Default 1 GiB, range
   * 4 KiB to 1 TiB.
   */
  readonly logHoldBytes?: number;
  /**
   * The time within which a write leaves the log's files, so that dropped data is erased.
   * Default 0, range 0 to 8,760. 0 sets no limit.
   */
  readonly logKeepHours?: number;
  /**
   * Interval between corruption checks of the sealed log segments.
   * Default 3,600,000, range 0 to 86,400,000. 0 disables the checks.
   */
  readonly scrubIntervalMs?: number;
  /**
   * Interval between content checks, which compare all nodes' data and repair corruption.
   * Default 24, range 0 to 8,760. 0 disables the checks.
   */
  readonly contentCheckHours?: number;
  /**
   * Whether the application reads this node's file directly, in which case entries are applied
   * promptly. Default false.
   */
  readonly isReadLocally?: boolean;
  /**
   * Minimum free disk space. Below this threshold, the node rejects writes and becomes leader only
   * if no other node can. Default 64 MiB, range 0 to 1 TiB. With 0, writes are rejected only when
   * the disk is completely full.
   */
  readonly minFreeBytes?: number;
  /**
   * Destination for continuous backups: `file:///DIR` or `s3://BUCKET/PREFIX`. Archiving is off by
   * default.
   */
  readonly archive?: string;
  /**
   * Maximum delay before a write is uploaded to the archive. Default 10,000, range 100 to
   * 86,400,000.
   */
  readonly archiveIntervalMs?: number;
  /**
   * Maximum log size, in bytes, that is retained for the archive. Default 4 GiB, range 4 KiB to 1
   * TiB.
   */
  readonly archiveHoldBytes?: number;
  /**
   * Point-in-time recovery window in days. Older archive data is deleted.
   * Default 0, range 0 to 36,500. 0 keeps everything.
   */
  readonly archiveKeepDays?: number;
  /** SQLite extensions to load, which must be the same on all nodes. None are loaded by default. */
  readonly extensions?: readonly Extension[];
  /** SQLite's auto_vacuum for a new database file. Default none. */
  readonly autoVacuum?: AutoVacuum;
  /**
   * On this start only, accept the files that another program has changed while the node was
   * stopped. Default false.
   */
  readonly acceptChangedFile?: boolean;
  /** Overrides this build's engine version, for testing upgrades. */
  readonly engineVersion?: string;
}

export interface NodeConfig extends Required<Omit<NodeOptions, Converted>> {
  /**
   * The ids of `peers` in ascending order, or empty if the node is waiting to be added to a
   * cluster.
   */
  readonly members: readonly NodeId[];
  readonly limits: Limits;
  readonly log: CompactionLimits;
  readonly contentCheckMs: number;
  /** Archive settings. `url` is null if archiving is off. */
  readonly archive: {
    readonly url: string | null;
    readonly intervalMs: number;
    readonly holdBytes: number;
    readonly keepMs: number;
  };
}

/** The options that `NodeConfig` omits or stores in a different form. */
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
  heartbeatMs: v.optional(integer(10, 10_000)),
  electionMs: v.optional(integer(30, 600_000)),
  readLease: v.optional(BOOLEAN, true),
  statementStatistics: v.optional(BOOLEAN, true),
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
  procedureDeadlineMs: v.optional(integer(1, DAY_MS), 2_000),
  transactionIdleMs: v.optional(integer(1, DAY_MS), 30_000),
  transactionTotalMs: v.optional(integer(1, DAY_MS), 120_000),
  logTailEntries: v.optional(integer(1, 10_000_000), 100_000),
  logTailBytes: v.optional(integer(4096, TIB), 64 * MIB),
  logHoldBytes: v.optional(integer(4096, TIB), 1024 * MIB),
  logKeepHours: v.optional(number(0, 8_760), 0),
  scrubIntervalMs: v.optional(integer(0, DAY_MS), 3_600_000),
  contentCheckHours: v.optional(number(0, 8_760), 24),
  minFreeBytes: v.optional(integer(0, TIB), 64 * MIB),
  archiveIntervalMs: v.optional(integer(100, DAY_MS), 10_000),
  archiveHoldBytes: v.optional(integer(4096, TIB), 4096 * MIB),
  archiveKeepDays: v.optional(integer(0, 36_500), 0),
  autoVacuum: v.optional(oneOf(AUTO_VACUUM), "none"),
};

/** A follower must not start an election because one heartbeat is late. */
const ELECTION_HEARTBEATS_MIN = 2.5;

/**
 * Validates a node's options and fills in the defaults.
 * @throws BalsaError INVALID_ARGUMENT naming the invalid option
 */
export function checkOptions(options: NodeOptions, ownEngineVersion: string): NodeConfig {
  const parsed = parseOptions(NODE_OPTIONS, options);
  const { id, readersMin, electionMs = 500 } = parsed;
  const { heartbeatMs = Math.min(200, Math.floor(electionMs / ELECTION_HEARTBEATS_MIN)) } = parsed;
  const electionMsMin = Math.ceil(ELECTION_HEARTBEATS_MIN * heartbeatMs);
  const dependent = {
    electionMs: v.optional(integer(electionMsMin, 600_000), Math.max(500, electionMsMin)),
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
    heartbeatMs,
    peers: options.peers,
    members: isJoining ? [] : members,
    advertise: options.advertise,
    limits: { ...DEFAULT_LIMITS, ...parsed.limits },
    log: {
      tailEntries: parsed.logTailEntries,
      tailBytes: parsed.logTailBytes,
      holdBytes: parsed.logHoldBytes,
      keepMs: parsed.logKeepHours * 3_600_000,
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
  /** If omitted, a restart forgets which versions the peers run. */
  readonly peerVersions?: PeerVersions;
  /** If omitted, free space is not checked. */
  readonly disk?: DataDisk;
  /** If omitted, the database cannot be compacted. */
  readonly compactor?: Compactor;
  readonly contentReader: ContentReader;
  /**
   * If omitted, a corrupt database that no other node can repair is tried again without a check.
   */
  readonly checker?: DatabaseChecker;
  /**
   * Returns the log entries that the archive still needs, or null if there are none. Omitted if
   * archiving is off.
   */
  readonly archiveHold?: () => LogHold | null;
  /**
   * Called during shutdown, after the node has stopped applying entries. The log stays readable
   * until `done` is called.
   */
  readonly beforeLogCloses?: (done: () => void) => void;
  /** Returns problems reported by components outside the node, such as the archiver. */
  readonly problems?: () => Problem[];
  /** Returns the version of this node's procedures, or null if it has none. */
  readonly proceduresVersion?: () => string | null;
}
