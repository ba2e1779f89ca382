/**
 * The real database files of a simulated node. A power cut reverts each of them independently: the
 * catalog to its last complete checkpoint, which is what SQLite guarantees with synchronous=NORMAL,
 * and each database to its last sync.
 */

import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import Database from "better-sqlite3";
import { DatabaseReaders } from "../../src/engine/reader/database-readers.ts";
import { findDamage } from "../../src/engine/shared/content/find-damage.ts";
import { markedFiles } from "../../src/engine/shared/data-dir/loan-marker.ts";
import { markOrigin, removeDatabaseFiles } from "../../src/engine/shared/data-dir/pack.ts";
import type {
  JobWatch,
  ReaderEngine,
  WriterEngine,
} from "../../src/engine/shared/ipc/child-engines.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import {
  Catalog,
  catalogPath,
  databasePath,
  databasesDirectory,
  imagePath,
  imagesDirectory,
} from "../../src/engine/shared/tables/catalog.ts";
import { storedIndex } from "../../src/engine/shared/tables/meta-table.ts";
import { ContentSnapshot } from "../../src/engine/worker/content-snapshot.ts";
import { SideWriter } from "../../src/engine/writer/state-machine/side-writer.ts";
import { StateMachine } from "../../src/engine/writer/state-machine/state-machine.ts";
import { MAIN, MAIN_ID } from "../../src/model/databases.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import type { LoanTerms } from "../../src/ports/engine.ts";
import type { EntryId, LogIndex } from "../../src/raft/entry.ts";
import { fileSize } from "../../src/std/files.ts";
import { decodeConfiguration } from "../../src/wire/configuration-codec.ts";
import { type BlobRow, LOOK_AT_BLOBS, LOST_CONTENTS } from "./checkers/whole-blobs.ts";
import type { BlobsContent, Content, SimSnapshot, Store } from "./engine.ts";
import { catalogWatchers, contentOf, type FileContents, NamedFiles } from "./named-files.ts";
import type { Prng } from "./prng.ts";
import { CRASH } from "./sim-writer.ts";

interface Pack {
  readonly catalog: Buffer;
  readonly named: FileContents;
}

/** With this limit, a transaction is logged in parts of 256 bytes. */
const LIMITS = { ...DEFAULT_LIMITS, transactionBytes: 64 * 1024 };
const HAS_LEDGER = "SELECT 1 FROM sqlite_schema WHERE name = 'ledger'";

export class SqliteStore implements Store {
  readonly #path: string;
  readonly #catalogPath: string;
  readonly #random: Prng;
  readonly #named: NamedFiles;
  readonly #openMax: number;
  /** The catalog as of its last complete checkpoint or sync. */
  #checkpoint: Buffer | null = null;
  #kept: SimSnapshot | null = null;
  readonly lends: boolean;
  readonly applySlowness: number;
  poison: Store["poison"];
  changed = "";
  hasMainChanged = false;
  losses = 0;
  checkpointIndex: LogIndex = 0;

