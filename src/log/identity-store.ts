/**
 * The node's identity, stored in two single-sector files, `meta.a` and `meta.b`.
 *
 * A change is written and synced to one file, then to the other, and only then acknowledged. If
 * either file is lost or damaged, the other therefore still contains the last acknowledged
 * identity.
 *
 *    0   8  "BALSAMET"
 *    8   2  version, 4   (magic, version and CRC have the same place in all versions)
 *   10   2  zero
 *   12   4  number of members, at most 49
 *   16   8  sequence, from 1: the file with the higher one wins
 *   24   8  node id
 *   32  16  incarnation
 *   48  16  cluster id; zeros while blank
 *   64   1  phase: 0 blank, 1 forming, 2 formed, 3 lost
 *   65   7  zero
 *   72  8n  members
 *  468  32  SHA-256 of the file that the database was created from; zeros: none
 *  500   8  the node votes once it has committed this entry; 0 for a founder
 *  508   4  CRC of bytes 0..508
 */

import { existsSync } from "node:fs";
import { join } from "node:path";
import type { Identity, Phase } from "../ports/log.ts";
import { checksum } from "../std/crc.ts";
import { invariant } from "../std/invariant.ts";
import { versionAdvice } from "../std/upgrade-advice.ts";
import { type Disk, type DiskFile, readFileNow } from "./disk.ts";
import { LogCorruptionError, LogOpenError } from "./errors.ts";
import { FsDisk } from "./fs-disk.ts";
import { isZero } from "./torn.ts";

const META_BYTES = 512;
const CRC_AT = META_BYTES - 4;
const MEMBERS_AT = 72;
const VOTES_FROM_AT = CRC_AT - 8;
const SEED_BYTES = 32;
const SEED_AT = VOTES_FROM_AT - SEED_BYTES;
const MEMBERS_MAX = Math.floor((SEED_AT - MEMBERS_AT) / 8);
const MAGIC = Buffer.from("BALSAMET", "latin1");
/**
 * Also the version of the data directory as a whole, because it is checked before any file is
 * changed.
 */
const VERSION = 4;
/** This version has the same identity files, but its directory must be converted. */
const PREVIOUS_VERSION = 3;
export const IDENTITY_NAMES = ["meta.a", "meta.b"] as const;
const PHASES: readonly Phase[] = ["blank", "forming", "formed", "lost"];
const HEX_32 = /^[0-9a-f]{32}$/;
const NO_CLUSTER = "0".repeat(32);
const HEX_64 = /^[0-9a-f]{64}$/;
const NO_SEED = "0".repeat(64);

export function encodeIdentity(identity: Identity, sequence: number): Buffer {
  const { nodeId, incarnation, clusterId, phase, members } = identity;
  invariant(HEX_32.test(incarnation), "an incarnation is 32 hex digits");
  invariant(clusterId === null || HEX_32.test(clusterId), "a cluster id is 32 hex digits");
  invariant(clusterId !== NO_CLUSTER, "a cluster id of zeros");
  invariant(members.length <= MEMBERS_MAX, `a cluster of more than ${MEMBERS_MAX} first members`);
  const bytes = Buffer.alloc(META_BYTES);
  MAGIC.copy(bytes);
  bytes.writeUInt16LE(VERSION, 8);
  bytes.writeUInt32LE(members.length, 12);
  bytes.writeBigUInt64LE(BigInt(sequence), 16);
  bytes.writeBigUInt64LE(BigInt(nodeId), 24);
  bytes.write(incarnation, 32, "hex");
  bytes.write(clusterId ?? NO_CLUSTER, 48, "hex");
  bytes[64] = PHASES.indexOf(phase);
  for (const [at, member] of members.entries()) {
    bytes.writeBigUInt64LE(BigInt(member), MEMBERS_AT + 8 * at);
  }
  invariant(identity.seed === null || HEX_64.test(identity.seed), "a seed is 64 hex digits");
  bytes.write(identity.seed ?? NO_SEED, SEED_AT, "hex");
  bytes.writeBigUInt64LE(BigInt(identity.votesFrom), VOTES_FROM_AT);
  bytes.writeUInt32LE(checksum(bytes, 0, CRC_AT), CRC_AT);
  return bytes;
}

export interface StoredIdentity {
  readonly identity: Identity;
  readonly sequence: number;
}

/**
 * Decodes an identity file.
 * @returns null if it is damaged.
 * @throws LogOpenError UNKNOWN_VERSION
 */
export function decodeIdentity(bytes: Buffer, path: string): StoredIdentity | null {
  if (bytes.length !== META_BYTES || !bytes.subarray(0, MAGIC.length).equals(MAGIC)) return null;
  if (bytes.readUInt32LE(CRC_AT) !== checksum(bytes, 0, CRC_AT)) return null;
  const version = bytes.readUInt16LE(8);
  if (version !== VERSION && version !== PREVIOUS_VERSION) {
    const message = `cannot open ${path}: ${versionAdvice(version, VERSION)}`;
    throw new LogOpenError("UNKNOWN_VERSION", message);
  }
  const phase = PHASES[bytes[64] as number];
  const count = bytes.readUInt32LE(12);
  if (phase === undefined || count > MEMBERS_MAX) return null;
  const clusterId = bytes.toString("hex", 48, 64);
  const seed = bytes.toString("hex", SEED_AT, SEED_AT + SEED_BYTES);
  const identity: Identity = {
    nodeId: Number(bytes.readBigUInt64LE(24)),
    incarnation: bytes.toString("hex", 32, 48),
    clusterId: clusterId === NO_CLUSTER ? null : clusterId,
    phase,
    members: Array.from({ length: count }, (_, at) =>
      Number(bytes.readBigUInt64LE(MEMBERS_AT + 8 * at)),
    ),
    votesFrom: Number(bytes.readBigUInt64LE(VOTES_FROM_AT)),
    seed: seed === NO_SEED ? null : seed,
  };
  return { identity, sequence: Number(bytes.readBigUInt64LE(16)) };
}

