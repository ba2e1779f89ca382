/**
 * The files that the writer has lent to side writers (docs/decisions/databases.md#long-writes).
 *
 * The writer does not apply the entries of a lent database. It records them in the database's row
 * of the catalog, whose floor keeps them in the log, so the file is in the same state as after a
 * power cut. The writer takes the file back only once it has all of them.
 */

import { dirname } from "node:path";
import { isStagingName } from "../../../model/databases.ts";
import type { LoanReport } from "../../../ports/engine.ts";
import type { EntryId, LogIndex } from "../../../raft/entry.ts";
import { markedFiles, markLent, unmarkLent } from "../../shared/data-dir/loan-marker.ts";
import { type Catalog, databasePath } from "../../shared/tables/catalog.ts";
import { storedIndex } from "../../shared/tables/meta-table.ts";

interface LentFile {
  name: string;
  /** The entries that the catalog has passed, or null if there are none. */
  lacks: { readonly after: LogIndex; readonly last: EntryId } | null;
  /** Whether the catalog's next commit passes another entry. */
  hasNewEntry: boolean;
}

/** It outlasts the writer's connections, because the side writers do. */
export class LentFiles {
  readonly #mainPath: string;
  readonly #files = new Map<number, LentFile>();
  #isWaiting = false;
  #report: LoanReport | null = null;

  constructor(mainPath: string) {
    this.#mainPath = mainPath;
  }

  get size(): number {
    return this.#files.size;
  }

  get ids(): number[] {
    return [...this.#files.keys()];
  }

  has(id: number): boolean {
    return this.#files.has(id);
  }

  idOf(name: string): number | undefined {
    for (const [id, file] of this.#files) if (file.name === name) return id;
    return undefined;
  }

  /** Returns the same object until its content changes. */
  get report(): LoanReport {
    this.#report ??= {
      behind: [...this.#files].flatMap(([id, { name, lacks }]) =>
        lacks === null ? [] : { id, name, ...lacks },
      ),
      isWaiting: this.#isWaiting,
    };
    return this.#report;
  }

  /** Continues the loans of an earlier writer whose files still lack entries. */
  inherit(catalog: Catalog, { term }: EntryId): void {
    const marked = new Set(markedFiles(dirname(this.#pathOf(0))));
    if (marked.size === 0) return;
    for (const { id, name, floor, syncedIndex, appliedIndex: index, fault } of catalog.unsynced()) {
      const path = this.#pathOf(id);
      // A later entry copies a staging file, so the writer completes that one itself.
      if (!marked.has(path) || fault !== null || isStagingName(name)) continue;
      const stored = storedIndex(path);
      // The log cannot complete a file that has lost synced entries. The recovery quarantines it.
      if (stored >= index || stored < syncedIndex) continue;
      marked.delete(path);
      // A power cut may have taken earlier commits too.
      const lacks = { after: floor ?? 0, last: { index, term } };
      markLent(path, lacks.after);
      this.#files.set(id, { name, lacks, hasNewEntry: false });
    }
    for (const path of marked) unmarkLent(path);
  }

  /** The file must be closed, and have all of its entries so far. */
  add(id: number, name: string): void {
    this.#files.set(id, { name, lacks: null, hasNewEntry: false });
  }

  /** Call this when a database is renamed, as in a move to another shard. */
  rename(name: string, to: string): void {
    const file = this.#files.get(this.idOf(name) ?? 0);
    if (file === undefined) return;
    file.name = to;
    this.#report = null;
  }

  /** Leaves an entry to the side writer. */
  skip(id: number): void {
    (this.#files.get(id) as LentFile).hasNewEntry = true;
  }

  /** Records that the next entry cannot be applied before a file has been returned. */
  wait(): void {
    this.#isWaiting = true;
    this.#report = null;
  }

  /**
   * Call this before the catalog commits.
   * @param before the index of the catalog's last commit
   * @returns the databases that have skipped entries since then
   */
  commit(last: EntryId, before: LogIndex): { readonly id: number; readonly name: string }[] {
    const skipped = [...this.#files].filter(([, { hasNewEntry }]) => hasNewEntry);
    for (const [id, file] of skipped) {
      if (file.lacks === null) markLent(this.#pathOf(id), before);
      file.lacks = { after: file.lacks?.after ?? before, last };
      file.hasNewEntry = false;
      this.#report = null;
    }
    return skipped.map(([id, { name }]) => ({ id, name }));
  }

  /** Whether a file has all of its entries. Its side writer must have exited. */
  isComplete(id: number): boolean {
    const { lacks = null, hasNewEntry = false } = this.#files.get(id) ?? {};
    return !hasNewEntry && (lacks === null || storedIndex(this.#pathOf(id)) >= lacks.last.index);
  }

  /** Ends the loans of dropped and replaced files. The node then kills their side writers. */
  removeUnlisted(catalog: Catalog): void {
    for (const id of this.ids) if (catalog.byId(id) === undefined) this.remove(id);
  }

  remove(id: number): void {
    unmarkLent(this.#pathOf(id));
    this.#files.delete(id);
    this.#isWaiting = false;
    this.#report = null;
  }

  #pathOf(id: number): string {
    return databasePath(this.#mainPath, id);
  }
}
