/**
 * Remembers in the data directory where the node has seen an archive of its cluster. If it is empty later, its disk may not be
 * mounted, and a new archive would grow in its place without anyone noticing.
 */

import { readFileSync, writeFileSync } from "node:fs";
import { PRIVATE_FILE } from "../std/files.ts";

export class KnownArchives {
  readonly path: string;
  readonly #known: Set<string>;

  constructor(path: string) {
    this.path = path;
    this.#known = new Set(readNames(path));
  }

  has(archive: string): boolean {
    return this.#known.has(archive);
  }

  add(archive: string): void {
    if (this.#known.has(archive)) return;
    this.#known.add(archive);
    writeFileSync(this.path, `${JSON.stringify([...this.#known])}\n`, { mode: PRIVATE_FILE });
  }
}

/** A missing or damaged file only means that nothing is known. */
function readNames(path: string): string[] {
  try {
    const found: unknown = JSON.parse(readFileSync(path, "utf8"));
    return Array.isArray(found) ? found.map(String) : [];
  } catch {
    return [];
  }
}
