/**
 * A real database file in the simulator. A crash reverts it to the last commit or to an earlier complete checkpoint, which is
 * what SQLite guarantees with synchronous=NORMAL.
 */

import { copyFileSync, existsSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { ContentSnapshot } from "../../src/engine/content/content-snapshot.ts";
import { findDamage } from "../../src/engine/content/find-damage.ts";
import { withDatabaseFile } from "../../src/engine/database-file.ts";
import type { ReaderEngine, WriterEngine } from "../../src/engine/ipc/process-engines.ts";
import { DatabaseReaders } from "../../src/engine/query/database-readers.ts";
import { markOrigin } from "../../src/engine/snapshot/pack.ts";
import { Catalog, namedDirectory, namedPath } from "../../src/engine/state-machine/catalog.ts";
import { StateMachine } from "../../src/engine/state-machine/state-machine.ts";
import type { ContentDigests, DigestEvents } from "../../src/ports/snapshot.ts";
import type { EntryId, LogIndex } from "../../src/raft/entry.ts";
import { decodeConfiguration } from "../../src/wire/configuration-codec.ts";
import { type BlobRow, LOOK_AT_BLOBS, LOST_CONTENTS } from "./checkers/whole-blobs.ts";
import type { BlobsContent, Content, SimSnapshot, Store } from "./engine.ts";
import { type FileContents, NamedFiles } from "./named-files.ts";
import type { Prng } from "./prng.ts";

interface Pack {
  readonly main: Buffer;
  readonly named: FileContents;
}

export class SqliteStore implements Store {
  readonly #path: string;
  readonly #checkpoint: string;
  readonly #ready: string;
  readonly #random: Prng;
  readonly #named: NamedFiles;
  readonly #openMax: number;
  #kept: EntryId | null = null;
  #keptNamed: FileContents = new Map();
  poison: Store["poison"];
  changed = "";
  checkpointIndex: LogIndex = 0;

  /** @param openMax how many named databases stay open */
  constructor(directory: string, id: number, random: Prng, openMax: number) {
    this.#path = join(directory, `n${id}.db`);
    this.#checkpoint = join(directory, `n${id}.checkpoint`);
    this.#ready = join(directory, `n${id}.ready`);
    this.#random = random;
    this.#openMax = openMax;
    this.#named = new NamedFiles(namedDirectory(this.#path));
  }

  openWriter(engineVersion: string): WriterEngine {
    return new StateMachine({ path: this.#path, engineVersion, openDatabases: this.#openMax });
  }

  openReader(): ReaderEngine {
    return new DatabaseReaders({ path: this.#path, openMax: this.#openMax });
  }

  crashed(): void {
    this.#named.crashed(this.#random);
    if (!existsSync(this.#checkpoint) || !this.#random.chance(0.5)) return;
    for (const suffix of ["", "-wal", "-shm"]) rmSync(this.#path + suffix, { force: true });
    copyFileSync(this.#checkpoint, this.#path);
  }

  checkpointed(index: LogIndex): void {
    copyFileSync(this.#path, this.#checkpoint);
    this.checkpointIndex = index;
  }

  /** No digest is needed, because every entry carries its own and the whole content is compared at the end. */
  digest(): null {
    return null;
  }

  get isDataChanged(): boolean {
    if (this.changed !== "") return true;
    return (
      this.#has("SELECT 1 FROM sqlite_schema WHERE name = 'ledger'") &&
      this.#has("SELECT 1 FROM ledger WHERE row = 0")
    );
  }

  #has(query: string): boolean {
    if (!existsSync(this.#path)) return false;
    const database = new Database(this.#path, { readonly: true });
    try {
      return database.prepare(query).get() !== undefined;
    } finally {
      database.close();
    }
  }

  /** Writes through a separate connection. This is not possible while the writer has a transaction open. */
  changeData(): boolean {
    if (!this.#has("SELECT 1 FROM sqlite_schema WHERE name = 'ledger'")) return false;
    const database = new Database(this.#path, { timeout: 0 });
    try {
      database.pragma("wal_autocheckpoint = 0");
      database.exec("INSERT INTO ledger (row) VALUES (0)");
      return true;
    } catch (error) {
      if (String(error).includes("locked")) return false;
      throw error;
    } finally {
      database.close();
    }
  }

  wipe(): void {
    for (const path of [this.#path, `${this.#path}-wal`, `${this.#path}-shm`]) {
      rmSync(path, { force: true });
    }
    for (const path of [this.#checkpoint, this.#ready]) rmSync(path, { force: true });
    this.#named.replace(new Map());
    this.changed = "";
    this.checkpointIndex = 0;
    this.#kept = null;
  }

  copy(): SimSnapshot {
    const database = new Database(this.#path, { readonly: true });
    const { mark, configuration } = readMark(database);
    const files = new Catalog(database).all().map(({ id, appliedIndex, fault }) => {
      const index = this.#indexOf(id);
      // The receiver of a real snapshot quarantines a file that cannot be read.
      return {
        index: index ?? 0,
        isComplete: index === null || fault !== null || index >= appliedIndex,
      };
    });
    const main = modified(database.serialize(), (copy) => {
      markOrigin(copy, Math.max(mark.index, ...files.map(({ index }) => index)));
      // Only an operator copies a node before it has recovered, and then together with its log.
      if (files.every(({ isComplete }) => isComplete)) new Catalog(copy).syncedAll();
    });
    database.close();
    return { mark, configuration, data: { main, named: this.#named.copy() } satisfies Pack };
  }

  /** Returns null if the file of a named database cannot be read. */
  #indexOf(id: number): LogIndex | null {
    try {
      return withDatabaseFile(namedPath(this.#path, id), { readonly: true }, readMark).mark.index;
    } catch {
      return null;
    }
  }

  #catalog<T>(read: (catalog: Catalog, main: Database.Database) => T): T | undefined {
    if (!existsSync(this.#path)) return undefined;
    return withDatabaseFile(this.#path, { readonly: true }, (main) =>
      read(new Catalog(main), main),
    );
  }

  locate(name: string) {
    const row = this.#catalog((catalog) => catalog.byName(name));
    return row && { id: row.id, path: namedPath(this.#path, row.id) };
  }

  findDamage(id: number): string | null {
    try {
      const check = (file: Database.Database) => [...findDamage(file, "integrity_check")];
      return withDatabaseFile(namedPath(this.#path, id), { readonly: true }, check)[0] ?? null;
    } catch (error) {
      return String(error);
    }
  }

  copyDatabase(id: number) {
    const [row, at = 0] =
      this.#catalog((catalog, main) => [catalog.byId(id), readMark(main).mark.index] as const) ??
      [];
    const index = this.#indexOf(id) ?? -1;
    if (row?.fault !== null || index < row.appliedIndex) return null;
    const data = withDatabaseFile(namedPath(this.#path, id), { readonly: true }, (file) =>
      file.serialize(),
    );
    return { index: Math.max(index, at), data };
  }

  keepDatabase(data: Buffer): string {
    writeFileSync(`${this.#path}.copy`, data);
    return `${this.#path}.copy`;
  }

  keep(snapshot: SimSnapshot): void {
    this.#kept = snapshot.mark;
    const { main, named } = snapshot.data as Pack;
    writeFileSync(this.#ready, main);
    this.#keptNamed = named;
  }

  install(mark: EntryId): void {
    if (this.#kept?.index !== mark.index || this.#kept.term !== mark.term) {
      throw new Error(`no snapshot of ${mark.index} is kept`);
    }
    for (const suffix of ["-wal", "-shm"]) rmSync(this.#path + suffix, { force: true });
    this.#named.replace(this.#keptNamed);
    renameSync(this.#ready, this.#path);
    copyFileSync(this.#path, this.#checkpoint);
    this.checkpointIndex = mark.index;
    this.changed = "";
    this.#kept = null;
  }

  recover(base: EntryId): boolean {
    const { index, term } = this.#kept ?? { index: 0, term: 0 };
    const isBegun = index > 0 && index === base.index && term === base.term;
    if (isBegun) this.install(base);
    this.#kept = null;
    return isBegun;
  }

  bytes(): number {
    return existsSync(this.#path) ? statSync(this.#path).size : 0;
  }

  digests(from?: number, events: Pick<DigestEvents, "database"> = {}): ContentDigests | null {
    const snapshot = new ContentSnapshot(this.#path, [], from);
    try {
      snapshot.open();
      return snapshot.read(events);
    } catch (error) {
      if (String(error).includes("already has later entries")) return null;
      throw error;
    } finally {
      snapshot.close();
    }
  }

  content(): Content {
    const { catalog, blobs } = withDatabaseFile(this.#path, { readonly: true }, (main) => ({
      catalog: new Catalog(main).all().map(({ name, id }) => ({ name, id })),
      blobs: blobsIn(main),
    }));
    const paths = [this.#path, ...catalog.map(({ id }) => namedPath(this.#path, id))];
    const databases = paths.map((path) => withDatabaseFile(path, { readonly: true }, tablesOf));
    const rows = new Map<number, number>();
    for (const { row } of databases.flatMap((tables) => tables["ledger"] ?? []) as {
      row: number;
    }[])
      rows.set(row, (rows.get(row) ?? 0) + 1);
    return { rows, blobs, digest: JSON.stringify([catalog, databases, blobs]) };
  }
}

function tablesOf(database: Database.Database): Record<string, unknown[]> {
  const exists = database.prepare("SELECT 1 FROM sqlite_schema WHERE name = ?");
  const names = ["ledger", "counter", "scratch", "t", "balsa_session", "db_blob_content"];
  return Object.fromEntries(
    names
      .filter((name) => exists.get(name) !== undefined)
      .map((name) => [
        name,
        database
          .prepare(`SELECT ${name === "ledger" ? "rowid, " : ""}* FROM ${name} ORDER BY 1`)
          .all(),
      ]),
  );
}

function blobsIn(database: Database.Database): BlobsContent | null {
  const isThere = "SELECT 1 FROM sqlite_schema WHERE name = 'db_blob'";
  if (database.prepare(isThere).get() === undefined) return null;
  const rows = database.prepare<unknown[], BlobRow>(LOOK_AT_BLOBS).all();
  return { rows, lost: database.prepare(LOST_CONTENTS).all().length };
}

function modified(data: Buffer, change: (copy: Database.Database) => void): Buffer {
  // An in-memory database cannot use a WAL, so reset the two header bytes that enable it.
  data.fill(1, 18, 20);
  const copy = new Database(data);
  change(copy);
  const marked = copy.serialize();
  copy.close();
  return marked.fill(2, 18, 20);
}

function readMark(database: Database.Database): Omit<SimSnapshot, "data"> {
  const row = database
    .prepare("SELECT applied_index AS at, applied_term AS term, configuration FROM balsa_meta")
    .get() as { at: number; term: number; configuration: string | null };
  const configuration = row.configuration === null ? null : decodeConfiguration(row.configuration);
  return { mark: { index: row.at, term: row.term }, configuration };
}
