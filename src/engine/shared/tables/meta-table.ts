/**
 * Balsa's metadata row in the database file, which records the last applied log entry and the
 * associated state.
 *
 * The row is written in the same transaction as the data. It is not user data, and it may differ
 * between nodes.
 */

import type { Database, Statement } from "better-sqlite3";
import type { Verdict } from "../../../ports/engine.ts";
import type { EntryId, LogIndex } from "../../../raft/entry.ts";
import { versionAdvice } from "../../../std/upgrade-advice.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { EngineFault, FileChanged, ForeignFile, isSqliteError } from "../sqlite/engine-fault.ts";
import { hasChecksums, pageDamage } from "../sqlite/page-checksums.ts";

/** The format version of Balsa's internal tables. A file with an unknown version is rejected. */
const FORMAT_VERSION = 10;
/** The version of a file without page checksums, to which release 0.4.0 may write too. */
const WITHOUT_CHECKSUMS = 9;

const META_SCHEMA = `CREATE TABLE IF NOT EXISTS balsa_meta(
  id INTEGER PRIMARY KEY CHECK (id = 1),
  format_version INTEGER NOT NULL,
  applied_index INTEGER NOT NULL,
  applied_term INTEGER NOT NULL,
  time_ms INTEGER NOT NULL,
  next_session INTEGER NOT NULL,
  writer_epoch INTEGER NOT NULL,
  configuration TEXT,
  settings TEXT,
  origin_index INTEGER NOT NULL DEFAULT 0,
  settled TEXT
)`;

const WRITTEN = "another program wrote to it while the node had it open";
const LOCKED = "another program has locked it for writing for too long";

export interface MetaState {
  readonly applied: EntryId;
  readonly timeMs: number;
  readonly nextSession: number;
}

/**
 * The row with sequence 0 holds the session and its open block. The other rows hold the parts of
 * its closed blocks.
 */
export const SESSION_SCHEMA = `CREATE TABLE IF NOT EXISTS balsa_session(
  id INTEGER NOT NULL,
  first_sequence INTEGER NOT NULL,
  part INTEGER NOT NULL,
  used_ms INTEGER,
  acknowledged_through INTEGER,
  owner TEXT,
  answers BLOB NOT NULL,
  PRIMARY KEY (id, first_sequence, part)
) WITHOUT ROWID`;

export interface StoredMeta extends MetaState {
  /** The value last passed to `configure`, or null if it has never been called. */
  readonly configuration: string | null;
  /** The encoded settings, or null if no setting has ever been changed. */
  readonly settings: string | null;
  readonly originIndex: number;
  readonly settled: Verdict | null;
}

type MetaRow = [
  format: bigint,
  index: bigint,
  term: bigint,
  timeMs: bigint,
  nextSession: bigint,
  epoch: bigint,
  configuration: string | null,
  settings: string | null,
  origin: bigint,
  settled: string | null,
];

export class MetaTable {
  readonly #select: Statement<unknown[], MetaRow>;
  readonly #update: Statement;
  readonly #begin: Statement;
  readonly #commit: Statement;
  readonly #rollback: Statement;
  readonly #configure: Statement;
  readonly #set: Statement;
  readonly #setVerdict: Statement;
  readonly #version: Statement<unknown[], bigint>;
  /**
   * SQLite's data version when the file was opened. It changes only when another connection
   * commits.
   */
  #opened: bigint | undefined;
  #epoch: bigint;
  /** The configuration to store with the next commit. */
  #configuration: string | null = null;

