/**
 * Applies the log for some of the databases, in a file worker. The entries of the others are
 * skipped, so their files are not needed. A database is quarantined if its entry crashes the worker
 * or is too costly, or if an administrator has repaired it. The roll-forward then continues without
 * it.
 */

import type Database from "better-sqlite3";
import type { Quarantine, QuarantineRequest } from "../../model/quarantine.ts";
import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { NO_BYTES } from "../../wire/codec.ts";
import type { CatalogAction, Command, Image } from "../../wire/generated/messages.ts";
import { commitTimeOf, decodeCommand, partCountOf } from "../../wire/log-codec.ts";
import { removeDatabaseFiles } from "../shared/data-dir/pack.ts";
import { withDatabaseFile } from "../shared/sqlite/database-file.ts";
import { EngineFault } from "../shared/sqlite/engine-fault.ts";
import { Catalog, catalogPath, databasePath, imagePath } from "../shared/tables/catalog.ts";
import { Abandoned, type FileWorker } from "../supervisor/children/file-worker-client.ts";
import { rollForwardBudget } from "./roll-forward-budget.ts";

/** Which databases a roll-forward skips. */
export interface RollForwardScope {
  /** The index of the copy that the roll-forward starts from. */
  readonly index: LogIndex;
  /** The ids of the databases that exist at the start and are skipped. */
  readonly skipped: readonly number[];
  /** Whether to roll forward a database that is created later. */
  wants(name: string, id: number): boolean;
  /** Writes a published image to `path`. @returns why that is impossible, or null */
  fetchImage(target: { image: Image; bytes: number; path: string }): Promise<string | null>;
  /** Whether an entry may take any time and memory. */
  readonly isUnlimited?: boolean;
}

/** The entries at which a database was quarantined in a roll-forward. */
export interface RollForwardOutage {
  readonly id: number;
  readonly name: string;
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/** An entry and its command, which is null for other kinds of entry. */
interface DecodedEntry {
  readonly entry: Entry;
  readonly command: Command | null;
}

function decode(entry: Entry): DecodedEntry {
  return { entry, command: entry.kind === "command" ? decodeCommand(entry.payload) : null };
}

function* commandsOf(entries: Iterable<Entry>): Generator<Command> {
  for (const { kind, payload } of entries) if (kind === "command") yield decodeCommand(payload);
}

function asNoop({ entry: { index, term } }: DecodedEntry): DecodedEntry {
  return { entry: { index, term, kind: "noop", payload: NO_BYTES }, command: null };
}

/** Returns the id of the empty database that a command creates, or null. */
function createdBy({ action }: Command): number | null {
  if (action.kind !== "catalog") return null;
  return action.change?.verb === "create" && action.change.staging === undefined ? action.id : null;
}

function abandonedText(entry: string, { reason, isOverBudget }: Abandoned): string {
  return isOverBudget
    ? `${entry} is too costly in the roll-forward: ${reason} (balsa restore --no-roll-forward-limit lifts the limit)`
    : `${entry} crashes the roll-forward: ${reason}`;
}

function repairedText(index: LogIndex): string {
  return (
    `balsa database repair accepted a node's file after entry ${index}, which a roll-forward cannot reproduce. ` +
    `Restore up to --index ${index}, or from a later copy that has the database intact`
  );
}

/**
 * Quarantines a database whose entries a roll-forward skips. This replaces any earlier fault,
 * because a verdict would return a diverged database to service without those entries.
 */
export function quarantineSkipped(
  catalogFile: Database.Database,
  id: number,
  reason: string,
): void {
  const catalog = new Catalog(catalogFile);
  if (catalog.byId(id) !== undefined) catalog.quarantine.set(id, { cause: "corrupt", reason });
}

export class RollForwardClient {
  readonly #worker: FileWorker;
  readonly #path: string;
  readonly #scope: RollForwardScope;
  readonly #skipped: Set<number>;
  /** How many of the skipped ids the worker's process knows. */
  #sentSkipped = 0;
  /** The log time of the last skipped entry. */
  #skippedMs = 0;
  /** The last applied entry. It is known once `apply` has been called, even without entries. */
  at: EntryId = { index: 0, term: 0 };
  /** The last outage of each database, by id. */
  readonly outages = new Map<number, RollForwardOutage>();
  readonly warnings: string[] = [];

