/**
 * Rolls a copy of a database forward: applies archived log entries to it, using the same code as a
 * node's writer.
 *
 * Each entry's effects are checked against the leader's digest, and the database against every
 * content digest in the log.
 */

import type { KnownExtension } from "../../model/extension.ts";
import type { Quarantine, QuarantineRequest } from "../../model/quarantine.ts";
import type { ClusterSettings } from "../../model/settings.ts";
import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { NO_BYTES } from "../../wire/codec.ts";
import { decodeCommand } from "../../wire/log-codec.ts";
import { catalogOf } from "../shared/data-dir/pack.ts";
import { contentCodec } from "../shared/ipc/node-actions.ts";
import { unknownEntryError } from "../shared/ipc/roll-forward-errors.ts";
import type { CatalogRow } from "../shared/tables/catalog.ts";
import { StateMachine } from "../writer/state-machine/state-machine.ts";
import type { StateMachineOptions } from "../writer/state-machine/state-machine-options.ts";
import { ContentSnapshot } from "./content-snapshot.ts";

/** The WAL size that triggers a checkpoint. */
const WAL_BYTES_MAX = 64 * 1024 * 1024;

export class RollForward {
  readonly #path: string;
  readonly #extensions: readonly KnownExtension[];
  readonly #engine: StateMachine;
  readonly tracked: StateMachineOptions["tracked"];
  /**
   * A snapshot of the content at the start of a content check, held until the log provides the
   * expected digest.
   */
  #check: { readonly index: number; readonly snapshot: ContentSnapshot } | null = null;
  /** The last entry at which each database matched a logged content digest, by id. */
  readonly #checked = new Map<number, LogIndex>();
  readonly #skipped = new Set<number>();
  /** The last entry that `apply` has taken, or null at first and after a mismatch. */
  #taken: EntryId | null = null;

  /** @throws EngineFault if the file is not a node's database */
  constructor(
    path: string,
    extensions: readonly KnownExtension[] = [],
    tracked?: StateMachineOptions["tracked"],
  ) {
    this.#path = path;
    this.#extensions = extensions;
    this.tracked = tracked;
    const isSkipped = (id: number) => this.#skipped.has(id);
    const applying = tracked && ((index: number) => tracked.tracker.applying(index));
    this.#engine = new StateMachine({ path, extensions, isSkipped, tracked, applying });
  }

  /**
   * The last entry that has been applied. If it is a part of a transaction, the files have the
   * index before that chain, and the same content.
   */
  get at(): EntryId {
    const { appliedIndex: index, appliedTerm: term } = this.#engine.state;
    return this.#taken ?? { index, term };
  }

  /**
   * Continues after an entry that an earlier process has taken. The parts that it kept are lost, so
   * their transaction cannot be applied, and quarantines its database if it follows.
   */
  continueAfter({ index: last, term }: EntryId): void {
    const lost: Entry[] = [];
    for (let index = this.at.index + 1; index <= last; index += 1)
      lost.push({ index, term, kind: "noop", payload: NO_BYTES });
    this.#applyAll(lost);
  }

  /** The log time of the last entry, in milliseconds since 1970. */
  get timeMs(): number {
    return this.#engine.state.timeMs;
  }

  /** The cluster's settings as of the last entry. */
  get settings(): ClusterSettings {
    return this.#engine.state.settings;
  }

  get quarantined(): readonly Quarantine[] {
    return this.#engine.health.quarantined;
  }

  /** Returns the databases as of the last entry. One that has a fault lacks entries. */
  catalog(): CatalogRow[] {
    return catalogOf(this.#path, true);
  }

  /**
   * Returns the last entry at which a database matched a logged content digest, or null if no
   * digest has been compared. Without a name, it returns the lowest result of all databases.
   */
  checkedIndex(database?: string): LogIndex | null {
    const indexes = this.catalog()
      .filter(({ name }) => name === (database ?? name))
      .map(({ id }) => this.#checked.get(id) ?? -1);
    return indexes.length === 0 || indexes.includes(-1) ? null : Math.min(...indexes);
  }

  /**
   * Applies the next entries. A database is quarantined if their effects differ, or if it does not
   * match a logged content digest.
   * @returns the first entry whose effects on the catalog differ (it is not applied), or null if
   *   all match
   */
  apply(entries: readonly Entry[]): DigestMismatch | null {
    let done = 0;
    for (const [at, entry] of entries.entries()) {
      const step = contentCodec.read(entry);
      if (step === null) continue;
      const mismatch = this.#applyAll(entries.slice(done, at));
      if (mismatch !== null) return mismatch;
      done = at;
      if (step.index === 0) this.#beginCheck(entry.index, step.from);
      else this.#endCheck(step.index, step.digest);
    }
    return this.#applyAll(done === 0 ? entries : entries.slice(done));
  }

  #applyAll(entries: readonly Entry[]): DigestMismatch | null {
    const last = entries.at(-1);
    if (last === undefined) return null;
    const { mismatch } = this.#engine.apply(entries);
    this.#taken = mismatch === null ? { index: last.index, term: last.term } : null;
    if (mismatch?.isUnknown === true) throw unknownEntryError(mismatch.index, mismatch.detail);
    // Only a checkpoint deletes the image or the staging database of a loaded file.
    if (isLoad(last) || this.#engine.walSize().uncopied > WAL_BYTES_MAX) this.#engine.checkpoint();
    return mismatch;
  }

  /** Names databases whose entries are left out. They get no file and no content check. */
  skip(ids: readonly number[]): void {
    for (const id of ids) this.#skipped.add(id);
  }

  quarantine(requests: readonly QuarantineRequest[]): void {
    this.#engine.quarantine(requests);
  }

  applyVerdict(id: number, verdict: Verdict): void {
    this.#engine.applyVerdict(id, verdict);
  }

  #beginCheck(index: number, from: number | undefined): void {
    this.#endSnapshot();
    // A database may already have later entries.
    if (index <= this.#engine.state.originIndex) return;
    if (this.tracked?.tracker.changesDigests === true) return;
    const snapshot = new ContentSnapshot(this.#path, this.#extensions, from);
    this.#check = { index, snapshot };
    snapshot.open();
    if (snapshot.ids.every((id) => this.#skipped.has(id))) this.#endSnapshot();
  }

  #endCheck(index: number, digest: string): void {
    if (this.#check?.index !== index) return;
    const { snapshot } = this.#check;
    const expected: Record<number, string | undefined> = JSON.parse(digest);
    // A database without a logged digest may be too costly to read.
    const found = snapshot.readSome((id) => expected[id] !== undefined && !this.#skipped.has(id));
    this.#endSnapshot();
    for (const [id, { content }] of found) {
      const reason =
        `the content before entry ${index} differs from that of the cluster: ` +
        `its digest is ${content} instead of ${expected[id]}`;
      if (content === expected[id]) this.#checked.set(id, index - 1);
      else this.#engine.quarantine([{ id, cause: "outvoted", reason }]);
    }
  }

  #endSnapshot(): void {
    this.#check?.snapshot.close();
    this.#check = null;
  }

  /** Closes the databases. They may keep their WALs. */
  close(): void {
    this.#endSnapshot();
    this.#engine.close();
    this.tracked?.tracker.close();
  }
}

function isLoad({ kind, payload }: Entry): boolean {
  const action = kind === "command" ? decodeCommand(payload).action : null;
  return action?.kind === "catalog" && action.change?.staging !== undefined;
}
