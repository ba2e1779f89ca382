/**
 * Returns quarantined databases to service in the writer process
 * (docs/decisions/repair.md#quarantine).
 *
 * The node decides on a repair (node/repair/database-repair.ts), and this class carries it out.
 * Every repair ends in the same way: the saved entries are applied, the file is synced, and only
 * then does the catalog forget them. Before that, a repair may replace the file with another node's
 * copy, or rebuild its indexes.
 */

import { existsSync, mkdirSync, renameSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import type { Extension } from "../../../model/extension.ts";
import { runbookOf } from "../../../model/problems.ts";
import type { Fault } from "../../../model/quarantine.ts";
import type { DigestMismatch, EntryEffect, RepairJob, Verdict } from "../../../ports/engine.ts";
import type { EntryId } from "../../../raft/entry.ts";
import { PRIVATE_DIRECTORY, syncPathNow } from "../../../std/files.ts";
import { decodeCommand } from "../../../wire/log-codec.ts";
import { findDamage } from "../../shared/content/find-damage.ts";
import { ignoreChecksums } from "../../shared/copies/checksum-files.ts";
import { setFileAside } from "../../shared/data-dir/aside-files.ts";
import { removeDatabaseFiles } from "../../shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";
import { corruption, DatabaseFault, WalDamaged } from "../../shared/sqlite/engine-fault.ts";
import { checkWal } from "../../shared/sqlite/page-checksums.ts";
import {
  asidePath,
  type Catalog,
  type CatalogRow,
  catalogPath,
  databasePath,
} from "../../shared/tables/catalog.ts";
import { ChainJoiner, indexBefore, type WholeEntry } from "../database/chain-joiner.ts";
import type { ReplicatedDatabase } from "../database/replicated-database.ts";
import type { DatabaseCommits } from "./database-commits.ts";
import { diverged } from "./file-faults.ts";
import type { OpenDatabases } from "./open-databases.ts";

export interface ReinstatementParts {
  readonly mainPath: string;
  readonly extensions: readonly Extension[];
  readonly catalog: Catalog;
  readonly databases: OpenDatabases;
  readonly commits: Pick<DatabaseCommits, "commitDurably" | "forget">;
  /** Begins a transaction in the catalog. */
  begin(): void;
}

/** A repair that is interrupted keeps all but this many of the entries that it has applied. */
const ENTRIES_PER_COMMIT = 1_000;

export class Reinstatement {
  readonly #parts: ReinstatementParts;
  /** The jobs that wait for a moment without a transaction. */
  jobs: RepairJob[] = [];

  constructor(parts: ReinstatementParts) {
    this.#parts = parts;
    this.confirmAll();
  }

  /**
   * Schedules the repairs that verdicts have called for, in case an earlier attempt was interrupted
   * or came too early.
   */
  confirmAll(): void {
    for (const { id, verdict } of this.#parts.catalog.quarantined())
      if (verdict !== null) this.#confirm(id, verdict);
  }

  /**
   * Applies a verdict on one database. It covers that database's entries from `verdict.index` up to
   * `verdict.at`.
   */
  applyVerdict(id: number, verdict: Verdict): void {
    const { catalog, databases, begin } = this.#parts;
    const row = catalog.byId(id);
    // Several leaders may log a verdict on the same entry.
    if (row === undefined || (row.verdict?.at ?? 0) > verdict.index) return;
    begin();
    catalog.setVerdict(id, verdict);
    const { cause } = databases.quarantines.get(id) ?? {};
    // After a crash, the file can be ahead of the catalog, and have the verdict already.
    const isWrong =
      cause === undefined
        ? (databases.byId(id)?.settled?.at ?? 0) < verdict.at
        : cause === "diverged" && !this.#confirm(id, verdict);
    if (isWrong) databases.quarantines.set({ id, ...outvoted(verdict) });
  }

  /** Schedules a repair if the majority found the same effects as this node. */
  #confirm(id: number, verdict: Verdict): boolean {
    const { mismatch, generation = 0 } = this.#parts.databases.quarantines.get(id) ?? {};
    if (mismatch?.index !== verdict.index || !isSame(mismatch, verdict)) return false;
    this.jobs.push({ id, generation, attempt: 0 });
    return true;
  }

  /**
   * Stops the repairs that every new writer would start by itself. The node retries a limited
   * number of times instead.
   */
  crashed(id: number, reason: string): void {
    const { quarantines } = this.#parts.databases;
    const { cause } = quarantines.get(id) ?? {};
    this.jobs = this.jobs.filter((job) => job.id !== id);
    if (cause === "diverged") quarantines.set({ id, cause: "failed", reason });
  }

  get isDue(): boolean {
    return this.jobs.length > 0;
  }

  /**
   * Runs the waiting jobs. All entries must have been committed, and the catalog must be committed
   * again afterward.
   * @param at the last applied entry
   */
  run(at: EntryId): void {
    const { catalog, databases, begin } = this.#parts;
    for (const { id, generation, attempt, copy, isDisputed = false } of this.jobs.splice(0)) {
      const row = catalog.byId(id);
      const { cause } = databases.quarantines.get(id) ?? {};
      // If the node's own file works again, an operator may have changed it.
      const isRebuilt =
        isDisputed || (copy === undefined && (cause === "failed" || cause === "corrupt"));
      let isReplaced = false;
      const fault =
        row?.generation === generation && databases.quarantines.has(id)
          ? this.#repair(row, at, isRebuilt, () => {
              if (copy === undefined) return row.appliedIndex;
              this.#replace(id, copy, this.#asideOf(row, isDisputed));
              isReplaced = true;
              return 0;
            })
          : null;
      if (copy !== undefined) removeDatabaseFiles(copy);
      if (isReplaced) {
        begin();
        databases.quarantines.fetched(at.index);
      }
      if (fault === null) continue;
      // Otherwise the file is still the one with the first fault.
      if (isReplaced || fault.cause === "diverged") databases.quarantines.set({ id, ...fault });
      databases.quarantines.update(id, { failedRepair: { attempt, reason: fault.reason } });
    }
  }

  /**
   * Accepts a quarantined file as it is, apart from its indexes. It is called like `run`.
   * @throws BalsaError REFUSED
   */
  rebuild(row: CatalogRow, at: EntryId, ignoresChecksums: boolean): void {
    const { databases, mainPath, extensions } = this.#parts;
    if (!databases.quarantines.has(row.id)) return;
    const fault = this.#repair(row, at, true, () => {
      const path = databasePath(mainPath, row.id);
      if (!withDatabaseFile(path, {}, checkWal)) throw new WalDamaged();
      if (ignoresChecksums) {
        // A trial that is never committed, so that a file that is refused keeps its checksums.
        withDatabaseFile(path, { extensions, ignoresChecksums }, (trial) =>
          reindex(trial.exec("BEGIN")),
        );
        ignoreChecksums(path);
      }
      withDatabaseFile(path, { extensions }, reindex);
      return row.appliedIndex;
    });
    if (fault === null) return;
    const advice =
      "try another node's copy after balsa transfer --to ID, " +
      (fault.isPageDamage === true
        ? "accept the values that are in the file with --ignore-checksums, "
        : "") +
      `or restore the database (${runbookOf("DATABASE_BROKEN")})`;
    throw new BalsaError(
      "REFUSED",
      `the leader's copy of database "${row.name}" cannot be repaired: ${fault.reason}; ${advice}`,
    );
  }

  /**
   * @param prepare changes the closed file, and returns the index that it must have reached
   * @returns null if the database is in service again
   */
  #repair(row: CatalogRow, at: EntryId, isRebuilt: boolean, prepare: () => number): Fault | null {
    const { catalog, databases, commits, begin } = this.#parts;
    const { id } = row;
    databases.discard(id);
    const fault = databases.attempt(id, () => {
      const database = this.#applySaved(row, prepare());
      if (row.verdict !== null && (database.settled?.at ?? 0) < row.verdict.at)
        throw new DatabaseFault(outvoted(row.verdict));
      if (database.applied.index > at.index)
        throw new Error("the file has entries that are not in the log");
      commits.commitDurably(database, at);
      // A reader may still have the file open, so closing it would leave a WAL, which hides changes
      // by other programs.
      database.connection.wal.tryTruncate();
    });
    databases.discard(id);
    if (fault !== null) return fault;
    begin();
    catalog.repaired(id, at.index, isRebuilt ? at.index : 0);
    commits.forget(id);
    databases.quarantines.remove(id);
    databases.stamp(id);
    databases.checksums.add(id);
    databases.feeds.add(id);
    databases.written.add(row.name);
    return null;
  }

  /** Returns the path under which to keep a file that may have been the right one, or null. */
  #asideOf({ id, appliedIndex }: CatalogRow, isDisputed: boolean): string | null {
    const { databases, mainPath } = this.#parts;
    // The majority of a content check may have copied a wrong file from one another.
    if (databases.quarantines.get(id)?.sources !== undefined)
      return `${asidePath(mainPath, id)}-outvoted${appliedIndex}`;
    // Every write can cause a dispute, so only the first has its file kept.
    return isDisputed ? asidePath(mainPath, id) : null;
  }

  /** The old file goes first, so that no process combines it with the WAL of the new one. */
  #replace(id: number, copy: string, aside: string | null): void {
    const { mainPath } = this.#parts;
    const path = databasePath(mainPath, id);
    if (!existsSync(copy)) throw new Error("the copy has been removed");
    // If a power cut kept the copy but lost the quarantine, the repair would leave no record.
    syncPathNow(`${catalogPath(mainPath)}-wal`);
    if (!existsSync(dirname(path))) mkdirSync(dirname(path), PRIVATE_DIRECTORY);
    // After an interrupted attempt, the file is already the other node's copy.
    if (aside !== null && existsSync(path) && !existsSync(aside)) setFileAside(path, aside);
    rmSync(path, { force: true, recursive: true });
    removeDatabaseFiles(path);
    for (const dir of [dirname(path), dirname(mainPath)]) syncPathNow(dir);
    renameSync(copy, path);
  }

  #applySaved(row: CatalogRow, atLeast: number): ReplicatedDatabase {
    const { catalog, databases } = this.#parts;
    const { id, verdict } = row;
    let database = databases.open(row, atLeast);
    let count = 0;
    const saved = catalog.quarantine.saved(id, database.applied.index);
    for (const entry of new ChainJoiner().commands(saved)) {
      if (verdict !== null && entry.index >= verdict.index && entry.index < verdict.at) {
        database = this.#applyUnderVerdict(row, database, entry, verdict);
        continue;
      }
      const difference = database.redo(entry, decodeCommand(entry.payload));
      if (difference !== null) throw diverged(difference.mismatch);
      if (++count % ENTRIES_PER_COMMIT === 0) database.commit(entry);
    }
    return database;
  }

  /**
   * Applies an entry whatever its digest, and skips it if it fails. Only the verdict's own entry is
   * compared.
   */
  #applyUnderVerdict(
    row: CatalogRow,
    before: ReplicatedDatabase,
    entry: WholeEntry,
    verdict: Verdict,
  ): ReplicatedDatabase {
    const { databases } = this.#parts;
    const { index, term } = entry;
    before.commit({ index: indexBefore(entry), term });
    const difference = before.redo(entry, decodeCommand(entry.payload));
    const found: DigestMismatch | null = difference?.mismatch ?? null;
    if (found?.isUnknown === true) throw diverged(found);
    const isAsDecided = found !== null && isSame(verdict, { ...found, digest: found.found });
    if (index === verdict.index && !isAsDecided) throw new DatabaseFault(outvoted(verdict));
    if (difference?.keep === null) databases.discard(row.id);
    else difference?.keep();
    const database = databases.open(row, 0);
    if (index === verdict.index) database.setVerdict(verdict);
    database.commit({ index, term });
    return database;
  }
}

/** Compares two effects by digest, or by `detail` if they have no digest. */
function isSame(one: EntryEffect, other: EntryEffect): boolean {
  return one.digest === other.digest && (one.digest !== 0 || one.detail === other.detail);
}

function outvoted({ index }: Verdict): Fault {
  return {
    cause: "outvoted",
    reason: `a majority of the nodes found other effects for log entry ${index}`,
  };
}

/** @throws DatabaseFault if the file is corrupt even with new indexes */
function reindex(database: Database): void {
  database.exec("REINDEX");
  const [damage] = findDamage(database, "integrity_check");
  if (damage !== undefined) throw new DatabaseFault(corruption(damage));
}
