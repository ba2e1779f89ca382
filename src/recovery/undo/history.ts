/**
 * What has happened to each row since the time before a mistake. Comparing values cannot show a
 * write that has stored the same value, or tell a row from a new one that has taken its key.
 */

import type { ColumnId, Lineage } from "../../engine/shared/history/lineage.ts";
import {
  keyText,
  MISSES_MAX,
  type RowEvent,
  type RowLog,
} from "../../engine/shared/history/row-log.ts";
import type { TrackedState } from "../../engine/shared/history/write-tracker.ts";
import { foldCase } from "../../model/tokenizer.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { keyCollations, type StoredRow, type TableSchema } from "./database-state.ts";

/** The first and last write of a mistake. */
export interface WriteRange {
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/** Why the later writes are not all known. */
export interface HistoryGap {
  readonly reason: string;
  /** Whether the database has other content now, to which the known writes do not apply. */
  readonly isReplaced: boolean;
}

/** The replay of the writes since a mistake. */
export interface HistorySource {
  readonly log: RowLog;
  readonly state: TrackedState;
  readonly gap: HistoryGap | null;
  /** Whether `catchUp` is executing writes, rather than waiting for the archive. */
  readonly isReplaying: boolean;
  /**
   * Replays all writes so far.
   * @returns the milliseconds that it has spent executing them
   * @throws BalsaError if the database has been dropped
   */
  catchUp(): Promise<number>;
}

/** What is known about one key. A write that an undo has since reversed does not count. */
export interface RowHistory {
  /** Whether the mistake has deleted the row, and inserted one with its key. */
  readonly isRefilled: boolean;
  /**
   * What a later write has put at this key: a `new` row, or a `replacement`, which may be a new
   * row or a new version of the old one.
   */
  readonly successor: "new" | "replacement" | null;
  /** How an earlier undo of this mistake has restored the row. */
  readonly restored: "insert" | "move" | null;
  /** The columns that such an undo has restored. */
  readonly restoredColumns: readonly ColumnId[];
  /** The columns that were assigned after the mistake. */
  readonly assigned: readonly ColumnId[];
  /** A write that would have updated or deleted the row, but for the mistake. */
  readonly missedBy: LogIndex | null;
}

export class WriteHistory {
  readonly source: HistorySource;
  readonly range: WriteRange;

  constructor(source: HistorySource, range: WriteRange) {
    this.source = source;
    this.range = range;
  }

  get isComplete(): boolean {
    return this.source.gap === null;
  }

  /** It assumes that a gap has changed no name. Null stands for the names before the mistake. */
  get lineage(): Lineage | null {
    const { gap, state } = this.source;
    if (gap === null) return state.lineage;
    if (gap.isReplaced) return null;
    const assumed = <T extends { name: string; exists: boolean }>(one: T, all: Iterable<T>) => ({
      ...one,
      exists: one.exists || ![...all].some(({ name, exists }) => exists && name === one.name),
    });
    return state.lineage.map((table) => {
      const all = [...table.columns.values()];
      const columns = [...table.columns].map(([id, one]) => [id, assumed(one, all)] as const);
      return { ...assumed(table, state.lineage), columns: new Map(columns) };
    });
  }

  /** Whether the mistake has dropped a table, and put another in its place. */
  wasReplaced({ origin }: TableSchema): boolean {
    return this.source.state.lineage.some((one) => one.origin === origin && one.wasReplaced);
  }

  /** Looks up rows of a table, as it was before the mistake. */
  of(table: TableSchema, keys: readonly StoredRow[]): RowHistory[] {
    const { log, gap, state } = this.source;
    const undone = state.undone.get(foldCase(table.name));
    const collations = keyCollations(table);
    const texts = keys.map((key) => keyText(key, collations));
    const all = log.eventsOf(foldCase(table.name), texts);
    return all.map((events) => this.#summarize(gap?.isReplaced ? [] : events, undone));
  }

  /** Returns a test for the keys with events after a position of the log, or null if none has. */
  writtenSince(table: TableSchema, position: number): ((key: StoredRow) => boolean) | null {
    const keys = this.source.log.keysSince(foldCase(table.name), position);
    const collations = keyCollations(table);
    return keys.size === 0 ? null : (key) => keys.has(keyText(key, collations));
  }

  /** @param reversed the later writes that have been undone in the row's table */
  #summarize(all: readonly RowEvent[], reversed: ReadonlySet<LogIndex> | undefined): RowHistory {
    const miss = all
      .filter(({ kind }) => kind === "miss")
      .find(({ index }, at) => at === MISSES_MAX - 1 || reversed?.has(index) !== true);
    const { first, last } = this.range;
    const isUndo = ({ index, undone }: RowEvent) => index > last && undone >= first;
    let events: RowEvent[] = [];
    for (const event of all) {
      const { kind, column, undone } = event;
      if (kind === "miss") continue;
      // An undo takes its row or value back to the time before the write that it reverses.
      if (isUndo(event) && kind !== "move")
        events = events.filter(
          (one) => one.index < undone || (kind === "assign" && one.column !== column),
        );
      if (isUndo(event) ? undone <= last : kind !== "move") events.push(event);
    }
    const history = { isRefilled: false, successor: null, restored: null };
    const result: { -readonly [fact in keyof typeof history]: RowHistory[fact] } = history;
    const [assigned, restoredColumns]: [ColumnId[], ColumnId[]] = [[], []];
    let isDeleted = false;
    for (const event of events) {
      if (event.kind === "delete") isDeleted = true;
      else if (event.kind === "assign") {
        assigned.push(event.column);
        if (isUndo(event)) restoredColumns.push(event.column);
      } else if (isUndo(event)) result.restored = event.kind === "move" ? "move" : "insert";
      else if (event.index <= last)
        [result.isRefilled, isDeleted] = [result.isRefilled || isDeleted, false];
      else result.successor = isDeleted ? "new" : "replacement";
    }
    return { ...result, assigned, restoredColumns, missedBy: miss?.index ?? null };
  }
}
