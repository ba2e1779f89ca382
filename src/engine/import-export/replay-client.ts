/**
 * Replays the log for some of the databases, in a file worker. The entries of the others are skipped, so their files are not
 * needed. A database whose entry crashes the worker is quarantined, and the replay continues without it.
 */

import type Database from "better-sqlite3";
import type { Quarantine, QuarantineRequest } from "../../model/quarantine.ts";
import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { commitTimeOf, decodeCommand } from "../../wire/log-codec.ts";
import { withDatabaseFile } from "../database-file.ts";
import { EngineFault } from "../engine-fault.ts";
import { Abandoned, type FileWorker } from "../file-worker/file-worker-client.ts";
import { removeDatabaseFiles } from "../snapshot/pack.ts";
import { Catalog, catalogPath, namedPath } from "../state-machine/catalog.ts";

/** Which databases a replay skips. */
export interface ReplayScope {
  /** The ids of the databases that exist at the start and are skipped. */
  readonly skipped: readonly number[];
  /** Whether to replay a database that is created later. */
  wants(name: string): boolean;
}

/** The entries at which a database was quarantined in a replay. */
export interface ReplayOutage {
  readonly id: number;
  readonly name: string;
  readonly first: LogIndex;
  readonly last: LogIndex;
}

const NO_PAYLOAD = new Uint8Array(0);

const asNoop = (entry: Entry): Entry => ({ ...entry, kind: "noop", payload: NO_PAYLOAD });

/**
 * Quarantines a database whose entries a replay skips. This replaces any earlier fault, because a verdict would return a
 * diverged database to service without those entries.
 */
export function quarantineSkipped(
  catalogFile: Database.Database,
  id: number,
  reason: string,
): void {
  const catalog = new Catalog(catalogFile);
  if (catalog.byId(id) !== undefined) catalog.quarantine.set(id, { cause: "corrupt", reason });
}

export class ReplayClient {
  readonly #worker: FileWorker;
  readonly #path: string;
  readonly #scope: ReplayScope;
  readonly #skipped: Set<number>;
  /** How many of the skipped ids the worker's process knows. */
  #sentSkipped = 0;
  /** The log time of the last skipped entry. */
  #skippedMs = 0;
  #verdict: Verdict | null = null;
  /** The last applied entry. It is known once `apply` has been called, even without entries. */
  at: EntryId = { index: 0, term: 0 };
  /** The last outage of each database, by id. */
  readonly outages = new Map<number, ReplayOutage>();

  /** @param path the path of main.db */
  constructor(worker: FileWorker, path: string, scope: ReplayScope) {
    this.#worker = worker;
    this.#path = path;
    this.#scope = scope;
    this.#skipped = new Set(scope.skipped);
  }

  /** Like `LogReplay.apply`. @throws EngineFault if the catalog cannot be replayed */
  async apply(all: readonly Entry[]): Promise<DigestMismatch | null> {
    let step: Entry[] = [];
    for (const entry of all) {
      const command = entry.kind === "command" ? decodeCommand(entry.payload) : null;
      // A drop ends an outage, and a content check can begin one.
      const isBoundary = command?.action.kind === "catalog" || command?.action.kind === "content";
      if (isBoundary && step.length > 0) {
        const mismatch = await this.#applyStep(step);
        if (mismatch !== null) return mismatch;
        step = [];
      }
      step.push(entry);
    }
    return this.#applyStep(step);
  }