  /** @param path the path of main.db */
  constructor(worker: FileWorker, path: string, scope: RollForwardScope) {
    this.#worker = worker;
    this.#path = path;
    this.#scope = scope;
    this.#skipped = new Set(scope.skipped);
  }

  /** Like `RollForward.apply`. @throws EngineFault if the catalog cannot be rolled forward */
  async apply(all: readonly Entry[]): Promise<DigestMismatch | null> {
    let step: DecodedEntry[] = [];
    for (const entry of all.map(decode)) {
      const { action } = entry.command ?? {};
      const hasFile =
        action?.kind === "catalog" &&
        (action.change?.move === undefined || action.change.image !== undefined);
      if (hasFile) {
        if (!this.#scope.wants(action.change?.name ?? "", action.id)) this.#skipped.add(action.id);
      }
      if (!this.#isAppliedAlone(entry)) {
        step.push(entry);
        continue;
      }
      const before = step.length > 0 ? await this.#applyStep(step) : null;
      const mismatch = before ?? (await this.#applyOne(entry));
      if (mismatch !== null) return mismatch;
      step = [];
    }
    return step.length > 0 || all.length === 0 ? this.#applyStep(step) : null;
  }

  /**
   * Whether an entry can begin or end an outage, or causes work after its commit, which must not be
   * blamed on another entry. The end of a chain is too, because its parts cannot be sent again.
   */
  #isAppliedAlone({ command }: DecodedEntry): boolean {
    // Creating a skipped database only adds a row to the catalog.
    if (command === null || this.#skipped.has(createdBy(command) ?? -1)) return false;
    const { action } = command;
    return ["catalog", "content", "verdict"].includes(action.kind) || partCountOf(action) > 0;
  }

  async #applyStep(entries: readonly DecodedEntry[]): Promise<DigestMismatch | null> {
    const result = await this.#send(entries);
    if (!(result instanceof Abandoned)) return result;
    // The files are as a killed writer leaves them. Single steps find the entry that causes the
    // crash.
    await this.#sendOrThrow([]);
    for (const one of entries) {
      const mismatch = one.entry.index > this.at.index ? await this.#applyOne(one) : null;
      if (mismatch !== null) return mismatch;
    }
    return null;
  }

  /**
   * Applies an entry. If that is abandoned, it is applied without the part that may have been the
   * cause.
   */
  async #applyOne(one: DecodedEntry): Promise<DigestMismatch | null> {
    const { action, database } = one.command ?? {};
    if (action?.kind === "catalog" && !this.#skipped.has(action.id)) {
      const obstacle = await this.#prepare(action);
      if (obstacle !== null) {
        await this.close();
        return this.#continueWithout(action.id, obstacle, [one]);
      }
    }
    const result = await this.#send([one], [], action?.kind === "verdict" ? database : undefined);
    if (!(result instanceof Abandoned)) return result;
    const reason = abandonedText(`entry ${one.entry.index}`, result);
    if (action?.kind === "content") {
      // A content check changes nothing, so its databases only remain unverified.
      this.warnings.push(`a content check was skipped, because ${reason}`);
      return this.#sendOrThrow([asNoop(one)]);
    }
    const id = action?.kind === "catalog" ? action.id : database;
    if (id === undefined || id === 0) throw new EngineFault(`in the catalog, ${reason}`);
    return this.#continueWithout(id, reason, [one]);
  }

