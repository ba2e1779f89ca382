/**
 * Periodically checks the files of the databases for changes by other programs, and measures them
 * (docs/decisions/repair.md#other-programs).
 */

import { isMainId } from "../../../model/databases.ts";
import type { DatabaseSize } from "../../../ports/engine.ts";
import { fileSize } from "../../../std/files.ts";
import { stampOf } from "../../shared/data-dir/file-stamps.ts";
import type { NamedUsage } from "../../shared/ipc/child-engines.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";
import { DatabaseFault, isDamage, WalDamaged } from "../../shared/sqlite/engine-fault.ts";
import { IDLE_OPEN_MAX } from "../../shared/sqlite/open-files.ts";
import { checkWal } from "../../shared/sqlite/page-checksums.ts";
import { type Catalog, type CatalogRow, databaseFileName } from "../../shared/tables/catalog.ts";
import { indexOf } from "../../shared/tables/meta-table.ts";
import { CHANGED, MISSING, requireIndex } from "./file-faults.ts";
import type { OpenDatabase, OpenDatabases } from "./open-databases.ts";
import { IdleUploads } from "./uploads.ts";

/** The number of closed files that one call to `detectChange` checks. */
const STAMPS_PER_CHECK = 100;
/** The number of closed files that it also opens. */
const INSPECTIONS_PER_CHECK = 4;
/** The number of open files that it closes, if they are no longer needed. */
const CLOSES_PER_CHECK = 16;
/**
 * The space that the WALs of the open files share. SQLite's own checkpoints keep up to 256 files
 * within it.
 */
const WALS_BYTES = 1024 ** 3;
const PINNED_WAL_BYTES = 64 * 1024 ** 2;

export class FileMonitor {
  readonly #databases: OpenDatabases;
  readonly #catalog: Catalog;
  /** The open files that `detectChange` has not checked in its current round. */
  #unchecked: OpenDatabase[] = [];
  #reported = "";
  readonly #uploads = new IdleUploads();

  constructor(databases: OpenDatabases, catalog: Catalog) {
    this.#databases = databases;
    this.#catalog = catalog;
  }

