/**
 * Remembers in the data directory where the node has seen an archive of its cluster. If that directory is an empty other one
 * later, its disk may not be mounted, and a new archive would grow in its place without anyone noticing.
 */

import { readFileSync, writeFileSync } from "node:fs";
import { PRIVATE_FILE } from "../../std/files.ts";

export class KnownArchives {
  readonly path: string;

  constructor(path: string) {
    this.path = path;
  }

  /** The `volume` of the store in which the archive was seen; null: it never was. */
  volumeOf(archive: string): string | null {
    return this.#read()[archive] ?? null;
  }

  add(archive: string, volume: string): void {
    const text = `${JSON.stringify({ ...this.#read(), [archive]: volume })}\n`;
    try {
      writeFileSync(this.path, text, { mode: PRIVATE_FILE });
    } catch {
      // A full disk must not stop the archive. The next check tries again.
    }
  }

  /** Read each time, so that removing the file needs no restart. A missing or damaged file means that nothing is known. */
  #read(): { readonly [archive: string]: string } {
    try {
      return { ...JSON.parse(readFileSync(this.path, "utf8")) };
    } catch {
      return {};
    }
  }
}
