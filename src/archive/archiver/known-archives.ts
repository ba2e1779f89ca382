/**
 * Remembers in the data directory where the node has seen an archive of its cluster. If that directory is an empty other one
 * later, its disk may not be mounted, and a new archive would grow in its place without anyone noticing.
 * It also remembers the last change of the engine, which no manifest shows if the change was undone before the next copy.
 */

import { readFileSync, writeFileSync } from "node:fs";
import type { Term } from "../../raft/entry.ts";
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
    this.#write({ [archive]: volume });
  }

  /** Notes the cluster's engine in this term. @returns the term in which the node saw it change; 0: it never did */
  noteEngine(cluster: string, engine: string, term: Term): Term {
    const [engineKey, termKey] = [`engine ${cluster}`, `engine term ${cluster}`];
    const { [engineKey]: before, [termKey]: beforeTerm = "0" } = this.#read();
    if (before === engine) return Math.min(term, Number(beforeTerm));
    const since = before === undefined ? 0 : term;
    this.#write({ [engineKey]: engine, [termKey]: `${since}` });
    return since;
  }

  #write(changes: { readonly [key: string]: string }): void {
    const text = `${JSON.stringify({ ...this.#read(), ...changes })}\n`;
    try {
      writeFileSync(this.path, text, { mode: PRIVATE_FILE });
    } catch {
      // A full disk must not stop the archive. The next check tries again.
    }
  }

  /** Read each time, so that removing the file needs no restart. A missing or damaged file means that nothing is known. */
  #read(): { readonly [key: string]: string } {
    try {
      return { ...JSON.parse(readFileSync(this.path, "utf8")) };
    } catch {
      return {};
    }
  }
}
