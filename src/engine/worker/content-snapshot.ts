/**
 * The snapshots that one round of a content check reads. A round covers only a few databases, in
 * the order of their ids, because all of its snapshots must be taken while writes are paused.
 * The first round begins with the catalog.
 */

import { createHash } from "node:crypto";
import type Database from "better-sqlite3";
import { CATALOG_ID } from "../../model/databases.ts";
import type { Extension } from "../../model/extension.ts";
import type { ContentDigests, DatabaseContent } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import {
  digestsOf,
  readTables,
  type TableContent,
  unreadable,
} from "../shared/content/content-digest.ts";
import {
  CATALOG_NAME,
  type RoundFile,
  SCHEMA_NAME,
  tableName,
  unreadContent,
  walBytes,
} from "../shared/content/round-file.ts";
import { readLentMarker } from "../shared/data-dir/loan-marker.ts";
import { isDamage, isSqliteError } from "../shared/sqlite/engine-fault.ts";
import { loadExtensions } from "../shared/sqlite/extension-files.ts";
import { openConnection, pageDamage, scrub } from "../shared/sqlite/page-checksums.ts";
import { Catalog, type CatalogRow, catalogPath, databasePath } from "../shared/tables/catalog.ts";
import { decodeSettings } from "../shared/tables/cluster-settings.ts";
import { TokenReader } from "../shared/tables/token-table.ts";

const ROUND_DATABASES = 64;
const BUSY_TIMEOUT_MS = 1_000;
/** A database that is waiting for its turn moves to the next round when its WAL outgrows this. */
const WAITING_WAL_BYTES_MAX = 16 * 1024 * 1024;

/** Excludes SQLITE_CORRUPT_VTAB, which a misused full-text index causes on every node alike. */
const DAMAGED = /^unreadable: SQLITE_(?!CORRUPT_VTAB)(CORRUPT|NOTADB|IOERR)/;

type Progress = (table: string, rows: number) => void;

export class ContentSnapshot {
  /** The files of this round. */
  readonly files: RoundFile[] = [];
  /** The id with which the next round begins, or undefined if this is the last round. */
  next: number | undefined;
  /** The number of files in this round and in all later ones. */
  total = 0;
  readonly #catalogFile: Database.Database;
  readonly #path: string;
  readonly #extensions: readonly Extension[];
  readonly #from: number;
  /** The snapshots that have not been read yet, by id. An unusable file has none. */
  readonly #open = new Map<number, Database.Database>();
  #catalog: CatalogRow[] = [];

  /** @param from the lowest id in this round */
  constructor(path: string, extensions: readonly Extension[], from = CATALOG_ID) {
    this.#path = path;
    this.#extensions = extensions;
    this.#from = from;
    this.#catalogFile = this.#connect(catalogPath(path));
  }

