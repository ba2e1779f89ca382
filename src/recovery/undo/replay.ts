/**
 * Replays a database's writes on a copy, from just before a mistake to the present, in a file
 * worker that records what they write.
 */

import { EngineGuard } from "../../archive/engine-guard.ts";
import { ownEngine } from "../../archive/engine-identity.ts";
import { fetchImage, pieceCacheOf } from "../../archive/image.ts";
import { readLog } from "../../archive/log-reader.ts";
import { type AcceptedRisks, isAboutContent, type Restored } from "../../archive/restore.ts";
import { RollForwardClient } from "../../engine/offline/roll-forward-client.ts";
import { catalogOf } from "../../engine/shared/data-dir/pack.ts";
import type { AbsentRows } from "../../engine/shared/history/absent-rows.ts";
import type { ColumnId, Layout } from "../../engine/shared/history/lineage.ts";
import { RowLog } from "../../engine/shared/history/row-log.ts";
import type { TrackedState, TrackedTable } from "../../engine/shared/history/write-tracker.ts";
import { EngineFault } from "../../engine/shared/sqlite/engine-fault.ts";
import type { FileWorker } from "../../engine/supervisor/children/file-worker-client.ts";
import { isStagingName } from "../../model/databases.ts";
import type { KnownExtension } from "../../model/extension.ts";
import { type OnEvent, OperatorError } from "../../model/operator.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import { performance } from "../../std/timers.ts";
import { mayBecome } from "../../wire/catalog-codec.ts";
import { decodeCommand } from "../../wire/log-codec.ts";
import type { PastArchive } from "../past-database.ts";
import type { HistoryGap, HistorySource, WriteRange } from "./history.ts";

export interface UndoTarget {
  readonly past: PastArchive;
  /** The database to repair. */
  readonly name: string;
  readonly range: WriteRange;
  /** How a message names the command line, such as `npx balsa`. */
  readonly program: string;
}

export interface ReplayOptions extends AcceptedRisks {
  readonly extensions: readonly KnownExtension[];
}

/** The restored files from before the mistake, which the replay changes. */
export interface ReplayStart {
  /** The path of their main.db. */
  readonly path: string;
  readonly restored: Restored;
  readonly tables: readonly TrackedTable[];
  readonly layout: Layout;
}

export class TrackedReplay implements HistorySource {
  readonly log: RowLog;
  state: TrackedState = {
    lineage: [],
    hasInserts: false,
    rekeyed: new Set(),
    undone: new Map(),
    indexWrites: { byIndex: new Map(), drained: new Set() },
    counters: [],
    doubt: null,
  };
  gap: HistoryGap | null = null;
  isReplaying = false;
  #replayMs = 0;
  readonly #target: UndoTarget;
  readonly #worker: FileWorker;
  readonly #start: ReplayStart;
  readonly #onEvent: OnEvent;
  readonly #guard: EngineGuard;
  readonly #client: RollForwardClient;
  /** The database's id before the mistake. */
  readonly #id: number;

