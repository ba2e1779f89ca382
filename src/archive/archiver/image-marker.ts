/** Stores a marker (image-marks.ts) for each published image. */

import type { Archive } from "../archive.ts";
import type { BaseManifest } from "../base-copy.ts";
import { oldestCopy } from "../copy-finder.ts";
import { ALL_MARKED, markOf, type Publication } from "../image-marks.ts";
import { indexText } from "../log-object.ts";
import type { ArchiverParts } from "./archiver-parts.ts";

export class ImageMarker {
  readonly #parts: Pick<ArchiverParts, "images">;
  readonly #archive: Archive;
  /** The markers that the archive has, and the index of its newest copy when they were listed. */
  #known: { readonly base: number; readonly marks: Set<string> } | null = null;

  constructor(parts: Pick<ArchiverParts, "images">, archive: Archive) {
    this.#parts = parts;
    this.#archive = archive;
  }

  /** Marks the images of log entries that are about to be archived. @throws a store error */
  async mark(publications: readonly Publication[]): Promise<void> {
    for (const { image, timeMs } of publications)
      await this.#put(markOf({ ...image, timeMs }), this.#known?.marks ?? new Set());
  }

  /**
   * Marks the images in the catalog, whose entries a node of 0.4.0 may have archived. After a
   * restart or a new copy, it also replaces the markers that are missing from the whole archive.
   * @throws a store error
   */
  async update(base: BaseManifest): Promise<void> {
    const archive = this.#archive;
    const known = this.#known?.base === base.index ? this.#known.marks : null;
    const list = await this.#parts.images?.(known === null ? 0 : base.timeMs);
    if (list == null) return;
    // The catalog also remembers the images that retention has removed.
    const hasOlder = list.published.some(({ timeMs }) => timeMs < base.timeMs);
    // An old copy that cannot be read, as after the removal of its key, must not stop the uploads.
    const oldest = hasOlder ? await oldestCopy(archive).catch(() => null) : base;
    const sinceMs = oldest?.timeMs ?? 0;
    const marks = known ?? new Set(await archive.imageMarks(indexText(sinceMs)));
    const needed = list.published.filter(({ timeMs }) => timeMs >= sinceMs).map(markOf);
    for (const mark of needed) await this.#put(mark, marks);
    // Retention never removes this marker, so it is rewritten with the current key.
    if (known === null) await archive.putImageMark(ALL_MARKED);
    this.#known = { base: base.index, marks };
  }

  async #put(mark: string, marks: Set<string>): Promise<void> {
    if (!marks.has(mark)) await this.#archive.putImageMark(mark);
    marks.add(mark);
  }
}
