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
import { type BaseManifest, baseFolder, decodePiece } from "../base-copy.ts";
import { decodeLogObject, indexText, OtherFormat, parseLogObjectName } from "../log-object.ts";
import type { ObjectStore, StoredObject } from "../store.ts";
import type { ArchiverParts } from "./archiver-parts.ts";

/**
 * Captures the log index in the key of a piece or log object. Manifests are not watched: every
 * listing reads them.
 */
const WATCHED = /\/(\d{16})-.*\.gz$/;
/** The checkpoint is saved once it is out of date by this many objects. */
const CHECKPOINT_OBJECTS = 16;
/**
 * An object counts as lost after this many failed downloads. An outage of the whole store adds only
 * one, because each retry begins by listing the archive and downloading a manifest.
 */
const FAILURES_MAX = 5;

type Queued = { readonly sinceMs: number; failures: number };

const pieceOf = (key: string) => Number.parseInt(posix.basename(key), 10) - 1;

export class WatchedStore implements Omit<ObjectStore, "folders"> {
  readonly name: string;
  readonly encryption: ObjectStore["encryption"];
  readonly #parts: ArchiverParts;
  readonly #onDamage: () => void;
  readonly #versions = new Map<string, string>();
  readonly #unverified = new Map<string, Queued>();
  readonly #damaged = new Set<string>();
  #from: LogIndex = 0;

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
   * Returns the last entry that a restore from `base` reaches before it needs a queued object, and
   * the longest wait so far.
   */
  backlog(base: BaseManifest | null) {
    const backlog = { index: Number.POSITIVE_INFINITY, ageMs: 0 };
    for (const [key, { sinceMs }] of this.#unverified) {
      if (base === null || !this.#needsDownload(key, base)) continue;
      const range = parseLogObjectName(posix.basename(key));
      backlog.index = Math.min(backlog.index, range ? Math.max(base.index, range.first - 1) : 0);
      backlog.ageMs = Math.max(backlog.ageMs, this.#parts.environment.monotonicMs() - sinceMs);
    }
    return backlog;
  }

  /**
   * Watches only objects from the given base copy onward, so that memory use does not grow with the
   * archive's age.
   * @returns true if the watched range has grown, so the archive must be listed again
   */
  watchFrom(index: LogIndex = this.#from): boolean {
    const previous = this.#from;
    this.#from = index;
    if (index <= previous) return index < previous;
    for (const key of this.#versions.keys()) if (!this.#isWatched(key)) this.#forget(key);
    return false;
  }

  async put(key: string, content: Uint8Array, mayCreateRoot?: boolean): Promise<string> {
    const version = await this.#parts.store.put(key, content, mayCreateRoot);
    this.#forget(key);
    if (this.#isWatched(key)) this.#versions.set(key, version);
    return version;
  }

  async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    const { environment, store, known } = this.#parts;
    const { checkpoint } = known.read();
    const isFullListing = after.endsWith(`/${indexText(this.#from)}~`);
    const keys: string[] = [];
    let digest = "0";
    // The longest run of intact objects at the start of the listing.
    let intact = { count: 0, digest };
    for await (const object of store.list(prefix, after)) {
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
   * Verifies the queued objects that a restore from `base` needs, for as long as `mayContinue`
   * returns true.
   * @throws a store error
   */
  async verify(base: BaseManifest | null, mayContinue: () => boolean): Promise<void> {
    for (const [key, queued] of this.#unverified) {
      if (base === null || !this.#needsDownload(key, base)) this.#forget(key);
      else if (mayContinue()) await this.#verifyObject(key, base, queued);
      else return;
    }
  }

  /**
   * Whether a restore from `base` needs the object, and the manifest does not record its current
   * version.
   */
  #needsDownload(key: string, base: BaseManifest): boolean {
    if (!key.includes(`/${baseFolder(base)}/`)) return key.includes("/log/");
    return base.pieceVersions[pieceOf(key)] !== this.#versions.get(key);
  }

  /** Checks a log object against the digest in its name, or a piece against the manifest. */
  async #verifyObject(key: string, base: BaseManifest, queued: Queued): Promise<void> {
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
      if (range === null) await decodePiece(base, pieceOf(key), content);
      else await decodeLogObject(base.cluster, range, content);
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

  remove(key: string): Promise<void> {
    return this.#parts.store.remove(key);
  }

  removeLeftovers(prefix: string): Promise<void> {
    return this.#parts.store.removeLeftovers(prefix);
  }

  #isWatched(key: string): boolean {
    return Number(WATCHED.exec(key)?.[1] ?? -1) >= this.#from;
  }

  #isIntact(key: string): boolean {
    return this.#versions.has(key) && !this.#unverified.has(key) && !this.#damaged.has(key);
  }

  #forget(key: string): void {
    for (const keys of [this.#versions, this.#unverified, this.#damaged]) keys.delete(key);
  }
}
