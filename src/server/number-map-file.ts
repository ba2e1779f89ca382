/** A map of numbers that survives a restart. It is not synced, so it must be safe to lose. */

import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { PRIVATE_FILE } from "../std/files.ts";

export class NumberMapFile {
  readonly #path: string;
  readonly #owner: string;
  #entries = new Map<number, number>();

  /**
   * A missing or corrupt file counts as empty.
   * @param owner text at the start of the file. The file of another owner also counts as empty
   */
  constructor(path: string, owner = "") {
    this.#path = path;
    this.#owner = owner;
    try {
      const text = readFileSync(path, "utf8");
      if (text.startsWith(owner)) this.#entries = new Map(JSON.parse(text.slice(owner.length)));
    } catch {
      // The map stays empty.
    }
  }

  get entries(): ReadonlyMap<number, number> {
    return this.#entries;
  }

  get(key: number): number | undefined {
    return this.#entries.get(key);
  }

  set(key: number, value: number): void {
    if (this.#entries.get(key) === value) return;
    this.#entries.set(key, value);
    this.#save();
  }

  delete(key: number): void {
    if (this.#entries.delete(key)) this.#save();
  }

  /** Replaces all entries with one write. */
  replace(entries: ReadonlyMap<number, number>): void {
    this.#entries = new Map(entries);
    this.#save();
  }

  #save(): void {
    try {
      const text = this.#owner + JSON.stringify([...this.#entries]);
      writeFileSync(`${this.#path}.new`, text, { mode: PRIVATE_FILE });
      renameSync(`${this.#path}.new`, this.#path);
    } catch {
      // On a full disk, the change lasts only until the next restart.
    }
  }
}