  async #applyStep(entries: readonly Entry[]): Promise<DigestMismatch | null> {
    const result = await this.#send(entries);
    if (!(result instanceof Abandoned)) return result;
    // The files are as a killed writer leaves them. Single steps find the entry that causes the crash.
    await this.#sendOrThrow([]);
    for (const entry of entries) {
      if (entry.index <= this.at.index) continue;
      const single = await this.#send([entry]);
      const mismatch = single instanceof Abandoned ? await this.#avoidCrash(entry, single) : single;
      if (mismatch !== null) return mismatch;
    }
    return null;
  }

  /** Applies an entry that has crashed the worker, without the part that may have caused the crash. */
  async #avoidCrash(entry: Entry, { reason: why }: Abandoned): Promise<DigestMismatch | null> {
    const { action, database } = entry.kind === "command" ? decodeCommand(entry.payload) : {};
    // A content check changes nothing, so its databases only remain unverified.
    if (action?.kind === "content") return this.#sendOrThrow([asNoop(entry)]);
    const id = action?.kind === "catalog" ? action.id : database;
    const reason = `entry ${entry.index} crashes the replay: ${why}`;
    if (id === undefined || id === 0) throw new EngineFault(`in the catalog, ${reason}`);
    withDatabaseFile(catalogPath(this.#path), {}, (file) => quarantineSkipped(file, id, reason));
    // A partly loaded file must not become the new content of main.
    removeDatabaseFiles(namedPath(this.#path, id));
    this.#skipped.add(id);
    return this.#sendOrThrow([entry], [{ id, cause: "failed", reason }]);
  }

  async #sendOrThrow(
    entries: readonly Entry[],
    failed: readonly QuarantineRequest[] = [],
  ): Promise<DigestMismatch | null> {
    const result = await this.#send(entries, failed);
    if (result instanceof Abandoned) throw new EngineFault(result.reason);
    return result;
  }

  async #send(
    all: readonly Entry[],
    failed: readonly QuarantineRequest[] = [],
  ): Promise<DigestMismatch | null | Abandoned> {
    const entries = all.map((entry) => this.#narrow(entry));
    const skipped = [...this.#skipped].slice(this.#sentSkipped);
    const step = { path: this.#path, entries, skipped, failed, verdict: this.#verdict };
    // Every entry has finished on a leader, and every logged digest on a node, so they need no budget.
    const result = await this.#worker.attempt("replayEntries", step, null);
    this.#sentSkipped = result instanceof Abandoned ? 0 : this.#skipped.size;
    if (result instanceof Abandoned) return result;
    this.#verdict = null;
    if (result.kind === "fault") throw new EngineFault(result.message);
    this.#noteOutages(result.quarantined, entries[0]?.index ?? result.at.index, result.at.index);
    this.at = result.at;
    return result.mismatch;
  }

  #noteOutages(quarantined: readonly Quarantine[], from: LogIndex, last: LogIndex): void {
    for (const { id, name, mismatch } of quarantined) {
      const known = this.outages.get(id);
      const first = known?.last === this.at.index ? known.first : (mismatch?.index ?? from);
      this.outages.set(id, { id, name, first, last });
    }
  }

  /** Replaces an entry of a skipped database with a no-op. */
  #narrow(entry: Entry): Entry {
    if (entry.kind !== "command") return entry;
    const command = decodeCommand(entry.payload);
    const { action, database } = command;
    if (action.kind === "catalog" && action.change?.move === undefined) {
      if (!this.#scope.wants(action.change?.name ?? "")) this.#skipped.add(action.id);
    }
    if (database === undefined || !this.#skipped.has(database)) return entry;
    this.#skippedMs = Math.max(this.#skippedMs, commitTimeOf(command));
    return asNoop(entry);
  }

  /** Like `LogReplay.settle`. It takes effect with the next call to `apply`. */
  settle(verdict: Verdict): void {
    this.#verdict = verdict;
  }

  /** Returns the state after the last entry. @param database see `LogReplay.checkedIndex` */
  async describe(database: string | undefined) {
    const state = await this.#worker.run("describeReplay", { path: this.#path, database });
    return { ...state, timeMs: Math.max(state.timeMs, this.#skippedMs) };
  }

  /** Closes the files. This is idempotent. */
  async close(): Promise<void> {
    if (!this.#worker.isClosed) await this.#worker.run("endReplay", this.#path);
  }
}
