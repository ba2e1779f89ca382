/** The dependencies, timing and lifecycle that all parts of an archiver share. */

import type { DatabaseHealth } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { CopyChecker, SnapshotFiles } from "../../ports/snapshot.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { ImageList } from "../../wire/image-codec.ts";
import type { EngineIdentity } from "../engine-identity.ts";
import type { RetryClock } from "../retrying-store.ts";
import type { ObjectStore } from "../store.ts";
import type { KnownArchives } from "./known-archives.ts";

export interface ArchiverParts {
  readonly store: ObjectStore;
  readonly log: Pick<Log, "firstIndex" | "term" | "entries" | "tailFrom">;
  readonly files: Pick<SnapshotFiles, "offer"> & CopyChecker;
  readonly environment: Environment;
  readonly logger: Logger;
  status(): LocalStatus;
  /**
   * Returns the log index at which this node last fetched its database from another node, or 0 if
   * it never did.
   */
  originIndex(): LogIndex;
  /** Returns the last repair that a roll-forward might not reproduce. */
  rebuilt?(): Pick<DatabaseHealth, "rebuiltIndex" | "rebuiltId">;
  /**
   * Reads the images that were published at or after a log time from this node's catalog.
   * @returns null while the node serves no reads
   */
  images?(sinceMs: number): Promise<(ImageList & { readonly index: LogIndex }) | null>;
  /** Whether a database is out of service on this node. */
  isQuarantined(id: number): boolean;
  /** Whether such a database is expected back without an administrator's help. */
  isRepairing(): boolean;
  /** Maximum delay before an entry is uploaded. */
  readonly intervalMs: number;
  /** Maximum payload bytes of unarchived entries that the log retains. */
  readonly holdBytes: number;
  readonly known: KnownArchives;
  /** Retention period, or 0 to keep everything. */
  readonly keepMs: number;
  /** This node's engine. */
  readonly engine: EngineIdentity;
  /** This node's extensions, in the syntax of `--extension`. */
  readonly extensions?: readonly string[];
}

export const STOPPING = "the node is stopping";

export class Lifecycle {
  /** While `flushing`, the archiver finishes a base copy in progress but starts no new one. */
  phase: "running" | "flushing" | "stopped" = "running";
  /** Yields to the event loop. @throws Error if the archiver has stopped */
  readonly turn: () => Promise<void>;
  /** For background work that waits for the end of an outage, unless the archiver stops first. */
  readonly clock: RetryClock;

  constructor(environment: Environment) {
    this.turn = async () => {
      await new Promise<void>((resolve) => environment.defer(resolve));
      if (this.phase === "stopped") throw new Error(STOPPING);
    };
    const pause = async (ms: number) => {
      await new Promise<void>((resolve) => environment.after(ms, resolve));
      await this.turn();
    };
    this.clock = { nowMs: () => environment.monotonicMs(), pause };
  }
}

/** Derives the archiver's timing from the upload interval. */
export function timingOf({ intervalMs }: ArchiverParts) {
  const clamp = (min: number, ms: number, max: number) => Math.max(min, Math.min(max, ms));
  return {
    tickMs: clamp(20, intervalMs / 10, 1_000),
    /**
     * How much longer each node waits than the node ranked before it, before uploading pending
     * entries.
     */
    takeoverMs: clamp(10_000, 3 * intervalMs, 30_000),
    /** Time between checks for missing objects on the first-ranked node. */
    checkMs: clamp(3_000, 30 * intervalMs, 300_000),
    /** Time between rounds while there is a problem. */
    retryMs: clamp(1_000, intervalMs, 10_000),
  };
}

/**
 * Returns the node's position in the upload order, starting at 0: followers by id, then the leader.
 * @param preferred a node that comes first if it is a follower
 */
export function rankOf({ id, leader, members }: LocalStatus, preferred?: NodeId): number {
  const followers = members
    .filter((member) => member.role === "voter" && member.connected && member.id !== leader)
    .map((member) => member.id)
    .sort((one, other) => Number(other === preferred) - Number(one === preferred) || one - other);
  return followers.includes(id) ? followers.indexOf(id) : followers.length;
}

/** Returns the last committed entry in the node's log. */
export function appliedOf({ appliedIndex, lastIndex }: LocalStatus): LogIndex {
  return Math.min(appliedIndex, lastIndex);
}
