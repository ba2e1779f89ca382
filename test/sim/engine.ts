/**
 * The simulated writer and readers of a node. Commands take virtual time and run one after another.
 */

import type { ReaderEngine, WriterEngine } from "../../src/engine/shared/ipc/child-engines.ts";
import { contentCodec, verdictCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { EngineFault, FileChanged } from "../../src/engine/shared/sqlite/engine-fault.ts";
import { MAIN } from "../../src/model/databases.ts";
import { toFailure } from "../../src/model/errors.ts";
import type { QuarantineRequest } from "../../src/model/quarantine.ts";
import type { ClusterSettings } from "../../src/model/settings.ts";
import type {
  DatabaseHealth,
  Engine,
  ExecuteJob,
  QuerySink,
  ReaderLimits,
  Readers,
  RepairJob,
  RunningQuery,
  Writer,
  WriterEvents,
} from "../../src/ports/engine.ts";
import type {
  ContentReader,
  DatabaseContent,
  DigestEvents,
  DigestScope,
  RunningDigest,
} from "../../src/ports/snapshot.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../src/raft/entry.ts";
import { catalogChangeOf } from "../../src/wire/catalog-codec.ts";
import { readCommitTime, writtenDatabaseOf } from "../../src/wire/log-codec.ts";
import type { BlobRow } from "./checkers/whole-blobs.ts";
import type { SimEnvironment } from "./environment.ts";
import type { Prng } from "./prng.ts";

/** Ends a simulated writer. No handler treats its code as the fault of a database. */
export const CRASH = new EngineFault("signal SIGSEGV", { code: "SQLITE_NOMEM" });

export interface BlobsContent {
  readonly rows: readonly BlobRow[];
  /** The number of blob contents whose state is inconsistent. */
  readonly lost: number;
}

export interface Content {
  /** The number of occurrences of each ledger row. */
  readonly rows: ReadonlyMap<number, number>;
  /** All user tables as text. */
  readonly digest: string;
  /** This is null if the blob tables do not exist. */
  readonly blobs: BlobsContent | null;
}

/**
 * The model's reader does not track an applied index, because the engine knows what has been
 * committed.
 */
export type SimReader = Omit<ReaderEngine, "appliedIndex" | "readCatalog"> & {
  readonly appliedIndex?: number;
};

/** A node's databases, which outlive the node's processes. */
export interface Store {
  /** Opens the database with the given engine version. @throws CRASH if that crashes the writer */
  openWriter(engineVersion: string, isAfterCrash: boolean): WriterEngine;
  openReader(): SimReader;
  /**
   * Simulates a power cut, which reverts each file to its last commit or to what is known to be on
   * disk.
   */
  crashed(): void;
  /** Records a completed checkpoint. A crash never reverts the database past this index. */
  checkpointed(index: LogIndex): void;
  /** The last entry in the database file itself, without its WAL. */
  readonly checkpointIndex: LogIndex;
  /**
   * Returns a digest of all effects up to the last commit, or null if computing it would take too
   * long.
   */
  digest(): number | null;
  /** Replaces the database with an empty one. */
  wipe(): void;
  bytes(): number;
  content(): Content;
  /**
   * Reads one round of a content check as of the last commit. Returns null if a file is ahead of
   * the catalog.
   */
  digests(from: number): { databases: DatabaseContent[]; next?: number | undefined } | null;
  /** Durably stores an uploaded file. */
  receiveImage?(name: string, data: Buffer): void;
  /** How often all files have been lost or replaced. */
  readonly losses?: number;
  /** Finds a database. */
  locate?(name: string): { readonly id: number; readonly path: string } | undefined;
  /** A database that crashes each writer or each content check that uses it. */
  poison?: { readonly id: number; readonly crashes: "writer" | "check" } | undefined;
  /** Returns the first damage in a database, or null if it is intact. */
  findDamage?(id: number): string | null;
  /** Returns a copy of a database, or null if it is not in service. */
  copyDatabase?(id: number): { readonly index: LogIndex; readonly data: Buffer } | null;
  /** Stores such a copy, and returns its path. */
  keepDatabase?(data: Buffer): string;
  /**
   * Modifies the content as another program would. Returns false if that is not possible right now.
   */
  changeData(): boolean;
  /** Whether the database contains such a modification, or was detected as modified. */
  readonly isDataChanged: boolean;
  /** Whether such a modification has ever hit main, which the node then quarantines. */
  readonly hasMainChanged?: boolean;
  /** Describes how an external modification was detected. This is empty if none was. */
  changed: string;
  /** Returns a copy as of the last commit. */
  copy(): SimSnapshot;
  /** Stores a snapshot next to the database. */
  keep(snapshot: SimSnapshot): void;
  /** Replaces the database with the stored snapshot. */
  install(mark: EntryId): void;
  /**
   * Runs at startup, and either completes an installation that the log has begun or discards the
   * stored snapshot.
   * @returns true if a snapshot was installed
   */
  recover(base: EntryId): boolean;
}

export interface SimSnapshot {
  readonly mark: EntryId;
  readonly configuration: Configuration | null;
  readonly data: unknown;
}

export class SimEngine implements Engine, ContentReader {
  readonly readers: Readers;
  readonly verdicts = verdictCodec;
  readonly catalogChangeOf = catalogChangeOf;
  readonly writtenDatabaseOf = writtenDatabaseOf;
  readonly readCommitTime = readCommitTime;
  readonly contents = contentCodec;
  /** Called when SQLite has committed up to this entry. */
  onApplied: (last: EntryId) => void = () => {};
  /** Called when the whole content has been read for a content check. */
  onContentRead: () => void = () => {};
  /**
   * Called when the database was replaced. An `exchange` replaces it without restarting the log.
   */
  onReplaced: (mark: EntryId, how: "install" | "exchange") => void = () => {};
  onChanged: () => void = () => {};
  /** Called when databases have turned out to lack entries. */
  onRecovered: () => void = () => {};
  onHealth: () => void = () => {};
  appliedIndex: LogIndex = 0;
  health: DatabaseHealth | null = null;
  readonly #store: Store;
  readonly #random: Prng;
  readonly #environment: SimEnvironment;
  readonly #engineVersion: string;
  #writer: SimWriter | null = null;
  #reader: SimReader | null = null;
  readonly #digests = new Set<RunningDigest>();

  constructor(store: Store, environment: SimEnvironment, random: Prng, engineVersion: string) {
    this.#engineVersion = engineVersion;
    this.#store = store;
    this.#random = random;
    this.#environment = environment;
    this.readers = {
      query: (statement, limits, sink) => this.#query(statement, limits, sink),
      databaseBytes: () => store.bytes(),
      close: (done) => environment.defer(done),
    };
  }

  openWriter(events: WriterEvents, isAfterCrash = false): Writer {
    const watched: WriterEvents = {
      ...events,
      health: (health) => {
        this.health = health;
        this.onHealth();
        events.health?.(health);
      },
      changed: (what) => {
        this.onChanged();
        events.changed(what);
      },
      ready: (state) => {
        this.appliedIndex = state.appliedIndex;
        events.ready(state);
      },
      recovered: (next) => {
        if (next !== null) this.onRecovered();
        events.recovered?.(next);
      },
      applied: (last, mismatch) => {
        this.#applied(last);
        events.applied(last, mismatch);
      },
      committed: (last) => {
        this.#applied(last);
        events.committed(last);
      },
    };
    const writer = new SimWriter(
      { store: this.#store, environment: this.#environment, random: this.#random },
      () => this.#store.openWriter(this.#engineVersion, isAfterCrash),
      watched,
      this.#writer,
    );
    this.#writer = writer;
    return writer;
  }

  exchange(mark: EntryId, done: (error: Error | null) => void): void {
    this.#replace(mark, "exchange", done);
  }

  install(mark: EntryId, done: (error: Error | null) => void): void {
    this.#replace(mark, "install", done);
  }

  #replace(mark: EntryId, how: "install" | "exchange", done: (error: Error | null) => void): void {
    for (const digest of this.#digests) digest.cancel();
    // A crash may occur between the restart of the log and this step.
    this.#environment.after(this.#random.next() * 200, () => {
      this.die();
      this.#store.install(mark);
      this.onReplaced(mark, how);
      this.#applied(mark);
      done(null);
    });
  }

  digest({ from }: DigestScope, events: DigestEvents): RunningDigest {
    let isOver = false;
    const later = (ms: number, run: () => void) => {
      this.#environment.after(this.#random.next() * ms, () => {
        if (!isOver) run();
      });
    };
    const end = (error: Error | null, next?: number) => {
      if (isOver) return;
      isOver = true;
      this.#digests.delete(digest);
      this.#environment.defer(() => events.ended(error, next));
    };
    later(100, () => events.ready());
    const digest: RunningDigest = {
      open: () => {
        later(5, () => {
          const found = this.#store.digests(from);
          if (found === null) return end(new Error("a database is ahead"));
          this.onContentRead();
          events.opened({ index: this.appliedIndex, term: 0 });
          later(300, () => {
            const { poison } = this.#store;
            for (const content of found.databases) {
              if (poison?.id === content.id && poison.crashes === "check")
                return end(null, content.id + 1);
              events.database(content);
            }
            end(null, found.next);
          });
        });
      },
      cancel: () => end(new Error("cancelled")),
    };
    this.#digests.add(digest);
    return digest;
  }

  #applied(last: EntryId): void {
    this.appliedIndex = last.index;
    this.onApplied(last);
  }

  checkDatabase(id: number, done: (error: Error | null) => void): void {
    this.#environment.after(this.#random.next() * 100, () => {
      const damage = this.#store.findDamage?.(id) ?? null;
      done(damage === null ? null : new Error(damage));
    });
  }

  /** Ends the writer and the reader. The node starts new ones. */
  crash(): void {
    this.#writer?.kill();
    this.die();
  }

  die(): void {
    this.#writer?.die();
    this.#reader?.close();
    this.#reader = null;
  }

  #query(statement: Uint8Array, { database }: ReaderLimits, sink: QuerySink): RunningQuery {
    let cancelled = false;
    // A busy reader takes its snapshot long after the node has admitted the read.
    const delayMs = this.#random.next() * (this.#random.chance(0.1) ? 100 : 2);
    this.#environment.after(delayMs, () => {
      if (cancelled) return;
      try {
        this.#reader ??= this.#store.openReader();
        for (let chunk = this.#reader.start(statement, database); ; chunk = this.#reader.next()) {
          sink.chunk(chunk.bytes, chunk.done, this.#reader.appliedIndex ?? this.appliedIndex);
          if (chunk.done) return;
        }
      } catch (error) {
        sink.failed(toFailure(error));
      }
    });
    return {
      fetch() {},
      cancel() {
        cancelled = true;
      },
    };
  }
}