/** Reads the identity. @returns null if there is none yet. @throws LogCorruptionError */
export function loadIdentity(disk: Disk, directory: string): StoredIdentity | null {
  const names = new Set(disk.listNow(directory));
  let newest: StoredIdentity | null = null;
  let damaged: string | null = null;
  for (const name of IDENTITY_NAMES) {
    if (!names.has(name)) continue;
    const path = join(directory, name);
    const bytes = readFileNow(disk, path, META_BYTES + 1);
    // A power cut interrupted the creation of this file, so it has no content yet.
    if (isZero(bytes, 0, bytes.length)) continue;
    const stored = decodeIdentity(bytes, path);
    if (stored === null) damaged = path;
    else if (newest === null || stored.sequence > newest.sequence) newest = stored;
  }
  if (newest === null && damaged !== null) {
    throw new LogCorruptionError(damaged, 0, "the node's identity is damaged in both files");
  }
  return newest;
}

/** Returns the identity in a data directory, or null if it has no intact one. */
export function storedIdentity(dir: string): Identity | null {
  try {
    return loadIdentity(new FsDisk(), join(dir, "log"))?.identity ?? null;
  } catch {
    return null;
  }
}

/**
 * Checks a data directory's format without changing or locking it.
 * @throws LogOpenError UNKNOWN_VERSION
 */
export function checkDirectoryVersion(dataDir: string): void {
  try {
    loadIdentity(new FsDisk(), join(dataDir, "log"));
  } catch (error) {
    // A missing or damaged identity is handled when the log is opened.
    if (error instanceof LogOpenError) throw error;
  }
}

/** Whether an intact identity file has the previous version. Opening the log would raise it. */
export function hasPreviousVersion(dataDir: string): boolean {
  return IDENTITY_NAMES.some((name) => {
    const path = join(dataDir, "log", name);
    if (!existsSync(path)) return false;
    const bytes = readFileNow(new FsDisk(), path, META_BYTES + 1);
    return decodeIdentity(bytes, path) !== null && bytes.readUInt16LE(8) === PREVIOUS_VERSION;
  });
}

/** Durably gives both identity files the current version, which earlier builds refuse. */
export function raiseVersion(dataDir: string): void {
  const [disk, directory] = [new FsDisk(), join(dataDir, "log")];
  const stored = loadIdentity(disk, directory);
  if (stored === null) return;
  for (const file of IdentityStore.openNow(disk, directory, stored).files) file.closeNow();
}

/**
 * Checks one of the two identity files.
 * @returns a description of the fault, or null if the file is intact
 */
export function faultOfIdentityFile(disk: Disk, path: string): string | null {
  const bytes = readFileNow(disk, path, META_BYTES + 1);
  if (isZero(bytes, 0, bytes.length)) return "it is empty or contains only zeros";
  try {
    return decodeIdentity(bytes, path) === null ? "its bytes do not match its checksum" : null;
  } catch (error) {
    return error instanceof LogOpenError ? error.message : String(error);
  }
}

/** Changes the stored identity. */
export class IdentityStore {
  readonly #files: readonly DiskFile[];
  #sequence: number;
  /** Pending changes. The first one is being written. */
  readonly #waiting: { readonly bytes: Buffer; readonly done: (error: Error | null) => void }[] =
    [];

  private constructor(files: readonly DiskFile[], sequence: number) {
    this.#files = files;
    this.#sequence = sequence;
  }

  /** Opens the store, and writes `stored` to any file that does not already contain it. */
  static openNow(disk: Disk, directory: string, stored: StoredIdentity): IdentityStore {
    const bytes = encodeIdentity(stored.identity, stored.sequence);
    const names = new Set(disk.listNow(directory));
    const files = IDENTITY_NAMES.map((name) => {
      const path = join(directory, name);
      if (names.has(name) && readFileNow(disk, path, META_BYTES + 1).equals(bytes)) {
        // The content may exist only in the page cache, so sync it.
        const file = disk.openNow(path);
        file.syncNow();
        return file;
      }
      const file = disk.createNow(path);
      file.writeNow(bytes, 0);
      file.syncNow();
      file.closeNow();
      disk.syncDirectoryNow(directory);
      return disk.openNow(path);
    });
    disk.syncDirectoryNow(directory);
    return new IdentityStore(files, stored.sequence);
  }

  /**
   * Stores a new identity. After an error, nothing more is written and no further callbacks run.
   */
  set(identity: Identity, done: (error: Error | null) => void): void {
    this.#sequence += 1;
    this.#waiting.push({ bytes: encodeIdentity(identity, this.#sequence), done });
    if (this.#waiting.length === 1) this.#writeNext();
  }

  get isIdle(): boolean {
    return this.#waiting.length === 0;
  }

  get files(): readonly DiskFile[] {
    return this.#files;
  }

  #writeNext(): void {
    const change = this.#waiting[0];
    if (change === undefined) return;
    const write = (at: number): void => {
      const file = this.#files[at];
      if (file === undefined) {
        this.#waiting.shift();
        change.done(null);
        this.#writeNext();
        return;
      }
      file.writeDurably(change.bytes, 0, (error) => {
        if (error === null) write(at + 1);
        else change.done(error);
      });
    };
    write(0);
  }
}
