/**
 * Keeps a node with a missing or wrong key from starting an archive in an encrypted location.
 *
 * Such a node normally fails when it reads the newest manifest. A new, restored or emptied archive
 * has none, so the location also has a marker, which is encrypted like any other object.
 */

import { isLost } from "../archive.ts";
import { ArchiveKeyError } from "../encryption/archive-keys.ts";
import { ObjectMissing } from "../store.ts";
import type { ArchiverParts } from "./archiver-parts.ts";

/** The marker is outside the clusters' folders, because a restored cluster has a new id. */
const MARKER = "encrypted";

export class EncryptionGuard {
  readonly #parts: Pick<ArchiverParts, "store" | "known">;
  /** Each process rewrites the marker once, so that it never depends on a retired key. */
  #hasMarked = false;

  constructor(parts: Pick<ArchiverParts, "store" | "known">) {
    this.#parts = parts;
  }

  /**
   * Checks that this node may write to the archive.
   * @param hasCopy whether the node has read a base copy, which shows that its key is right
   * @throws ArchiveKeyError, or a store error
   */
  async check(hasCopy: boolean): Promise<void> {
    const { store, known } = this.#parts;
    const { encrypted = [] } = known.read();
    const wasEncrypted = encrypted.includes(store.name);
    if (store.encryption === undefined && wasEncrypted) {
      // The store's operator can remove the marker, but not this node's record.
      throw new ArchiveKeyError(
        `this node has encrypted the archive ${store.name} before: start it with --archive-key. To archive without ` +
          `encryption, use a new location, or empty this one and remove ${known.path}`,
      );
    }
    const isMarked = hasCopy || (await this.#readMarker());
    if (store.encryption === undefined) return;
    if (!isMarked || !this.#hasMarked) await store.put(MARKER, Buffer.from("balsa\n"), true);
    this.#hasMarked = true;
    if (!wasEncrypted) known.update({ encrypted: [...encrypted, store.name] });
  }

  /**
   * @returns whether the marker is intact
   * @throws ArchiveKeyError if this node lacks the marker's key
   */
  async #readMarker(): Promise<boolean> {
    const { store } = this.#parts;
    try {
      await store.get(MARKER);
    } catch (error) {
      if (store.encryption === undefined ? error instanceof ObjectMissing : isLost(error))
        return false;
      throw error;
    }
    if (store.encryption !== undefined) return true;
    throw new ArchiveKeyError(`${store.name} is encrypted: start this node with --archive-key`);
  }
}