/**
 * This is long enough for the leader to restart the write, but shorter than the clients' deadline.
 */
const LONG_WRITE_MS = 700;

class SimWriter implements Writer {
  /** A simulated job never waits for a core. */
  readonly busyMs = Number.POSITIVE_INFINITY;
  readonly #store: Store;
  readonly #random: Prng;
  readonly #environment: SimEnvironment;
  readonly #events: WriterEvents;
  readonly #openEngine: () => WriterEngine;
  #engine: WriterEngine | null = null;
  #settings: ClusterSettings | null = null;
  #health: DatabaseHealth | undefined | null = null;
  #isTraced = false;
  #dead = false;
  /** The time at which the writer becomes free. This serializes its commands. */
  #freeAtMs = 0;
  readonly #calls: ((engine: WriterEngine) => void)[] = [];

  constructor(
    { store, environment, random }: { store: Store; environment: SimEnvironment; random: Prng },
    openEngine: () => WriterEngine,
    events: WriterEvents,
    before: SimWriter | null,
  ) {
    this.#store = store;
    this.#environment = environment;
    this.#random = random;
    this.#openEngine = openEngine;
    this.#events = events;
    this.#open(before);
  }

  /** Waits until the previous writer has exited, just as a real writer waits for the file lock. */
  #open(before: SimWriter | null): void {
    this.#environment.after(5 + this.#random.next() * 30, () => {
      if (this.#dead) return;
      if (before !== null && !before.#dead) return this.#open(before);
      try {
        this.#engine = this.#openEngine();
      } catch (error) {
        if (error !== CRASH) throw error;
        this.die();
        return this.#events.exited(CRASH.message);
      }
      this.#engine.trace = (id) => {
        if (this.#isTraced) this.#events.using?.(id);
        this.#crashIfPoisoned(id);
      };
      const { state } = this.#engine;
      this.#settings = state.settings;
      const { changed } = this.#store;
      if (changed === "") return this.#events.ready(state);
      this.#engine.close();
      this.#engine = null;
      this.#events.ready({ ...state, changed });
    });
  }

  #do(run: (engine: WriterEngine) => void): void {
    const nowMs = this.#environment.monotonicMs();
    this.#freeAtMs = Math.max(this.#freeAtMs, nowMs) + this.#random.next() * 0.5;
    // A change of the clock's rate can reorder the timers, but a pipe keeps its order.
    this.#calls.push(run);
    this.#environment.after(this.#freeAtMs - nowMs, () => {
      const oldest = this.#calls.shift();
      if (this.#dead || this.#engine === null) return;
      try {
        oldest?.(this.#engine);
        this.#reportHealth();
      } catch (error) {
        if (!(error instanceof EngineFault)) throw error;
        if (error instanceof FileChanged) return this.#changed(error.message);
        this.die();
        this.#events.exited(error.message);
      }
    });
  }

  #crashIfPoisoned(id: number | undefined): void {
    const { poison } = this.#store;
    if (poison?.crashes === "writer" && poison.id === id) throw CRASH;
  }

  #reportHealth(): void {
    const health = this.#engine?.health;
    if (health === undefined || this.#health === null || health === this.#health) return;
    this.#health = health;
    this.#events.health?.(health);
  }

  quarantine(requests: readonly QuarantineRequest[], lastIndex?: number): void {
    // Without requests, this would only use up random numbers.
    if (requests.length === 0 && this.#store.locate === undefined) return;
    this.#do((engine) => {
      this.#health ??= undefined;
      engine.quarantine?.(requests, lastIndex);
    });
  }

  repair(job: RepairJob): void {
    this.trace();
    this.#do((engine) => engine.repair?.(job));
  }

  trace(): void {
    this.#isTraced = true;
  }

  /** Reports an external modification, after which the writer executes nothing more. */
  #changed(what: string): void {
    this.#store.changed = what;
    this.#engine?.close();
    this.#engine = null;
    this.#events.changed(what);
  }

  execute(job: ExecuteJob): void {
    if (this.#random.chance(0.001)) {
      this.#freeAtMs = Math.max(this.#freeAtMs, this.#environment.monotonicMs()) + LONG_WRITE_MS;
    }
    this.#do((engine) => {
      if (this.#store.poison !== undefined)
        this.#crashIfPoisoned(this.#store.locate?.(job.writeOptions?.database ?? MAIN)?.id);
      const outcome = engine.execute(job);
      this.#reportHealth();
      this.#events.executed(job.id, outcome);
    });
  }

  unlock(database: string, owner: number): void {
    this.#do((engine) => engine.unlock(database, owner));
  }

  apply(entries: readonly Entry[]): void {
    this.#do((engine) => {
      const { last, mismatch } = engine.apply(entries);
      this.#perhapsCheckpoint(engine);
      this.#reportSettings(engine);
      this.#events.applied(last, mismatch);
    });
  }

  commit(last: EntryId): void {
    this.#do((engine) => {
      engine.commit(last, () => this.#perhapsCheckpoint(engine));
      this.#reportSettings(engine);
      this.#events.committed(last);
    });
  }

  recover(entries: readonly Entry[]): void {
    this.#do((engine) => this.#events.recovered?.(engine.recover?.(entries) ?? null));
  }

  configure(configuration: Configuration): void {
    this.#do((engine) => engine.configure(configuration));
  }

  #reportSettings({ state }: WriterEngine): void {
    if (state.settings === this.#settings) return;
    this.#settings = state.settings;
    this.#events.settings(state.settings);
  }

  #perhapsCheckpoint(engine: WriterEngine): void {
    if (!this.#random.chance(0.05)) return;
    if (engine.checkpoint()?.complete !== true) return;
    const { appliedIndex, floor = appliedIndex } = engine.state;
    this.#store.checkpointed(appliedIndex);
    this.#environment.defer(() => {
      if (!this.#dead) this.#events.checkpointed(floor);
    });
  }

  /** The simulated database needs no space. */
  limitSpace(): void {}

  kill(): void {
    if (this.#dead) return;
    this.die();
    this.#environment.defer(() => this.#events.exited("killed"));
  }

  close(): void {
    this.kill();
  }

  /** Rolls back the open transaction, as if the process had been killed. */
  die(): void {
    if (this.#dead) return;
    this.#dead = true;
    this.#engine?.close();
    this.#engine = null;
  }
}