  constructor(
    target: UndoTarget,
    start: ReplayStart,
    { extensions, allowOtherEngine = false }: ReplayOptions,
    { worker, onEvent }: { readonly worker: FileWorker; readonly onEvent: OnEvent },
  ) {
    const { path, restored } = start;
    const { name, range, past } = target;
    [this.#target, this.#start, this.#worker, this.#onEvent] = [target, start, worker, onEvent];
    this.log = new RowLog(`${path}.rows`);
    this.#guard = new EngineGuard(restored.plan.base, ownEngine(extensions), allowOtherEngine);
    const databases = catalogOf(path, true);
    this.#id = databases.find((one) => one.name === name)?.id ?? 0;
    // Only a mistake that replaces the database needs other files.
    const wants = (other: string) =>
      this.#client.at.index < range.last &&
      (isStagingName(other) ? mayBecome(name, other) : other === name);
    const isSkipped = (other: string) =>
      other !== name && !(isStagingName(other) && mayBecome(name, other));
    const download = { cache: pieceCacheOf(path), fetched: async () => {} };
    this.#client = new RollForwardClient(worker, path, {
      index: restored.plan.base.index,
      skipped: databases.flatMap((one) => (isSkipped(one.name) ? [one.id] : [])),
      wants,
      fetchImage: (image) => fetchImage(past.archive, { ...image, ...download }),
      isUnlimited: true,
    });
  }

  /** Replays the mistake. @throws BalsaError if that is impossible */
  async replayMistake(): Promise<void> {
    const { path, tables, layout } = this.#start;
    const job = { path, id: this.#id, logPath: `${path}.rows`, tables, layout };
    await this.#worker.run("trackRollForward", job);
    await this.#client.apply([]);
    const { last } = this.#target.range;
    const problem = await this.#advance(last);
    if (problem !== null) throw new OperatorError("REFUSED", `nothing was changed: ${problem}`);
  }

  /** See `WriteTracker.endMistake`. */
  async endMistake(
    watched: ReadonlyMap<string, readonly ColumnId[]>,
    absent: AbsentRows | null,
  ): Promise<void> {
    const { path } = this.#start;
    this.state = (await this.#worker.run("readTracked", { path, watched, absent })) ?? this.state;
  }

  async catchUp(): Promise<number> {
    if (this.gap !== null) return 0;
    this.#replayMs = 0;
    const { past } = this.#target;
    const isCurrent = (await past.flush()) !== null;
    // The log ends early at a missing object, which only a listing of the later ones shows.
    let end = this.#client.at.index;
    for await (const { last } of past.archive.logs(end)) end = Math.max(end, last);
    const behind = isCurrent ? null : "this archive does not have the cluster's latest writes";
    const reason = (await this.#advance(end)) ?? behind;
    if (reason !== null) this.gap ??= { reason, isReplaced: false };
    return this.#replayMs;
  }

  close(): void {
    this.log.close();
  }

  /** Replays the entries up to `until`. @returns why it could not, or null */
  async #advance(until: LogIndex): Promise<string | null> {
    const { name, past } = this.#target;
    const client = this.#client;
    const { index: from } = client.at;
    try {
      for await (const object of readLog(past.archive, new Map(), client.at, { until })) {
        const entries = object.entries.filter(({ index }) => index <= until);
        if (this.#endsHistory(entries)) return null;
        this.#guard.admit(entries);
        const mismatch = await this.#apply(entries);
        if (mismatch !== null) return `the replay of write ${mismatch.index} has other effects`;
        const progress = { done: client.at.index - from, total: until - from, unit: "entries" };
        this.#onEvent({
          kind: "progress",
          progress: { step: "replaying the writes", ...progress },
        });
      }
    } catch (error) {
      if (!isAboutContent(error) && !(error instanceof EngineFault)) throw error;
      return error.message;
    } finally {
      const state = await this.#worker.run("readTracked", { path: this.#start.path });
      if (state === null) this.gap ??= { reason: "the replay has crashed", isReplaced: false };
      this.state = state ?? this.state;
      if (state?.doubt != null) this.gap ??= { reason: state.doubt, isReplaced: false };
    }
    if (client.at.index < until) return `the archive lacks entry ${client.at.index + 1}`;
    const { id, fault } =
      (await client.describe(name)).databases.find((one) => one.name === name) ?? {};
    if (id !== this.#id)
      this.gap ??= { reason: "the database has been replaced or moved", isReplaced: true };
    return fault == null ? null : `the writes cannot be replayed: ${fault.reason}`;
  }

  async #apply(entries: readonly Entry[]) {
    const startMs = performance.now();
    this.isReplaying = true;
    try {
      return await this.#client.apply(entries);
    } finally {
      this.isReplaying = false;
      this.#replayMs += performance.now() - startMs;
    }
  }

  /**
   * Returns whether one of the entries replaces the database after the mistake.
   * @throws BalsaError if one drops it
   */
  #endsHistory(entries: readonly Entry[]): boolean {
    const { name, range, program } = this.#target;
    for (const { index, kind, payload } of entries) {
      const action = kind === "command" ? decodeCommand(payload).action : null;
      const change = action?.kind === "catalog" ? action.change : undefined;
      if (change?.name !== name) continue;
      if (change.verb === "drop") {
        const advice = `To get it back: ${program} database rewind ${name} --before ${index}`;
        const message = `write ${index} has dropped the database ${name}. ${advice}`;
        throw new OperatorError("REFUSED", message);
      }
      if (change.verb !== "replace") continue;
      this.gap = { reason: `write ${index} has replaced the database`, isReplaced: true };
      if (index > range.last) return true;
    }
    return false;
  }
}