  /** Checks the next few open and closed files, and closes idle ones. Call it once a second. */
  detectChange(): void {
    const databases = this.#databases;
    databases.budget.tick();
    let closes = 0;
    databases.evict((id) => databases.budget.isSurplus(id) && closes++ < CLOSES_PER_CHECK);
    if (this.#unchecked.length === 0) this.#unchecked = [...databases.all.values()];
    const main = databases.all.get(databases.mainId);
    for (const open of new Set([main, ...this.#unchecked.splice(0, IDLE_OPEN_MAX + 1)])) {
      if (open === undefined || databases.all.get(open.id) !== open) continue;
      const { id } = open;
      const fault = databases.quarantines.has(id)
        ? null
        : databases.attempt(id, () => this.#measure(open));
      if (fault !== null) databases.quarantines.add({ id, ...fault });
      // The requests that a leader has executed are committed first.
      if (databases.quarantines.has(id) && !databases.touched.has(open)) databases.discard(id);
    }
    const due = databases.closed.toInspect(INSPECTIONS_PER_CHECK);
    this.quarantineChanged(
      databases.closed.changed([...due, ...databases.closed.next(STAMPS_PER_CHECK)]),
    );
    for (const [name] of due) this.#inspect(name);
    databases.quarantines.checkSetAside();
    databases.checksums.advance();
    databases.feeds.advance();
  }

  /** Quarantines a database if another program has changed its file, which then looks damaged. */
  checkOne(id: number): void {
    const databases = this.#databases;
    const open = databases.all.get(id);
    const files = databases.closed.find(databaseFileName(id));
    if (open === undefined) this.quarantineChanged(databases.closed.changed(files));
    const path = databases.pathOf(id);
    const fault = databases.attempt(id, () => {
      if (open !== undefined) return databases.check(open);
      // A reader may have met a WAL that only the writer can discard.
      if (databases.quarantines.has(id) || fileSize(`${path}-wal`) === 0) return;
      if (!withDatabaseFile(path, { timeout: 0 }, checkWal)) throw new WalDamaged();
    });
    if (fault?.cause === "changed") databases.quarantines.add({ id, ...fault });
  }

  /** Rolls back, and then checks and closes all files. */
  checkAll(): void {
    const databases = this.#databases;
    for (const open of databases.all.values())
      if (databases.touched.has(open) || databases.held.has(open.name)) databases.closeOne(open);
    for (const open of databases.all.values()) databases.checkAndClose(open);
    const files = databases.closed.all();
    this.quarantineChanged(databases.closed.changed(files));
    for (const [name, [, modifiedMs]] of files) if (modifiedMs === null) this.#inspect(name);
  }

  /**
   * Checks that a closed file has not lost synced entries, checkpoints it and stamps it. A killed
   * node leaves no seal that would reveal a swapped file, and a killed writer leaves WALs, which
   * keep their files from being stamped.
   */
  #inspect(name: string): void {
    const databases = this.#databases;
    const row = this.#rowOf(name);
    if (row === undefined || databases.quarantines.has(row.id))
      return databases.closed.remove(name);
    const path = databases.pathOf(row.id);
    databases.kept.release(name);
    databases.use(row.id, () => {
      if (fileSize(path) === 0) throw new DatabaseFault(MISSING);
      try {
        withDatabaseFile(path, { timeout: 0 }, (database) => {
          if (!checkWal(database)) throw new WalDamaged();
          requireIndex(indexOf(database), row.syncedIndex);
          database.pragma("wal_checkpoint(TRUNCATE)");
        });
        databases.stamp(row.id);
      } catch (error) {
        if (error instanceof DatabaseFault) throw error;
        // The writer's own connection decides, because it has the extensions.
        if (isDamage(error)) databases.open(row, row.syncedIndex);
        // Other problems, such as a lock or a full disk, are temporary.
        else databases.closed.postpone(name);
      }
    });
  }

  /** Checks an open file, keeps its WAL within its share, and records its size. */
  #measure(open: OpenDatabase): void {
    const databases = this.#databases;
    databases.check(open);
    const [path, { count }] = [databases.pathOf(open.id), databases.budget];
    if (count > IDLE_OPEN_MAX && !isMainId(open.id) && fileSize(`${path}-wal`) > WALS_BYTES / count)
      open.database.connection.wal.tryTruncate();
    [open.diskBytes] = stampOf(path);
  }

  /** Quarantines the databases of these files. */
  quarantineChanged(files: readonly string[]): void {
    const databases = this.#databases;
    for (const file of files) {
      const id = this.#rowOf(file)?.id;
      if (id === undefined) databases.closed.remove(file);
      else databases.fail(id, fileSize(databases.pathOf(id)) === 0 ? MISSING : CHANGED);
    }
  }

  #rowOf(file: string): CatalogRow | undefined {
    const id = Number.parseInt(file, 10);
    return Number.isSafeInteger(id) && file === databaseFileName(id)
      ? this.#catalog.byId(id)
      : undefined;
  }

  /**
   * Returns undefined while a single database keeps its size, since a report wakes an idle node.
   * @param grown `DatabaseCommits.grown`, which this clears
   */
  usage(grown: Map<number, string>): NamedUsage | undefined {
    const databases = this.#databases;
    let diskBytes = databases.closed.totalBytes;
    const isSingle = diskBytes === 0 && databases.all.size === 1;
    for (const open of databases.all.values()) diskBytes += open.diskBytes;
    const feeds = databases.feeds.usage(Date.now());
    const report = JSON.stringify([diskBytes, feeds]);
    if (isSingle && report === this.#reported && !feeds?.due.length) return undefined;
    this.#reported = report;
    const pinned = [...grown].filter(
      ([id]) => fileSize(`${databases.pathOf(id)}-wal`) > PINNED_WAL_BYTES,
    );
    grown.clear();
    return {
      diskBytes,
      memoryBytes: databases.budget.bytes,
      keptWals: databases.kept.count,
      feeds,
      hasNamed: this.#catalog.count() > 0,
      pinned: pinned.map(([, name]) => name),
      abandoned: this.#uploads.check(this.#catalog.hidden(), performance.now()),
    };
  }

  /** Returns the largest databases by the size of their files, largest first. */
  largest(count: number): DatabaseSize[] {
    const open = [...this.#databases.all.values()].map(({ name, diskBytes: bytes }) => ({
      name,
      bytes,
    }));
    const closed = this.#databases.closed.largest(count).flatMap(([file, [bytes]]) => {
      const row = this.#rowOf(file);
      return row === undefined ? [] : { name: row.name, bytes };
    });
    return [...open, ...closed].sort((one, other) => other.bytes - one.bytes).slice(0, count);
  }
}
