/**
 * Restores the commits that a power cut has taken from the files of the databases. Such a file is
 * behind its row in the catalog, and gets the entries after its floor again.
 */

import type { Entry, EntryId, LogIndex } from "../../../raft/entry.ts";
import type { Command } from "../../../wire/generated/messages.ts";
import { decodeCommand } from "../../../wire/log-codec.ts";
import type { Catalog, CatalogRow } from "../../shared/tables/catalog.ts";
import { storedIndex } from "../../shared/tables/meta-table.ts";
import { ChainJoiner, type WholeEntry } from "../database/chain-joiner.ts";
import { diverged } from "./file-faults.ts";
import type { OpenDatabases } from "./open-databases.ts";

export interface PowerCutRecoveryParts {
  readonly catalog: Catalog;
  readonly databases: OpenDatabases;
  /** Begins a transaction in the catalog unless one is open. */
  begin(): void;
  /** Called when the catalog stops expecting the unsynced commits of a quarantined file. */
  rewound(id: number): void;
}

export class PowerCutRecovery {
  readonly #parts: PowerCutRecoveryParts;
  readonly #databases: OpenDatabases;
  /**
   * The databases that an earlier writer left unsynced, and that may therefore have lost commits.
   */
  readonly #inherited = new Map<number, CatalogRow>();
  /**
   * Those that have lost commits, starting with the lowest floor. It is null until `recover` has
   * looked for them.
   */
  #behind: Map<number, CatalogRow> | null = null;
  #chains = new ChainJoiner();

  constructor(parts: PowerCutRecoveryParts) {
    this.#parts = parts;
    this.#databases = parts.databases;
    for (const row of parts.catalog.unsynced()) this.#inherited.set(row.id, row);
  }

  /** Whether a file may still need entries from the log. */
  isPending(id: number): boolean {
    const row = this.#inherited.get(id);
    return row !== undefined && this.#isBehind(row) && !this.#isLost(id);
  }

  /** Stops tracking a file. @returns whether an earlier writer had left it unsynced */
  forget(id: number): boolean {
    return this.#inherited.delete(id);
  }

  /**
   * Restores the commits that a power cut has taken, as `StateMachine.recover` describes. The
   * entries of a quarantined database are saved instead.
   *
   * @param applied the index of the catalog
   */
  recover(entries: readonly Entry[], applied: LogIndex): LogIndex | null {
    const databases = this.#databases;
    this.#behind ??= new Map([...this.#inherited].filter(([, row]) => this.#isBehind(row)));
    const [first] = this.#behind.values();
    const last = entries.at(-1);
    if (first === undefined) return null;
    if (last === undefined) return this.#startAt(first);
    const lacking = new Map<number, [WholeEntry, Command][]>();
    const whole = this.#chains.join(entries);
    for (const entry of whole) {
      const command = entry.kind === "command" ? decodeCommand(entry.payload) : null;
      const id = command?.database ?? 0;
      if (command === null || !this.#behind.has(id) || command.action.kind === "verdict") continue;
      if (lacking.get(id)?.push([entry, command]) === undefined)
        lacking.set(id, [[entry, command]]);
    }
    const isComplete = last.index >= applied;
    const end = isComplete ? last : (whole.at(-1) ?? last);
    for (const [id, row] of this.#behind) {
      const own = lacking.get(id) ?? [];
      if (databases.quarantines.has(id)) for (const [entry] of own) databases.save(id, entry);
      else if (isComplete || own.length > 0) {
        // The entries before this step must then be saved too.
        if (!databases.use(id, () => this.#redo(row, own, end))) return this.#startAt(first);
      }
    }
    if (!isComplete) return last.index + 1;
    for (const id of this.#behind.keys()) {
      if (!databases.quarantines.has(id)) continue;
      this.#parts.begin();
      this.#parts.catalog.rewind(id);
      this.#parts.rewound(id);
    }
    this.#behind.clear();
    return null;
  }

  #startAt({ floor }: CatalogRow): LogIndex {
    this.#chains = new ChainJoiner();
    return (floor ?? 0) + 1;
  }

  #redo(
    row: CatalogRow,
    entries: readonly [WholeEntry, Command][],
    { index, term }: EntryId,
  ): void {
    const database = this.#databases.open(row, row.syncedIndex);
    for (const [entry, command] of entries) {
      const difference = database.redo(entry, command);
      if (difference !== null) throw diverged(difference.mismatch);
    }
    if (database.applied.index < index) database.commit({ index, term });
  }

  /** Whether a file may have lost commits. */
  #isBehind(row: CatalogRow): boolean {
    const databases = this.#databases;
    const { id, syncedIndex, appliedIndex } = row;
    if (databases.quarantines.has(id)) return true;
    if (databases.lent.has(id)) return false;
    let index = 0;
    databases.use(id, () => {
      index = databases.all.has(id) ? 0 : storedIndex(databases.pathOf(id));
      if (index < appliedIndex) index = databases.open(row, syncedIndex).applied.index;
    });
    return index < appliedIndex;
  }

  /** Whether a file is quarantined, and no recovery is saving its entries. */
  #isLost(id: number): boolean {
    return this.#databases.quarantines.has(id) && this.#behind?.has(id) !== true;
  }
}