  /** The tables must already exist (see `prepareFile`). */
  constructor(database: Database) {
    this.#select = database
      .prepare<unknown[], MetaRow>(
        `SELECT format_version, applied_index, applied_term, time_ms, next_session, writer_epoch,
                configuration, settings, origin_index, settled
         FROM main.balsa_meta`,
      )
      .raw(true);
    this.#update = database.prepare(
      `UPDATE main.balsa_meta
       SET applied_index = ?, applied_term = ?, time_ms = ?, next_session = ?`,
    );
    this.#begin = database.prepare("BEGIN IMMEDIATE");
    this.#commit = database.prepare("COMMIT");
    this.#rollback = database.prepare("ROLLBACK");
    this.#configure = database.prepare("UPDATE main.balsa_meta SET configuration = ?");
    this.#set = database.prepare("UPDATE main.balsa_meta SET settings = ?");
    this.#setVerdict = database.prepare("UPDATE main.balsa_meta SET settled = ?");
    this.#version = database.prepare<unknown[], bigint>("PRAGMA main.data_version").pluck(true);
    this.#opened = this.#version.get();
    this.#epoch = this.#storedEpoch();
  }

  /**
   * Takes over the file by incrementing the epoch, which fences off any earlier writer. If the disk
   * is full, the epoch is left unchanged so that the node can still start. This is safe because
   * nothing can be written and writer.lock excludes others.
   *
   * RETURNING is avoided because better-sqlite3 does not report a COMMIT that fails after returning
   * a row. @throws SQLite's error
   */
  claim(database: Database): void {
    try {
      database.prepare("UPDATE main.balsa_meta SET writer_epoch = writer_epoch + 1").run();
    } catch (error) {
      if (!isSqliteError(error) || error.code !== "SQLITE_FULL") throw error;
      // SQLite may have discarded its cache, which changes the version.
      this.#opened = this.#version.get();
    }
    this.#epoch = this.#storedEpoch();
  }

  #storedEpoch(): bigint {
    const [_format, _index, _term, _time, _session, epoch = 0n] = this.#select.get() ?? [];
    return epoch;
  }

  read(): StoredMeta {
    const row = this.#select.get();
    if (row === undefined)
      throw new ForeignFile("balsa_meta is empty: this is not a Balsa database");
    const [, index, term, timeMs, nextSession, , configuration, settings, origin, verdict] = row;
    const applied = { index: Number(index), term: Number(term) };
    const [time, session] = [Number(timeMs), Number(nextSession)];
    const settled = verdict === null ? null : (JSON.parse(verdict) as Verdict);
    const facts = { configuration, settings, originIndex: Number(origin), settled };
    return { applied, timeMs: time, nextSession: session, ...facts };
  }

  /**
   * Runs BEGIN IMMEDIATE, which locks out other writers. @throws EngineFault if a newer writer has
   * taken over the file, or FileChanged if another program has written to the file since it was
   * opened or is keeping it locked
   */
  begin(appliedIndex: number): void {
    this.#lock();
    const [_format, index, _term, _time, _session, epoch] = this.#select.get() ?? [];
    if (epoch !== this.#epoch) {
      this.#rollback.run();
      throw new EngineFault(
        `the file was changed by another writer: it is at index ${index} in epoch ${epoch}, ` +
          `but this writer is at index ${appliedIndex} in epoch ${this.#epoch}`,
      );
    }
    if (index === BigInt(appliedIndex) && this.#version.get() === this.#opened) return;
    this.#rollback.run();
    throw new FileChanged(WRITTEN);
  }

  /**
   * Acquires the write lock, waiting up to the busy timeout. The node's other processes never hold
   * this lock for long.
   */
  #lock(): void {
    try {
      this.#begin.run();
    } catch (error) {
      if (isSqliteError(error) && error.code === "SQLITE_BUSY") throw new FileChanged(LOCKED);
      throw error;
    }
  }

  /**
   * Call this outside a transaction.
   * @throws FileChanged if another program has written to the file
   */
  checkUnchanged(): void {
    if (this.#version.get() !== this.#opened) throw new FileChanged(WRITTEN);
  }

  /** Stores the verdict in the open transaction. */
  setVerdict(verdict: Verdict): void {
    this.#setVerdict.run(JSON.stringify(verdict));
  }

  configure(configuration: string): void {
    this.#configuration = configuration;
  }

  /**
   * Stores the state and commits the transaction. `settings` is null if the settings are unchanged.
   */
  commit({ applied, timeMs, nextSession }: MetaState, settings: string | null): void {
    this.#update.run(
      BigInt(applied.index),
      BigInt(applied.term),
      BigInt(timeMs),
      BigInt(nextSession),
    );
    if (this.#configuration !== null) this.#configure.run(this.#configuration);
    if (settings !== null) this.#set.run(settings);
    this.#commit.run();
    this.#configuration = null;
  }
}

