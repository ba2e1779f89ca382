/**
 * The snapshot that one round of a content check reads. The first round reads main.db, and each later one the next few named
 * databases, because all of a round's snapshots must be taken while writes are paused.
 */

import Database from "better-sqlite3";
import type { Extension } from "../../model/extension.ts";
import type { ContentDigests, DigestEvents, SnapshotDigests } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import { isSqliteError } from "../engine-fault.ts";
import { loadExtensions } from "../extension/extension-files.ts";
import { Catalog, type CatalogRow, namedPath } from "../state-machine/catalog.ts";
import {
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
const LOST = "the file is missing, outdated or not a database";

export interface ContentEvents
  extends Pick<ReadTablesOptions, "progress">,
    Pick<DigestEvents, "database"> {
  /** Called after each table. The tables of a named database are reported as `database/table`. */
  table?(table: TableContent): void;
}

export class ContentSnapshot {
  readonly #main: Database.Database;
  readonly #path: string;
  readonly #extensions: readonly Extension[];
  readonly #from: number | undefined;
  /** The named databases of this round. One that is quarantined, or whose file is unusable, has no connection. */
  readonly #named: (CatalogRow & { readonly database: Database.Database | null })[] = [];
  #catalog: CatalogRow[] = [];
  #index = 0;

  /** @param from the lowest id among this round's named databases, or undefined for main */
  constructor(path: string, extensions: readonly Extension[], from?: number) {
    this.#path = path;
    this.#extensions = extensions;
    this.#from = from;
    this.#main = this.#connect(path);
  }

  /** Takes the snapshot. @throws Error if a file is ahead of main.db, so that its content cannot be compared */
  open(): EntryId {
    const at = begin(this.#main);
    this.#index = at.index;
    this.#catalog = new Catalog(this.#main).all().sort((one, other) => one.id - other.id);
    for (const row of this.#remaining().slice(0, this.#from === undefined ? 0 : ROUND_DATABASES)) {
      this.#named.push({ ...row, database: row.fault === null ? this.#openNamed(row) : null });
    }
    return at;
  }

  /** Returns the named databases of this round and of all later ones. */
  #remaining(): CatalogRow[] {
    return this.#catalog.filter(({ id }) => id >= (this.#from ?? 0));
  }

  #openNamed({ name, id, appliedIndex }: CatalogRow): Database.Database | null {
    let database: Database.Database | undefined;
    try {
      database = this.#connect(namedPath(this.#path, id));
      const { index } = begin(database);
      if (index > this.#index) throw new Error(`database "${name}" already has later entries`);
      if (index >= appliedIndex) return database;
    } catch (error) {
      const isDamage =
        isSqliteError(error) && /^SQLITE_(CANTOPEN|CORRUPT|NOTADB|ERROR)/.test(error.code);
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

  /** The ids of this round's databases. That of main is 0. */
  get ids(): number[] {
    if (this.#from === undefined) return [0];
    return this.#remaining()
      .slice(0, this.#named.length)
      .map(({ id }) => id);
  }

  read(events: ContentEvents = {}): SnapshotDigests {
    const next = this.#remaining()[this.#named.length]?.id;
    const digests = this.#from === undefined ? this.#readMain(events) : this.#readNamed(events);
    return { ...digests, index: this.#index, ...(next !== undefined && { next }) };
  }

  #readMain(events: ContentEvents): ContentDigests {
    const { content, all } = digestsOf(readAll(this.#main, "", events));
    const ids = this.#catalog.map(({ name, id }) => [name, `${id}`] as const);
    const digests = { content, all: combineDigests(all, ids) };
    events.database?.(0, digests);
    return digests;
  }

  #readNamed(events: ContentEvents): ContentDigests {
    const found = this.#named.map(({ id, name, fault, database }) => {
      if (database !== null) {
        events.database?.(id, null);
        const digests = digestsOf(readAll(database, `${name}/`, events));
        events.database?.(id, digests);
        return { name, ...digests };
      }
      const hash = `unreadable: ${fault === null ? LOST : "the database is quarantined"}`;
      events.table?.({ name: `${name}/${SCHEMA_NAME}`, rows: 0, hash });
      return { name, content: null, all: "unreadable" };
    });
    const combine = (kind: keyof ContentDigests) => {
      const digests = found.map((one) => [one.name, one[kind] ?? ""] as const);
      return combineDigests("", digests);
    };
    const isReadable = found.every(({ content }) => content !== null);
    return { content: isReadable ? combine("content") : null, all: combine("all") };
  }

  close(): void {
    for (const { database } of this.#named) database?.close();
    this.#main.close();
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
