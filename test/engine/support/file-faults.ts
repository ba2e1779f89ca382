/** Ways to spoil the closed file of a database that has the table `t (n)`. */

import { readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";

const PAGE_BYTES = 4_096;

/** SQLite accepts this column in ALTER TABLE, but not in VACUUM. */
export const UNREBUILDABLE_COLUMN = 'state CHECK (state IN ("open", "closed"))';
/** A check needs about 100 ms for each row with this column. */
export const COSTLY_COLUMN = "costly INTEGER AS (length(hex(zeroblob(20000000 + n))))";

export function addColumn(path: string, column: string): void {
  withDatabaseFile(path, {}, (file) => file.exec(`ALTER TABLE t ADD ${column}`));
}

/** Zeroes the root page of `t`. */
export function damageTable(path: string, name = "t"): void {
  const page = withDatabaseFile(path, {}, (file) =>
    Number(file.prepare("SELECT rootpage FROM sqlite_schema WHERE name = ?").pluck().get(name)),
  );
  writeFileSync(path, readFileSync(path).fill(0, (page - 1) * PAGE_BYTES, page * PAGE_BYTES));
}

export const FILE_FAULTS: Record<string, (path: string) => void> = {
  "is missing": (path) => rmSync(path),
  "is empty": (path) => truncateSync(path),
  "is garbage of an odd size": (path) => writeFileSync(path, "garbage"),
  "is truncated": (path) => truncateSync(path, PAGE_BYTES + 1),
  "has a damaged table": damageTable,
  "lacks entries": (path) =>
    withDatabaseFile(path, {}, (file) => file.exec("UPDATE balsa_meta SET applied_index = 1")),
};