  /** Fetches what a change to the catalog needs. @returns why it cannot be reproduced, or null */
  async #prepare({ change, rebuiltIndex = -1 }: CatalogAction): Promise<string | null> {
    if (rebuiltIndex >= this.#scope.index) return repairedText(rebuiltIndex);
    if (change?.image === undefined) return null;
    const path = imagePath(this.#path, change.image.name);
    return this.#scope.fetchImage({ image: change.image, bytes: change.bytes ?? 0, path });
  }

  /**
   * Applies a verdict on a quarantined database that follows the last entry of the roll-forward.
   */
  async applyVerdict(id: number, verdict: Verdict): Promise<void> {
    const result = await this.#send([], [], id, verdict);
    if (!(result instanceof Abandoned)) return;
    await this.#continueWithout(id, abandonedText(`entry ${verdict.at}`, result), []);
  }

  /** The worker must not have the files open. */
  #continueWithout(id: number, reason: string, entries: readonly DecodedEntry[]) {
    withDatabaseFile(catalogPath(this.#path), {}, (file) => quarantineSkipped(file, id, reason));
    // A partly loaded file must not be taken for the database.
    removeDatabaseFiles(databasePath(this.#path, id));
    this.#skipped.add(id);
    return this.#sendOrThrow(entries, [{ id, cause: "failed", reason }]);
  }

  async #sendOrThrow(
    entries: readonly DecodedEntry[],
    failed: readonly QuarantineRequest[] = [],
  ): Promise<DigestMismatch | null> {
    const result = await this.#send(entries, failed);
    if (result instanceof Abandoned) throw new EngineFault(result.reason);
    return result;
  }

  /** @param disputed the database whose saved entries this step applies, because of a verdict */
  async #send(
    all: readonly DecodedEntry[],
    failed: readonly QuarantineRequest[] = [],
    disputed?: number,
    verdict?: Verdict,
  ): Promise<DigestMismatch | null | Abandoned> {
    const narrowed = this.#narrow(all);
    const entries = narrowed.map(({ entry }) => entry);
    const commands = narrowed.flatMap(({ command }) => command ?? []);
    const skipped = [...this.#skipped].slice(this.#sentSkipped);
    const later = disputed === undefined ? undefined : verdict && { id: disputed, verdict };
    const step = { path: this.#path, entries, after: this.at, skipped, failed, verdict: later };
    const [bytes, limitMs] =
      disputed === undefined
        ? rollForwardBudget(this.#path, commands)
        : this.#savedBudget(disputed);
    const extraMs = this.#scope.isUnlimited === true ? Number.POSITIVE_INFINITY : limitMs;
    const answer = await this.#worker.attempt("rollForward", step, bytes, extraMs);
    const result =
      answer instanceof Abandoned || answer.kind !== "outOfMemory"
        ? answer
        : new Abandoned("out of memory");
    this.#sentSkipped = result instanceof Abandoned ? 0 : this.#skipped.size;
    if (result instanceof Abandoned) return result;
    if (result.kind === "fault") throw new EngineFault(result.message);
    this.#noteOutages(result.quarantined, entries[0]?.index ?? result.at.index, result.at.index);
    this.at = result.at;
    return result.mismatch;
  }

  #savedBudget(id: number) {
    return withDatabaseFile(catalogPath(this.#path), { readonly: true }, (file) =>
      rollForwardBudget(this.#path, commandsOf(new Catalog(file).quarantine.saved(id, 0))),
    );
  }

  #noteOutages(quarantined: readonly Quarantine[], from: LogIndex, last: LogIndex): void {
    for (const { id, name, mismatch } of quarantined) {
      const known = this.outages.get(id);
      const first = known?.last === this.at.index ? known.first : (mismatch?.index ?? from);
      this.outages.set(id, { id, name, first, last });
    }
  }

  /**
   * Replaces the entries of skipped databases with no-ops. No database may be dropped before the
   * last entry.
   */
  #narrow(entries: readonly DecodedEntry[]): readonly DecodedEntry[] {
    if (!entries.some(({ command }) => this.#skipped.has(command?.database ?? -1))) return entries;
    return withDatabaseFile(catalogPath(this.#path), { readonly: true }, (file) => {
      const [catalog, existing] = [new Catalog(file), new Set<number | null>()];
      return entries.map((one) => {
        const { command } = one;
        if (command !== null) existing.add(createdBy(command));
        if (command?.database === undefined || !this.#skipped.has(command.database)) return one;
        // An entry for a database that does not exist is a divergence of the catalog, which must
        // not be hidden.
        if (!existing.has(command.database) && catalog.byId(command.database) === undefined)
          return one;
        existing.add(command.database);
        this.#skippedMs = Math.max(this.#skippedMs, commitTimeOf(command));
        return asNoop(one);
      });
    });
  }

  /** Returns the state after the last entry. @param database see `RollForward.checkedIndex` */
  async describe(database: string | undefined) {
    const state = await this.#worker.run("describeRollForward", { path: this.#path, database });
    return { ...state, timeMs: Math.max(state.timeMs, this.#skippedMs) };
  }

  isSkipped(id: number): boolean {
    return this.#skipped.has(id);
  }

  /** Closes the files. This is idempotent. */
  async close(): Promise<void> {
    this.#sentSkipped = 0;
    if (!this.#worker.isClosed) await this.#worker.run("endRollForward", this.#path);
  }
}
