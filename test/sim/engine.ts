/**
 * The simulated writer and readers of a node. Commands take virtual time and run one after another.
 */

import type {
  JobWatch,
  ReaderEngine,
  WriterEngine,
} from "../../src/engine/shared/ipc/child-engines.ts";
import { contentCodec, verdictCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { toFailure } from "../../src/model/errors.ts";
import type {
  DatabaseHealth,
  Engine,
  LoanTerms,
  QuerySink,
  ReaderLimits,
  Readers,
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
import type { Configuration, EntryId, LogIndex } from "../../src/raft/entry.ts";
import { catalogChangeOf } from "../../src/wire/catalog-codec.ts";
import { readCommitTime, writtenDatabaseOf } from "../../src/wire/log-codec.ts";
import type { BlobRow } from "./checkers/whole-blobs.ts";
import type { Covered } from "./coverage.ts";
import type { SimEnvironment } from "./environment.ts";
import { LendingWriter, SimJobWatch } from "./lending-writer.ts";
import type { Prng } from "./prng.ts";
import { SideWriters } from "./side-writers.ts";
import { SimWriter, type SimWriterParts } from "./sim-writer.ts";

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
  readonly isBehind?: boolean;
};

/** A node's databases, which outlive the node's processes. */
export interface Store {
  /** Opens the database with the given engine version. @throws CRASH if that crashes the writer */
  openWriter(engineVersion: string, isAfterCrash: boolean, watch?: JobWatch): WriterEngine;
  /** Whether some jobs are long, and move to side writers. */
  readonly lends?: boolean;
  /** The factor by which its side writers are slower at applying entries. */
  readonly applySlowness?: number;
  openSideWriter?(terms: LoanTerms, watch: JobWatch): WriterEngine;
  /** Whether a file is marked as lent, and whether one of those lacks entries. */
  readonly loanState?: "none" | "marked" | "behind";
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
   * the catalog, or lent and behind it.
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
  onCovered: (name: Covered) => void = () => {};
  appliedIndex: LogIndex = 0;
  health: DatabaseHealth | null = null;
  readonly #store: Store;
  readonly #random: Prng;
  readonly #environment: SimEnvironment;
  readonly #engineVersion: string;
  readonly #sides: SideWriters;
  #writer: SimWriter | null = null;
  #reader: SimReader | null = null;
  readonly #digests = new Set<RunningDigest>();

  constructor(store: Store, environment: SimEnvironment, random: Prng, engineVersion: string) {
    this.#engineVersion = engineVersion;
    this.#store = store;
    this.#random = random;
    this.#environment = environment;
    this.#sides = new SideWriters({
      store,
      environment,
      random,
      count: (name) => this.onCovered(name),
    });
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
        if (state.hasLoans === true) this.onCovered("loans inherited");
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
    const [store, before, sides] = [this.#store, this.#writer, this.#sides];
    const watch = store.lends === true ? new SimJobWatch() : undefined;
    const parts: SimWriterParts = {
      store,
      environment: this.#environment,
      random: this.#random,
      isLockFree: () => before?.isDead !== false && sides.isEmpty,
      open: () => store.openWriter(this.#engineVersion, isAfterCrash, watch),
      using: (id) => sides.requireNone(id, "the writer uses"),
    };
    this.#writer =
      watch === undefined
        ? new SimWriter(parts, watched)
        : new LendingWriter({ ...parts, watch, sides }, watched);
    return this.#writer;
  }

  openSideWriter(terms: LoanTerms, events: WriterEvents): Writer {
    return this.#sides.start(terms, events);
  }

  get hasLoans(): boolean {
    const isLending = this.#writer instanceof LendingWriter && this.#writer.hasLoans;
    return isLending || !this.#sides.isEmpty || (this.#store.loanState ?? "none") !== "none";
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
          if (found === null && this.#store.loanState === "behind")
            this.onCovered("content checks during a loan");
          if (found === null) return end(new Error("a database is ahead or lent"));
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
    this.#closeReader();
  }

  die(): void {
    this.#writer?.die();
    this.#sides.die();
    this.#closeReader();
  }

  #closeReader(): void {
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
          if (this.#reader.isBehind === true) this.onCovered("reads of a file that is behind");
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