  /** Takes the snapshots. @throws Error if a file is ahead of the catalog, or lent */
  open(): EntryId {
    const at = begin(this.#catalogFile);
    const [catalog, tokens] = [new Catalog(this.#catalogFile), new TokenReader(this.#catalogFile)];
    const add = (file: Omit<RoundFile, "walBytesAtStart">) =>
      this.files.push({ ...file, walBytesAtStart: walBytes(file) });
    if (this.#from === CATALOG_ID) {
      const path = catalogPath(this.#path);
      add({
        id: CATALOG_ID,
        name: CATALOG_NAME,
        generation: 0,
        fault: null,
        path,
        isTenant: false,
      });
      this.#open.set(CATALOG_ID, this.#catalogFile);
    }
    this.#catalog = catalog.all();
    const rows = this.#catalog.filter(({ id }) => id >= this.#from);
    this.total = this.files.length + rows.length;
    this.next = rows[ROUND_DATABASES]?.id;
    for (const row of rows.slice(0, ROUND_DATABASES)) {
      const { id, name, generation, fault } = row;
      const isTenant = unlessDamaged(
        () => tokens.canWrite(name) || catalog.isUntrusted(name) === true,
      );
      const path = databasePath(this.#path, id);
      add({
        id,
        name,
        generation,
        fault: fault?.reason ?? null,
        path,
        isTenant: isTenant !== false,
      });
      const database = fault === null ? this.#openListed(row, path, at.index) : null;
      if (database !== null) this.#open.set(id, database);
    }
    if (this.#from !== CATALOG_ID) this.#catalogFile.close();
    return at;
  }

  #openListed(row: CatalogRow, path: string, catalogIndex: number): Database.Database | null {
    let database: Database.Database | undefined;
    const isLent = readLentMarker(path) !== null;
    try {
      database = this.#connect(path);
      const { index } = begin(database);
      if (index > catalogIndex) throw new Error(`database "${row.name}" already has later entries`);
      if (index >= row.appliedIndex) return database;
      if (isLent) throw new Error(`it is applying a long write to database "${row.name}"`);
    } catch (error) {
      const isDamage =
        isSqliteError(error) && /^SQLITE_(CANTOPEN|CORRUPT|NOTADB|ERROR)/.test(error.code);
      database?.close();
      if (!isDamage) throw error;
    }
    database?.close();
    return null;
  }

  #connect(path: string): Database.Database {
    const database = openConnection(path, { readonly: true, timeout: BUSY_TIMEOUT_MS });
    loadExtensions(database, this.#extensions);
    return database;
  }

  /** The ids of this round's databases, without that of the catalog. */
  get ids(): number[] {
    return this.files.map(({ id }) => id).filter((id) => id !== CATALOG_ID);
  }

  /** Reads one file of this round, and closes its snapshot, so that its WAL can be reset. */
  read(file: RoundFile, progress: Progress = () => {}): DatabaseContent {
    const { id, generation, fault } = file;
    const database = this.#open.get(id);
    const lost = "has a file that is missing, outdated or not a database";
    if (database === undefined)
      return unreadContent(file, fault === null ? lost : "is quarantined");
    const all = readAll(database, (table, rows) => progress(tableName(file, table), rows));
    // A damaged page of an index is found now, while the other nodes' copies are still intact.
    try {
      scrub(database);
    } catch (error) {
      if (pageDamage.take() !== null) all.push(unreadable(SCHEMA_NAME, error));
    }
    const settings = id === CATALOG_ID ? settingsOf(database) : null;
    this.#release(id);
    // A damaged file has no vote, or it could outvote the only intact copy.
    const isDamaged = all.some(({ hash }) => DAMAGED.test(hash));
    if (id !== CATALOG_ID) {
      const tables = all.map(({ name, rows, hash }) => ({
        name: tableName(file, name),
        rows,
        hash,
      }));
      return { id, generation, digests: isDamaged ? null : digestsOf(all), tables };
    }
    const ids = this.#catalog.map((row) => [row.name, `${row.id}`]);
    const hash = createHash("sha256")
      .update(JSON.stringify([digestsOf(all).all, ids, settings]))
      .digest("hex");
    const tables = [{ name: CATALOG_NAME, rows: ids.length, hash }];
    return { id, digests: isDamaged ? null : { content: null, all: hash }, tables };
  }

  /** Reads only the selected databases, unless they are unusable. @returns their digests by id */
  readSome(isSelected: (id: number) => boolean): Map<number, ContentDigests> {
    const found = new Map<number, ContentDigests>();
    for (const [id, database] of this.#open)
      if (id !== CATALOG_ID && isSelected(id)) found.set(id, digestsOf(readAll(database)));
    return found;
  }

  /**
   * Ends the round before the first busy database that follows `current`. Otherwise that database's
   * WAL would keep growing while other databases are read.
   */
  postponeBusy(current: number): void {
    const at = this.files.findIndex(
      (file) =>
        file.id > current && walBytes(file) > Math.max(file.walBytesAtStart, WAITING_WAL_BYTES_MAX),
    );
    if (at < 0) return;
    this.next = this.files[at]?.id;
    for (const { id } of this.files.splice(at)) this.#release(id);
  }

  #release(id: number): void {
    this.#open.get(id)?.close();
    this.#open.delete(id);
  }

  close(): void {
    for (const id of this.#open.keys()) this.#release(id);
    this.#catalogFile.close();
  }
}

/** Begins a read transaction. @returns the last entry in its snapshot */
function begin(database: Database.Database): EntryId {
  database.exec("BEGIN");
  const select = `SELECT applied_index AS "index", applied_term AS term FROM main.balsa_meta`;
  const found = database.prepare<unknown[], EntryId>(select).get();
  if (found === undefined) throw new Error("balsa_meta is empty: this is not a Balsa database");
  return found;
}

/** Damage in the catalog must not end the round, which is what reports it. */
function unlessDamaged<T>(read: () => T): T | null {
  try {
    return read();
  } catch (error) {
    if (isDamage(error)) return null;
    throw error;
  }
}

/** Returns the catalog's settings, which include the users, with all keys in a fixed order. */
function settingsOf(catalog: Database.Database): string {
  const text = catalog.prepare("SELECT settings FROM main.balsa_meta").pluck().get();
  return JSON.stringify(decodeSettings(`${text ?? "{}"}`), (_key, value: unknown) =>
    value instanceof Object && !Array.isArray(value)
      ? Object.entries(value).sort(([one], [other]) => (one < other ? -1 : 1))
      : value,
  );
}

function readAll(database: Database.Database, progress: Progress = () => {}): TableContent[] {
  const tables: TableContent[] = [];
  try {
    for (const table of readTables(database, { beneath: true, progress })) {
      tables.push(table);
      progress(table.name, table.rows);
    }
  } catch (error) {
    tables.push(unreadable(SCHEMA_NAME, error));
  }
  return tables;
}
