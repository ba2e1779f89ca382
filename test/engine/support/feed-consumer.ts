/** Reads the change feed of a state machine's file, as a client does. */

import { expect } from "vitest";
import type { ReadExecutor } from "../../../src/engine/reader/read-executor.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { type ChangeBatch, READ_FEED } from "../../../src/model/changes.ts";
import { quoteName } from "../../../src/model/tokenizer.ts";
import type { Row } from "../../../src/model/value.ts";
import { decodeBatches, type PageRow } from "../../../src/wire/change-codec.ts";
import { FeedCopy, sortedRows } from "../../support/feed-copy.ts";
import { openReader, readAll } from "./engine-harness.ts";

export class FeedConsumer {
  readonly copy = new FeedCopy();
  cursor: string | null = null;
  isLast = false;
  readonly #path: string;
  readonly #reader: ReadExecutor;

  constructor(path: string) {
    this.#path = path;
    this.#reader = openReader(path);
  }

  /** Reads one page. */
  page(): ChangeBatch[] {
    const rows = readAll(this.#reader, READ_FEED, [this.cursor]).map(Object.values) as PageRow[];
    const batches = [...decodeBatches(rows, "bigint")];
    for (const { changes } of batches) this.copy.apply(changes);
    const [, cursor, isLast] = rows[0] as PageRow;
    this.cursor = cursor;
    this.isLast = isLast === 1;
    return batches;
  }

  catchUp(): ChangeBatch[] {
    const batches = this.page();
    while (!this.isLast) batches.push(...this.page());
    return batches;
  }

  /** Catches up, and compares the copy with these tables. */
  expectCopyOf(tables: readonly string[]): void {
    this.catchUp();
    expect([...this.copy.tables.keys()].sort()).toEqual([...tables].sort());
    withDatabaseFile(this.#path, { readonly: true }, (database) => {
      for (const table of tables) {
        const first = this.copy.columns.get(table)?.[0] === "rowid" ? "rowid, " : "";
        const select = database.prepare<[], Row>(`SELECT ${first}* FROM ${quoteName(table)}`);
        expect(this.copy.rowsOf(table), table).toEqual(sortedRows(select.safeIntegers().all()));
      }
    });
  }
}
