/**
 * Synchronously opens or creates the log in a directory, and discards the last write if it is
 * incomplete.
 */

import { randomBytes } from "node:crypto";
import { join } from "node:path";
import type { Identity } from "../ports/log.ts";
import type { NodeId } from "../raft/entry.ts";
import { invariant } from "../std/invariant.ts";
import type { Disk } from "./disk.ts";
import { isOutOfSpace, LogCorruptionError, LogOpenError, LogPoisonedError } from "./errors.ts";
import { BATCH_ALIGNMENT } from "./format.ts";
import { FsDisk } from "./fs-disk.ts";
import { IdentityStore, loadIdentity, type StoredIdentity } from "./identity-store.ts";
import { checkMarkerNow, writeMarkerNow } from "./marker.ts";
import { type Cut, recover } from "./recovery.ts";
import {
  isUnfinished,
  prepareSegmentNow,
  type Segment,
  segmentName,
  writeZerosNow,
} from "./segment.ts";
import { SegmentedLog } from "./segmented-log.ts";

export interface OpenLogOptions {
  /**
   * The log directory, which is created if it is missing. The caller must hold the directory's
   * lock.
   */
  readonly dir: string;
  readonly nodeId: NodeId;
  /** The disk implementation. Defaults to FsDisk. */
  readonly disk?: Disk;
  /** Returns a number with 0 ≤ n < 1, for generating ids. Defaults to the system's random bytes. */
  readonly random?: () => number;
  /**
   * The segment size, which must be a multiple of 64 between 1 KiB and 1 GiB. Defaults to 16 MiB,
   * which takes 20 to 40 ms to fill with zeros when a node first starts.
   */
  readonly segmentBytes?: number;
  /**
   * The cache size for the newest entries. Defaults to 8 MiB, which is about one second of writes
   * at peak throughput.
   */
  readonly cacheBytes?: number;
  /**
   * The pause between scrubs in milliseconds, up to a day. Defaults to 0, which disables scrubbing.
   */
  readonly scrubIntervalMs?: number;
  /** The maximum size of a write, unless a single entry is larger. Defaults to 4 MiB. */
  readonly batchBytesMax?: number;
}

/** Opens the log. @throws LogOpenError, LogUntrustedError, or a file system error */
export function openLog(options: OpenLogOptions): SegmentedLog {
  const { dir, disk = new FsDisk() } = options;
  try {
    return open(options, disk);
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (!(error instanceof Error) || code !== "EIO") throw error;
    // A retried sync would succeed without storing anything, so the next startup must not trust the
    // log.
    const poisoned = new LogPoisonedError(dir, error.message, error);
    writeMarkerNow(disk, dir, poisoned);
    throw poisoned;
  }
}

function open(options: OpenLogOptions, disk: Disk): SegmentedLog {
  const {
    dir,
    nodeId,
    random = systemRandom,
    segmentBytes = 16 * 1024 * 1024,
    cacheBytes = 8 * 1024 * 1024,
    batchBytesMax = 4 * 1024 * 1024,
    scrubIntervalMs = 0,
  } = options;
  invariant(segmentBytes % BATCH_ALIGNMENT === 0, "a segment's size is a multiple of 64");
  invariant(segmentBytes >= 1024 && segmentBytes <= 2 ** 30, "a segment is 1 KiB to 1 GiB");
  disk.makeDirectoryNow(dir);
  checkMarkerNow(disk, dir);
  const found = loadIdentity(disk, dir);
  if (found !== null && found.identity.nodeId !== nodeId) {
    const message = `${dir} belongs to node ${found.identity.nodeId}, not to node ${nodeId}`;
    throw new LogOpenError("OTHER_NODE", message);
  }
  const recovered = recover(disk, dir, found?.identity ?? null);
  const { segments, spares } = recovered;
  if (found !== null && segments.length === 0 && spares.length === 0) {
    throw new LogCorruptionError(join(dir, segmentName(1)), 0, "all segments are missing");
  }
  for (const name of disk.listNow(dir)) if (isUnfinished(name)) disk.removeNow(join(dir, name));
  for (const cut of recovered.cuts) cutNow(disk, dir, cut);
  // If the process was killed, the last write may exist only in the page cache. Sync it, since it
  // will be treated as durable.
  segments.at(-1)?.file.syncNow();
  disk.syncDirectoryNow(dir);
  const stored: StoredIdentity = found ?? { identity: newIdentity(nodeId, random), sequence: 1 };
  for (const unneeded of spares.slice(1)) unneeded.file.closeNow();
  let spare: Segment | null = spares[0] ?? null;
  // Create the first segment before writing the identity, because an identity without segments
  // indicates data loss.
  if (spare === null && segments.length === 0) {
    spare = prepareSegmentNow(disk, dir, 1, segmentBytes);
  }
  const { identity } = stored;
  const { incarnation } = identity;
  const sizes = { segmentBytes, batchBytesMax, cacheBytes };
  const log = new SegmentedLog(
    { directory: dir, nodeId, incarnation, ...sizes, scrubIntervalMs },
    {
      ...recovered,
      identity,
      identities: IdentityStore.openNow(disk, dir, stored),
      spare,
    },
    { disk, random },
  );
  log.start();
  return log;
}

function newIdentity(nodeId: NodeId, random: () => number): Identity {
  const word = (): string =>
    Math.floor(random() * 0x1_0000_0000)
      .toString(16)
      .padStart(8, "0");
  const incarnation = word() + word() + word() + word();
  return {
    nodeId,
    incarnation,
    clusterId: null,
    phase: "blank",
    members: [],
    votesFrom: 0,
    seed: null,
  };
}

/** Saves the remains of a torn write to a separate file, and overwrites them with zeros. */
function cutNow(disk: Disk, dir: string, cut: Cut): void {
  const { segment, from, to } = cut;
  const bytes = Buffer.alloc(to - from);
  segment.file.readNow(bytes, from);
  try {
    keepNow(disk, dir, `${segment.number.toString(16)}-${from.toString(16)}`, bytes);
  } catch (error) {
    // The copy is only for diagnosis, and a node must be able to start on a full disk.
    if (!isOutOfSpace(error)) throw error;
  }
  writeZerosNow(segment.file, from, to);
}

function keepNow(disk: Disk, dir: string, place: string, bytes: Buffer): void {
  const path = brokenPath(disk, dir, place);
  const copy = disk.createNow(path);
  try {
    copy.writeNow(bytes, 0);
    copy.syncNow();
  } finally {
    copy.closeNow();
  }
  disk.syncDirectoryNow(dir);
}

/** Returns an unused file name, or the last one if all 16 are taken. */
function brokenPath(disk: Disk, dir: string, place: string): string {
  const names = new Set(disk.listNow(dir));
  for (let count = 0; count < 16; count += 1) {
    const name = `${place}-${count}.broken`;
    if (!names.has(name)) return join(dir, name);
  }
  return join(dir, `${place}-15.broken`);
}

function systemRandom(): number {
  return randomBytes(6).readUIntBE(0, 6) / 2 ** 48;
}
