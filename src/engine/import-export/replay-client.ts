/**
 * Replays the log for some of the databases, in a file worker. The entries of the others are skipped, so their files are not
 * needed. A database whose entry crashes the worker is quarantined, and the replay continues without it.
 */

import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId } from "../../raft/entry.ts";
import { commitTimeOf, decodeCommand } from "../../wire/log-codec.ts";
import { withDatabaseFile } from "../database-file.ts";
import { EngineFault } from "../engine-fault.ts";
import { Abandoned, type FileWorker } from "../file-worker/file-worker-client.ts";
import { quarantineIn } from "../snapshot/catalog-file.ts";
import { catalogPath } from "../state-machine/catalog.ts";

/** Which databases a replay skips. */
export interface ReplayScope {
  /** The ids of the databases that exist at the start and are skipped. */
  readonly skipped: readonly number[];
  /** Whether to replay a database that is created later. */
  wants(name: string): boolean;
}

const NO_PAYLOAD = new Uint8Array(0);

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

  /** @param path the path of main.db */
  constructor(worker: FileWorker, path: string, scope: ReplayScope) {
    this.#worker = worker;
    this.#path = path;
    this.#scope = scope;
    this.#skipped = new Set(scope.skipped);
  }

  /** Like `LogReplay.apply`. @throws EngineFault if the catalog cannot be replayed */
  async apply(entries: readonly Entry[]): Promise<DigestMismatch | null> {
    const result = await this.#send(entries);
    if (!(result instanceof Abandoned)) return result;
    // The files are as a killed writer leaves them. Single steps find the entry that causes the crash.
    await this.#sendOrThrow([]);
    for (const entry of entries) {
      if (entry.index <= this.at.index) continue;
      const single = await this.#send([entry]);
      const mismatch = single instanceof Abandoned ? await this.#quarantine(entry, single) : single;
      if (mismatch !== null) return mismatch;
    }
    return null;
  }

  async #quarantine(entry: Entry, { reason: why }: Abandoned): Promise<DigestMismatch | null> {
    const id = entry.kind === "command" ? decodeCommand(entry.payload).database : undefined;
    const reason = `entry ${entry.index} crashes the replay: ${why}`;
    if (id === undefined) throw new EngineFault(`in the catalog, ${reason}`);
    withDatabaseFile(catalogPath(this.#path), {}, (file) => quarantineIn(file, [{ id, reason }]));
    this.#skipped.add(id);
    return this.#sendOrThrow([entry]);
  }

  async #sendOrThrow(entries: readonly Entry[]): Promise<DigestMismatch | null> {
    const result = await this.#send(entries);
    if (result instanceof Abandoned) throw new EngineFault(result.reason);
    return result;
  }

  async #send(all: readonly Entry[]): Promise<DigestMismatch | null | Abandoned> {
    const entries = all.map((entry) => this.#narrow(entry));
    const skipped = [...this.#skipped].slice(this.#sentSkipped);
    const step = { path: this.#path, entries, skipped, verdict: this.#verdict };
    // Every entry has finished on a leader, so it needs no budget.
    const result = await this.#worker.attempt("replayEntries", step, null);
    this.#sentSkipped = result instanceof Abandoned ? 0 : this.#skipped.size;
    if (result instanceof Abandoned) return result;
    this.#verdict = null;
    if (result.kind === "fault") throw new EngineFault(result.message);
    this.at = result.at;
    return result.mismatch;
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
    return { ...entry, kind: "noop", payload: NO_PAYLOAD };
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
