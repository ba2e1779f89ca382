/**
 * Deletes files without making the writer wait. A file system frees a file's blocks in the call
 * that removes its last name or descriptor, which takes seconds for a large file.
 */

import { close, openSync, rmSync, statSync } from "node:fs";

const LARGE_BYTES = 64 * 1024 * 1024;
/** Readers close a dropped database within this many ticks, and must not be the last to do so. */
const HELD_TICKS = 3;

export class FileRemover {
  #held: { readonly file: number; ticks: number }[] = [];
  /** A roll-forward never ticks. It has no requests to serve, and needs the space at once. */
  #hasTicked = false;

  /** Removes the name at once. A large file's space is freed a few ticks later. */
  remove(path: string): void {
    try {
      const { size = 0, nlink } = statSync(path, { throwIfNoEntry: false }) ?? {};
      // Closing a descriptor would release SQLite's locks on the file under its other name.
      if (this.#hasTicked && size >= LARGE_BYTES && nlink === 1)
        this.#held.push({ file: openSync(path, "r"), ticks: HELD_TICKS });
    } catch {
      // Without a descriptor, the removal only takes longer.
    }
    rmSync(path, { force: true });
  }

  /** Call it once a second. */
  tick(): void {
    this.#hasTicked = true;
    for (const held of this.#held) held.ticks -= 1;
    // The thread pool closes the file even though the writer never returns to its event loop.
    for (const { file, ticks } of this.#held) if (ticks === 0) close(file, () => {});
    this.#held = this.#held.filter(({ ticks }) => ticks > 0);
  }

  close(): void {
    while (this.#held.length > 0) this.tick();
  }
}
