/**
 * A store wrapper that detects objects overwritten after their upload, and lists damaged objects as
 * empty.
 *
 * An object counts as intact only if this node wrote or verified its current version, or a manifest
 * records it. Listings queue all other objects for `verify`. A checkpoint in the data directory
 * saves a restarted node from reading the log objects again.
 */

import { hash } from "node:crypto";
import { posix } from "node:path";
import { BalsaError } from "../../model/errors.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { isLost } from "../archive.ts";
import {
  type BaseManifest,
  baseFolder,
  chainStart,
  decodePiece,
  pieceOfName,
} from "../base-copy.ts";
import { decodeLogObject, indexText, OtherFormat, parseLogObjectName } from "../log-object.ts";
import type { ClusterStore, FolderPage, ListOptions, StoredObject } from "../store.ts";
import type { ArchiverParts } from "./archiver-parts.ts";

/**
 * Captures the log index in the key of a piece or log object. Manifests are not watched: every
 * listing reads them.
 */
const WATCHED = /\/(\d{16})-.*\.(gz|br)$/;
/** The checkpoint is saved once it is out of date by this many objects. */
const CHECKPOINT_OBJECTS = 16;
/**
 * An object counts as lost after this many failed downloads. An outage of the whole store adds only
 * one, because each retry begins by listing the archive and downloading a manifest.
 */
const FAILURES_MAX = 5;

type Queued = { readonly sinceMs: number; failures: number };

/** The copies that a restore reads, from the full copy to the newest. */
type Chain = readonly BaseManifest[];

/** Finds the copy that has the piece with this key. */
function findPiece(key: string, chain: Chain) {
  const copy = chain.find((one) => key.includes(`/${baseFolder(one)}/`));
  return copy && { copy, at: pieceOfName(copy, posix.basename(key)) };
}

export class WatchedStore implements ClusterStore {
  readonly name: string;
  readonly encryption: ClusterStore["encryption"];
  readonly #parts: ArchiverParts;
  readonly #onDamage: () => void;
  readonly #versions = new Map<string, string>();
  readonly #unverified = new Map<string, Queued>();
  readonly #damaged = new Set<string>();
  /** The log indexes from which log objects and pieces are watched. */
  #from: LogIndex = 0;
  #piecesFrom: LogIndex = 0;

  /** @param onDamage called for each damaged object that earlier listings reported as intact */
  constructor(parts: ArchiverParts, onDamage: () => void) {
    this.#onDamage = onDamage;
    this.name = parts.store.name;
    this.encryption = parts.store.encryption;
    this.#parts = parts;
  }

  /** Number of listed objects that are waiting for `verify`. */
  get unverified(): number {
    return this.#unverified.size;
  }