/** @throws EngineFault if Balsa's tables have a different format version */
function checkFormat(database: Database): void {
  const format = database.prepare("SELECT format_version FROM main.balsa_meta").pluck(true).get();
  if (format === undefined || [FORMAT_VERSION, WITHOUT_CHECKSUMS].includes(Number(format))) return;
  const why = versionAdvice(Number(format), FORMAT_VERSION);
  throw new EngineFault(`cannot open the database: ${why}`);
}

/**
 * Checks that damage to the first page has not turned a file's checksums off.
 * @throws SqliteError SQLITE_CORRUPT
 */
export function requireChecksums(database: Database): void {
  if (hasChecksums(database)) return;
  const format = database.prepare("SELECT format_version FROM main.balsa_meta").pluck(true).get();
  if (Number(format) === FORMAT_VERSION) throw pageDamage.reportLostMark(database.name);
}

/** Records that a file has gained or lost its page checksums, unless it is a plain file. */
export function recordFormat(database: Database, withChecksums: boolean): void {
  const find = database.prepare("SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_meta'");
  if (find.get() === undefined) return;
  checkFormat(database);
  const format = withChecksums ? FORMAT_VERSION : WITHOUT_CHECKSUMS;
  database.exec(`UPDATE main.balsa_meta SET format_version = ${format}`);
}

/**
 * Creates Balsa's internal tables if they are missing. A new database records the given entry as
 * its last applied entry.
 */
export function addOwnTables(database: Database, { index, term }: EntryId): void {
  const format = hasChecksums(database) ? FORMAT_VERSION : WITHOUT_CHECKSUMS;
  const create = `
    ${META_SCHEMA};
    ${SESSION_SCHEMA};
    INSERT OR IGNORE INTO balsa_meta
    VALUES (1, ${format}, ${index}, ${term}, 0, 1, 0, NULL, NULL, 0, NULL)`;
  database.transaction(() => database.exec(create)).immediate();
}

/**
 * Prepares a database file for a writer.
 *
 * @throws EngineFault if the file has user tables but no Balsa tables, since the other nodes would
 *   lack that data, or if Balsa's tables have a different format version.
 */
export function prepareFile(database: Database): void {
  const [own, all] = database
    .prepare<unknown[], [own: bigint, all: bigint]>(
      "SELECT count(*) FILTER (WHERE name = 'balsa_meta'), count(*) FROM main.sqlite_schema",
    )
    .raw(true)
    .get() ?? [0n, 0n];
  if (own === 0n && all > 0n) {
    throw new ForeignFile(
      "the database was not created by Balsa; to start a cluster with it, use balsa import",
    );
  }
  if (own > 0n) for (const check of [checkFormat, requireChecksums]) check(database);
  addOwnTables(database, { index: 0, term: 0 });
}

export function indexOf(database: Database): LogIndex {
  return Number(database.prepare("SELECT applied_index FROM main.balsa_meta").pluck().get() ?? -1);
}

/**
 * Reads a file's index at a fraction of the cost of opening it for writing. Returns -1 if it cannot
 * be read.
 */
export function storedIndex(path: string): LogIndex {
  try {
    return withDatabaseFile(path, { readonly: true }, indexOf);
  } catch {
    return -1;
  }
}
