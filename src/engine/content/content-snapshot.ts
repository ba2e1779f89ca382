/**
 * The snapshot that one round of a content check reads. The first round reads the catalog and main, and each later one the next
 * few named databases, because all of a round's snapshots must be taken while writes are paused.
 */

import Database from "better-sqlite3";
import { CATALOG_ID, isMainId } from "../../model/databases.ts";
import type { Extension } from "../../model/extension.ts";
import type { ContentDigests, DigestEvents, SnapshotDigests } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import { fileSize } from "../../std/files.ts";
import { isSqliteError } from "../engine-fault.ts";
import { loadExtensions } from "../extension/extension-files.ts";
import { Catalog, type CatalogRow, catalogPath, databasePath } from "../state-machine/catalog.ts";
import {
  CATALOG_NAME,
  combineDigests,
  digestsOf,
  type ReadTablesOptions,
  readTables,
  SCHEMA_NAME,
  type TableContent,
  unreadable,
} from "./content-digest.ts";

const ROUND_DATABASES = 64;
const BUSY_TIMEOUT_MS = 1_000;
const LOST = "has a file that is missing, outdated or not a database";
const UNREADABLE: ContentDigests = { content: null, all: "unreadable" };

export interface ContentEvents
  extends Pick<ReadTablesOptions, "progress">,
    Pick<DigestEvents, "database"> {
  /** Called after each table. The tables of a named database are reported as `database/table`. */
  table?(table: TableContent): void;
}

export class ContentSnapshot {
  readonly #catalogFile: Database.Database;
  readonly #path: string;
  readonly #extensions: readonly Extension[];
  readonly #from: number | undefined;
  /** The databases of this round. One that is quarantined, or whose file is unusable, has no connection. */
  readonly #databases: (CatalogRow & { readonly database: Database.Database | null })[] = [];
  #catalog: CatalogRow[] = [];
  #index = 0;

  /** @param from the lowest id among this round's named databases, or undefined for main */
  constructor(path: string, extensions: readonly Extension[], from?: number) {
    this.#path = path;
    this.#extensions = extensions;
    this.#from = from;
    this.#catalogFile = this.#connect(catalogPath(path));
  }

  /** Takes the snapshot. @throws Error if a file is ahead of the catalog, so that its content cannot be compared */
  open(): EntryId {
    const at = begin(this.#catalogFile);
    this.#index = at.index;
    this.#catalog = new Catalog(this.#catalogFile).all();
    for (const row of this.#remaining().slice(0, this.#from === undefined ? 1 : ROUND_DATABASES)) {
      this.#databases.push({ ...row, database: row.fault === null ? this.#openListed(row) : null });
    }
    return at;
  }

  /** Returns the databases of this round and of all later ones. */
  #remaining(): CatalogRow[] {
    return this.#catalog.filter(
      ({ id }) => this.#from === undefined || (id >= this.#from && !isMainId(id)),
    );
  }

  #openListed({ name, id, appliedIndex }: CatalogRow): Database.Database | null {
    let database: Database.Database | undefined;
    try {
      database = this.#connect(databasePath(this.#path, id));
      const { index } = begin(database);
      if (index > this.#index) throw new Error(`database "${name}" already has later entries`);
      if (index >= appliedIndex) return database;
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
    const database = new Database(path, { readonly: true, timeout: BUSY_TIMEOUT_MS });
    loadExtensions(database, this.#extensions);
    return database;
  }

  /** The ids of this round's databases. */
  get ids(): number[] {
    return this.#databases.map(({ id }) => id);
  }

  read(events: ContentEvents = {}): SnapshotDigests {
    const next = this.#remaining()[this.#databases.length]?.id;
    const digests = this.#from === undefined ? this.#readMain(events) : this.#readNamed(events);
    return { ...digests, index: this.#index, ...(next !== undefined && { next }) };
  }

  /** Reads only the selected databases of this round, unless they are unusable. @returns their digests by id */
  readSome(isSelected: (id: number) => boolean): Map<number, ContentDigests> {
    const found = new Map<number, ContentDigests>();
    for (const { id, database } of this.#databases)
      if (database !== null && isSelected(id)) found.set(id, digestsOf(readAll(database, "", {})));
    return found;
  }

  #readMain(events: ContentEvents): ContentDigests {
    const ids = this.#catalog.map(({ name, id }) => [name, `${id}`] as const);
    const catalog = combineDigests(digestsOf(readAll(this.#catalogFile, "", {})).all, ids);
    events.database?.(CATALOG_ID, { content: null, all: catalog });
    events.table?.({ name: CATALOG_NAME, rows: ids.length, hash: catalog });
    const [{ content, all } = UNREADABLE] = this.#readEach(events);
    return { content, all: combineDigests(all, [["catalog", catalog]]) };
  }

  #readEach(events: ContentEvents): (ContentDigests & { readonly name: string })[] {
    return this.#databases.map(({ id, name, fault, database }) => {
      const prefix = isMainId(id) ? "" : `${name}/`;
      if (database !== null) {
        const bytes = fileSize(database.name) + fileSize(`${database.name}-wal`);
        events.database?.(id, null, { name, bytes });
        const digests = digestsOf(readAll(database, prefix, events));
        // Otherwise, the page caches of a round would add up to the process's memory limit.
        database.pragma("shrink_memory");
        events.database?.(id, digests);
        return { name, ...digests };
      }
      const hash = `unreadable: database "${name}" ${fault === null ? LOST : "is quarantined"}`;
      events.table?.({ name: prefix + SCHEMA_NAME, rows: 0, hash });
      return { name, ...UNREADABLE };
    });
  }

  #readNamed(events: ContentEvents): ContentDigests {
    const found = this.#readEach(events);
    const combine = (kind: keyof ContentDigests) => {
      const digests = found.map((one) => [one.name, one[kind] ?? ""] as const);
      return combineDigests("", digests);
    };
    const isReadable = found.every(({ content }) => content !== null);
    return { content: isReadable ? combine("content") : null, all: combine("all") };
  }

  close(): void {
    for (const { database } of this.#databases) database?.close();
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

function readAll(
  database: Database.Database,
  prefix: string,
  events: ContentEvents,
): TableContent[] {
  const tables: TableContent[] = [];
  const add = (table: TableContent) => {
    tables.push(table);
    events.table?.({ ...table, name: prefix + table.name });
  };
  const progress = (table: string, rows: number) => events.progress?.(prefix + table, rows);
  try {
    for (const table of readTables(database, { beneath: true, progress })) add(table);
  } catch (error) {
    add(unreadable(SCHEMA_NAME, error));
  }
  return tables;
}
