/** Turns the options of a node (model/node-options.ts) into its configuration. */

import * as v from "valibot";
import { BalsaError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import type { Limits } from "../model/limits.ts";
import { NODE_OPTIONS, type OptionValues } from "../model/node-options.ts";
import { optionSchemas, schemaOf } from "../model/option-schemas.ts";
import type { Problem } from "../model/problems.ts";
import { integer, parseOptions } from "../model/validation.ts";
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
import type { FoundingRequest } from "./membership/formation.ts";
import type { PeerVersions } from "./membership/peer-directory.ts";
import type { ConfirmedCopies } from "./repair/findings.ts";
import type { CompactionLimits } from "./snapshot/compaction.ts";

/** The options that `openNode` accepts, as the table declares them. @hidden */
export type ProgramOptions = OptionValues<unknown, { isCommandOnly: true }>;

/** The options that have a default. */
type Defaulted = OptionValues<{ default: unknown }, { isCommandOnly: true }>;

export interface NodeOptions
  extends Partial<Omit<ProgramOptions, Mandatory | "extensions" | "archiveCredentials">>,
    Pick<ProgramOptions, Mandatory> {
  readonly extensions?: readonly Extension[];
  readonly limits?: Partial<Limits>;
  /**
   * Whether the application reads this node's file directly, in which case entries are applied
   * promptly. Default false.
   */
  readonly isReadLocally?: boolean;
}

type Mandatory = "id" | "dir" | "peers" | "advertise";

export interface NodeConfig extends Omit<Defaulted, Converted>, Pick<NodeOptions, Mandatory> {
  readonly extensions: readonly Extension[];
  readonly isReadLocally: boolean;
  readonly engineVersion: string;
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
  | "contentCheckHours"
  | `log${"Level" | "TailEntries" | "TailBytes" | "HoldBytes" | "KeepHours"}`
  | `archive${"IntervalMs" | "HoldBytes" | "KeepDays"}`;

const DAY_MS = 86_400_000;

const SCHEMAS = optionSchemas((option) => option.default !== undefined, ["id", "dir"]);

/** A follower must not start an election because one heartbeat is late. */
const ELECTION_HEARTBEATS_MIN = 2.5;

/**
 * Validates a node's options and fills in the defaults.
 * @throws BalsaError INVALID_ARGUMENT naming the invalid option
 */
export function checkOptions(options: NodeOptions, ownEngineVersion: string): NodeConfig {
  const parsed = parseOptions(SCHEMAS, options) as Defaulted & Pick<NodeConfig, "limits">;
  const { id, dir } = options;
  const fitting = Math.floor(parsed.electionMs / ELECTION_HEARTBEATS_MIN);
  const heartbeatMs = options.heartbeatMs ?? Math.min(parsed.heartbeatMs, fitting);
  const dependent = {
    electionMs: atLeast("electionMs", Math.ceil(ELECTION_HEARTBEATS_MIN * heartbeatMs)),
    readersMax: atLeast("readersMax", parsed.readersMin),
  };
  const members = [...options.peers.keys()].sort((a, b) => a - b);
  for (const member of members)
    parseOptions({ "peers.id": schemaOf(NODE_OPTIONS.id.type) }, { "peers.id": member });
  const isJoining = options.join === true;
  if (!isJoining && !members.includes(id)) {
    const message = `peers must include this node: an entry ${id}=HOST:PORT is missing`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  return {
    ...parsed,
    ...parseOptions(dependent, options),
    id,
    dir,
    heartbeatMs,
    peers: options.peers,
    members: isJoining ? [] : members,
    advertise: options.advertise,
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

/** The schema of an option whose minimum and default depend on another option. */
function atLeast(name: "electionMs" | "readersMax", min: number) {
  const option = NODE_OPTIONS[name];
  return v.optional(integer(min, option.type.max), Math.max(option.default, min));
}

export interface NodeParts {
  readonly log: Log;
  readonly engine: Engine;
  readonly transport: Transport;
  readonly fetcher: SnapshotFetcher;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly founding: FoundingRequest;
  /** If omitted, a restart forgets which versions the peers run. */
  readonly peerVersions?: PeerVersions;
  /** If omitted, a restart forgets which fetched files a content check has confirmed. */
  readonly confirmedCopies?: ConfirmedCopies;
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