  /**
   * Returns the last entry that a restore from `chain` reaches before it needs a queued object, and
   * the longest wait so far.
   */
  backlog(chain: Chain) {
    const base = chain.at(-1);
    const backlog = { index: Number.POSITIVE_INFINITY, ageMs: 0 };
    for (const [key, { sinceMs }] of this.#unverified) {
      if (base === undefined || !this.#needsDownload(key, chain)) continue;
      const range = parseLogObjectName(posix.basename(key));
      backlog.index = Math.min(backlog.index, range ? Math.max(base.index, range.first - 1) : 0);
      backlog.ageMs = Math.max(backlog.ageMs, this.#parts.environment.monotonicMs() - sinceMs);
    }
    return backlog;
  }

  /**
   * Watches only the chain of the given base copy and later objects, so that memory use does not
   * grow with the archive's age. Damage is remembered, because a later copy may build on an earlier
   * chain, and would otherwise look intact again as soon as the node had turned away from it.
   * @returns true if the watched range has grown, so the archive must be listed again
   */
  watchFrom(base: BaseManifest | null): boolean {
    if (base === null) return false;
    const [from, piecesFrom] = [this.#from, this.#piecesFrom];
    [this.#from, this.#piecesFrom] = [base.index, chainStart(base)];
    if (this.#from > from || this.#piecesFrom > piecesFrom)
      for (const key of this.#versions.keys())
        if (!this.#isWatched(key) && !this.#damaged.has(key)) this.#forget(key);
    return this.#from < from || this.#piecesFrom < piecesFrom;
  }

  async put(key: string, content: Uint8Array, mayCreateRoot?: boolean): Promise<string> {
    const version = await this.#parts.store.put(key, content, mayCreateRoot);
    this.#forget(key);
    if (this.#isWatched(key)) this.#versions.set(key, version);
    return version;
  }

  async *list(prefix: string, after = "", options?: ListOptions): AsyncGenerator<StoredObject> {
    const { environment, store, known } = this.#parts;
    const { checkpoint } = known.read();
    const isFullListing = after.endsWith(`/${indexText(this.#from)}~`);
    const keys: string[] = [];
    let digest = "0";
    // The longest run of intact objects at the start of the listing.
    let intact = { count: 0, digest };
    for await (const object of store.list(prefix, after, options)) {
      const { key, version } = object;
      if (this.#isWatched(key) && this.#versions.get(key) !== version) {
        this.#versions.set(key, version);
        this.#damaged.delete(key);
        this.#unverified.set(key, { sinceMs: environment.monotonicMs(), failures: 0 });
      }
      const count = keys.push(key);
      digest = hash("sha256", `${digest} ${key} ${version}`);
      const isCheckpoint = digest === checkpoint?.digest;
      if (isCheckpoint) for (const verified of keys) this.#unverified.delete(verified);
      if (isCheckpoint || (count === intact.count + 1 && this.#isIntact(key)))
        intact = { count, digest };
      yield this.#damaged.has(key) ? { ...object, bytes: 0 } : object;
    }
    const isOutdated = Math.abs(intact.count - (checkpoint?.count ?? 0)) >= CHECKPOINT_OBJECTS;
    if (isFullListing && isOutdated) known.update({ checkpoint: intact });
  }

  /**
   * Verifies the queued objects that a restore from `chain` needs, for as long as `mayContinue`
   * returns true.
   * @throws a store error
   */
  async verify(chain: Chain, mayContinue: () => boolean): Promise<void> {
    const cluster = chain[0]?.cluster;
    for (const [key, queued] of this.#unverified) {
      if (cluster === undefined || !this.#needsDownload(key, chain)) this.#forget(key);
      else if (mayContinue()) await this.#verifyObject(key, cluster, chain, queued);
      else return;
    }
  }

  /**
   * Whether a restore from `chain` needs the object, and no manifest records its current version.
   */
  #needsDownload(key: string, chain: Chain): boolean {
    const piece = findPiece(key, chain);
    if (piece === undefined) return key.includes("/log/");
    return piece.copy.pieceVersions[piece.at] !== this.#versions.get(key);
  }

  /** Checks a log object against the digest in its name, or a piece against the manifest. */
  async #verifyObject(key: string, cluster: string, chain: Chain, queued: Queued): Promise<void> {
    const { store, logger } = this.#parts;
    const range = parseLogObjectName(posix.basename(key));
    const version = this.#versions.get(key);
    const content = await store.get(key).catch((error: unknown) => {
      // An object that needs another key or a newer build is not lost, however often the download
      // fails.
      if (error instanceof BalsaError) throw error;
      queued.failures += 1;
      if (isLost(error) || queued.failures >= FAILURES_MAX) return Buffer.alloc(0);
      throw error;
    });
    try {
      const piece = findPiece(key, chain);
      if (piece !== undefined) await decodePiece(piece.copy, piece.at, content);
      else if (range !== null) await decodeLogObject(cluster, range, content);
    } catch (error) {
      // The object matches its digest, so it is intact.
      if (error instanceof OtherFormat) return void this.#unverified.delete(key);
      const facts = { archive: this.name, key, error: messageOf(error) };
      logger.error(facts, "an archived object is damaged; it will be replaced");
      this.#damaged.add(key);
      this.#onDamage();
    }
    // A concurrent listing may have queued a newer version.
    if (this.#versions.get(key) === version) this.#unverified.delete(key);
  }

  get(key: string): Promise<Buffer> {
    return this.#parts.store.get(key);
  }

  subfolders(prefix: string, after: string): Promise<FolderPage> {
    return this.#parts.store.subfolders(prefix, after);
  }

  remove(key: string): Promise<void> {
    return this.#parts.store.remove(key);
  }

  removeLeftovers(prefix: string): Promise<void> {
    return this.#parts.store.removeLeftovers(prefix);
  }

  #isWatched(key: string): boolean {
    const from = key.includes("/log/") ? this.#from : this.#piecesFrom;
    return Number(WATCHED.exec(key)?.[1] ?? -1) >= from;
  }

  #isIntact(key: string): boolean {
    return this.#versions.has(key) && !this.#unverified.has(key) && !this.#damaged.has(key);
  }

  #forget(key: string): void {
    for (const keys of [this.#versions, this.#unverified, this.#damaged]) keys.delete(key);
  }
}
