/**
 * Replays the log for some of the databases, in a file worker. The entries of the others are skipped, so their files are not
 * needed. A named database whose entry crashes the worker is quarantined, and the replay continues without it.
 */

import { MAIN } from "../../model/databases.ts";
import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId } from "../../raft/entry.ts";
import { commitTimeOf, decodeCommand, encodeCommand } from "../../wire/log-codec.ts";
import { withDatabaseFile } from "../database-file.ts";
import { EngineFault } from "../engine-fault.ts";
import { Abandoned, type FileWorker } from "../file-worker/file-worker-client.ts";
import { quarantineIn } from "../snapshot/catalog-file.ts";
import { ReplayDiffers } from "./log-replay.ts";

/** Which databases a replay skips. */
export interface ReplayScope {
  /** The ids of the databases that exist at the start and are skipped. That of main is 0; the catalog is still replayed. */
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

  /** @param path the file with the catalog */
  constructor(worker: FileWorker, path: string, scope: ReplayScope) {
    this.#worker = worker;
    this.#path = path;
    this.#scope = scope;
    this.#skipped = new Set(scope.skipped);
  }

  /** Like `LogReplay.apply`. @throws ReplayDiffers, or EngineFault if main cannot be replayed */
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
    if (id === undefined) throw new EngineFault(`in database "${MAIN}", ${reason}`);
    withDatabaseFile(this.#path, {}, (main) => quarantineIn(main, [{ id, reason }]));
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
    if (result.kind !== "applied")
      throw result.kind === "differs"
        ? new ReplayDiffers(result.message)
        : new EngineFault(result.message);
    this.at = result.at;
    return result.mismatch;
  }

  /** Replaces an entry of a skipped database with a no-op. */
  #narrow(entry: Entry): Entry {
    if (entry.kind !== "command") return entry;
    const command = decodeCommand(entry.payload);
    const { action, database = 0 } = command;
    if (action.kind === "catalog" && action.change?.move === undefined) {
      if (!this.#scope.wants(action.change?.name ?? "")) this.#skipped.add(action.id);
    }
    if (!this.#skipped.has(database) || action.kind === "content") return entry;
    // Without main's other entries, its sessions would reject these.
    if (database === 0 && (action.kind === "catalog" || action.kind === "setting"))
      return { ...entry, payload: encodeCommand({ ...command, session: 0 }) };
    this.#skippedMs = Math.max(this.#skippedMs, commitTimeOf(command));
    return { ...entry, kind: "noop", payload: NO_PAYLOAD };
  }

  /** Sets the majority verdict to use when applying the disputed entries. */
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