  /**
   * @param openMax how many named databases stay open
   * @param applySlowness see `Store`. It is null if the node has no side writers
   */
  constructor(
    directory: string,
    id: number,
    random: Prng,
    openMax: number,
    applySlowness: number | null,
  ) {
    this.lends = applySlowness !== null;
    this.applySlowness = applySlowness ?? 1;
    this.#path = join(directory, `n${id}`, "main.db");
    this.#catalogPath = catalogPath(this.#path);
    this.#random = random;
    this.#openMax = openMax;
    mkdirSync(dirname(this.#path));
    this.#named = new NamedFiles(databasesDirectory(this.#path));
    catalogWatchers.set(this.#catalogPath, () => {
      this.#checkpoint = contentOf(this.#catalogPath);
    });
  }

  openWriter(engineVersion: string, isAfterCrash: boolean, given?: JobWatch): WriterEngine {
    const options = {
      path: this.#path,
      engineVersion,
      isAfterCrash,
      lends: this.lends,
      limits: LIMITS,
      openLimit: { count: this.#openMax, keptWals: 1 },
    };
    if (this.poison?.crashes === "writer" && this.poison.id === this.locate(MAIN)?.id) {
      // The constructor reports no use of a database, so a trial shows whether it opens main.
      let hasOpened = false;
      new StateMachine({ ...options, mainClosed: () => (hasOpened = true) }).close();
      if (hasOpened) throw CRASH;
    }
    // An interrupt can arrive when a job has done all its work.
    const watch = {
      start() {},
      finish: () => this.#random.chance(0.01) || given?.finish() === true,
      elapsedMs: () => given?.elapsedMs() ?? 0,
    };
    return new StateMachine({ ...options, watch });
  }

  openSideWriter(terms: LoanTerms, watch: JobWatch): WriterEngine {
    return new SideWriter({ path: this.#path, limits: LIMITS, watch }, terms);
  }

  get loanState(): "none" | "marked" | "behind" {
    const marked = markedFiles(databasesDirectory(this.#path));
    if (marked.length === 0) return "none";
    const isBehind = this.#catalog((catalog) => catalog.all())?.some(({ id, appliedIndex }) => {
      const path = databasePath(this.#path, id);
      return marked.includes(path) && storedIndex(path) < appliedIndex;
    });
    return isBehind === true ? "behind" : "marked";
  }

  openReader(): ReaderEngine {
    return new DatabaseReaders({ path: this.#path, openLimit: { count: this.#openMax } });
  }

  crashed(): void {
    this.#named.crashed(this.#random);
    if (this.lends) this.#named.scrambleMarkers(this.#random);
    if (this.#checkpoint === null || !this.#random.chance(0.5)) return;
    removeDatabaseFiles(this.#catalogPath);
    writeFileSync(this.#catalogPath, this.#checkpoint);
  }

  checkpointed(index: LogIndex): void {
    this.#checkpoint = readFileSync(this.#catalogPath);
    this.checkpointIndex = index;
  }

  /**
   * No digest is needed, because every entry carries its own and the whole content is compared at
   * the end.
   */
  digest(): null {
    return null;
  }

  get isDataChanged(): boolean {
    if (this.changed !== "") return true;
    if (has(this.#catalogPath, "SELECT 1 FROM sqlite_schema WHERE name = 'intruder'")) return true;
    if (!this.hasMainChanged) return false;
    if (this.#catalog((catalog) => catalog.main().fault) != null) return true;
    return (
      has(this.#mainFile, HAS_LEDGER) && has(this.#mainFile, "SELECT 1 FROM ledger WHERE row = 0")
    );
  }

  /**
   * Writes to main or the catalog through a separate connection. This is not possible during a
   * transaction of the writer.
   */
  changeData(): boolean {
    if (this.#catalog(() => true) === undefined) return false;
    const isMain = this.#random.chance(0.5) && has(this.#mainFile, HAS_LEDGER);
    const database = new Database(isMain ? this.#mainFile : this.#catalogPath, { timeout: 0 });
    try {
      database.pragma("wal_autocheckpoint = 0");
      database.exec(
        isMain
          ? "INSERT INTO ledger (row) VALUES (0)"
          : "CREATE TABLE IF NOT EXISTS intruder (n); INSERT INTO intruder VALUES (0)",
      );
      this.hasMainChanged ||= isMain;
      return true;
    } catch (error) {
      if (String(error).includes("locked")) return false;
      throw error;
    } finally {
      database.close();
    }
  }

  receiveImage(name: string, data: Buffer): void {
    mkdirSync(imagesDirectory(this.#path), { recursive: true });
    writeFileSync(imagePath(this.#path, name), data);
  }

  wipe(): void {
    this.losses += 1;
    rmSync(imagesDirectory(this.#path), { recursive: true, force: true });
    removeDatabaseFiles(this.#catalogPath);
    this.#named.replace(new Map());
    this.changed = "";
    this.#checkpoint = null;
    this.checkpointIndex = 0;
    this.#kept = null;
  }

  copy(): SimSnapshot {
    const { rows, data, mark, configuration } = withDatabaseFile(
      this.#catalogPath,
      { readonly: true },
      (file) => ({ rows: new Catalog(file).all(), data: file.serialize(), ...readMark(file) }),
    );
    const named = new Map<string, Buffer>();
    let [lastIndex, isComplete] = [mark.index, true];
    for (const { id, appliedIndex, fault } of rows) {
      const path = databasePath(this.#path, id);
      const index = storedIndex(path);
      lastIndex = Math.max(lastIndex, index);
      // The receiver of a real snapshot quarantines a file that cannot be read.
      isComplete &&= index < 0 || fault !== null || index >= appliedIndex;
      if (existsSync(path)) named.set(basename(path), contentOf(path));
    }
    const catalog = modified(data, `${this.#catalogPath}.copy`, (copy) => {
      markOrigin(copy, lastIndex);
      // Only an operator copies a node before it has recovered, and then together with its log.
      if (isComplete) new Catalog(copy).syncedAll();
    });
    return { mark, configuration, data: { catalog, named } satisfies Pack };
  }

  #catalog<T>(read: (catalog: Catalog, file: Database.Database) => T): T | undefined {
    if (!existsSync(this.#catalogPath)) return undefined;
    return withDatabaseFile(this.#catalogPath, { readonly: true }, (file) =>
      read(new Catalog(file), file),
    );
  }

  get #mainFile(): string {
    return this.locate(MAIN)?.path ?? databasePath(this.#path, MAIN_ID);
  }

  locate(name: string) {
    const row = this.#catalog((catalog) => catalog.byName(name));
    return row && { id: row.id, path: databasePath(this.#path, row.id) };
  }

  findDamage(id: number): string | null {
    try {
      const check = (file: Database.Database) => [...findDamage(file, "integrity_check")];
      return withDatabaseFile(databasePath(this.#path, id), { readonly: true }, check)[0] ?? null;
    } catch (error) {
      return String(error);
    }
  }

  copyDatabase(id: number) {
    const [row, at = 0] =
      this.#catalog((catalog, file) => [catalog.byId(id), readMark(file).mark.index] as const) ??
      [];
    const path = databasePath(this.#path, id);
    const index = storedIndex(path);
    if (row?.fault !== null || index < row.appliedIndex) return null;
    return { index: Math.max(index, at), data: contentOf(path) };
  }

  keepDatabase(data: Buffer): string {
    writeFileSync(`${this.#path}.copy`, data);
    return `${this.#path}.copy`;
  }

  keep(snapshot: SimSnapshot): void {
    this.#kept = snapshot;
  }

  install(mark: EntryId): void {
    if (this.#kept?.mark.index !== mark.index || this.#kept.mark.term !== mark.term) {
      throw new Error(`no snapshot of ${mark.index} is kept`);
    }
    const { catalog, named } = this.#kept.data as Pack;
    removeDatabaseFiles(this.#catalogPath);
    this.#named.replace(named);
    this.losses += 1;
    writeFileSync(this.#catalogPath, catalog);
    this.#checkpoint = catalog;
    this.checkpointIndex = mark.index;
    this.changed = "";
    this.#kept = null;
  }

  recover(base: EntryId): boolean {
    const { index, term } = this.#kept?.mark ?? { index: 0, term: 0 };
    const isBegun = index > 0 && index === base.index && term === base.term;
    if (isBegun) this.install(base);
    this.#kept = null;
    return isBegun;
  }

  bytes(): number {
    return fileSize(this.#path);
  }

  digests(from: number) {
    const snapshot = new ContentSnapshot(this.#path, [], from);
    try {
      snapshot.open();
      return { databases: snapshot.files.map((file) => snapshot.read(file)), next: snapshot.next };
    } catch (error) {
      if (/already has later entries|applying a long write/.test(String(error))) return null;
      throw error;
    } finally {
      snapshot.close();
    }
  }

  content(): Content {
    const catalog = this.#catalog((all) => all.all().map(({ name, id }) => ({ name, id }))) ?? [];
    const blobs = withDatabaseFile(this.#mainFile, { readonly: true }, blobsIn);
    const paths = [this.#catalogPath, ...catalog.map(({ id }) => databasePath(this.#path, id))];
    const databases = paths.map((path) => withDatabaseFile(path, { readonly: true }, tablesOf));
    const rows = new Map<number, number>();
    for (const { row } of databases.flatMap((tables) => tables["ledger"] ?? []) as {
      row: number;
    }[])
      rows.set(row, (rows.get(row) ?? 0) + 1);
    return { rows, blobs, digest: JSON.stringify([catalog, databases, blobs]) };
  }
}

function has(path: string, query: string): boolean {
  const isFound = (database: Database.Database) => database.prepare(query).get() !== undefined;
  return storedIndex(path) >= 0 && withDatabaseFile(path, { readonly: true }, isFound);
}

function tablesOf(database: Database.Database): Record<string, unknown[]> {
  const exists = database.prepare("SELECT 1 FROM sqlite_schema WHERE name = ?");
  const names = [
    "ledger",
    "counter",
    "scratch",
    "t",
    "intruder",
    "balsa_session",
    "db_blob_content",
  ];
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

/** Changes a copy in a file at `path`, because a database in memory maintains no page checksums. */
function modified(data: Buffer, path: string, change: (copy: Database.Database) => void): Buffer {
  writeFileSync(path, data);
  try {
    withDatabaseFile(path, {}, change);
    return readFileSync(path);
  } finally {
    removeDatabaseFiles(path);
  }
}

function readMark(database: Database.Database): Omit<SimSnapshot, "data"> {
  const row = database
    .prepare("SELECT applied_index AS at, applied_term AS term, configuration FROM balsa_meta")
    .get() as { at: number; term: number; configuration: string | null };
  const configuration = row.configuration === null ? null : decodeConfiguration(row.configuration);
  return { mark: { index: row.at, term: row.term }, configuration };
}
