/** The two places that a dump reads from: a snapshot on a node, or a copy on this machine. */

import { open, rm } from "node:fs/promises";
import { join } from "node:path";
import { Databases } from "../../client/database/databases.ts";
import { readFromCluster, sizeOfDatabase } from "../../client/database/load-database.ts";
import { BalsaError, type Database, type Transaction, type Value } from "../../client/index.ts";
import {
  createScratchDirectory,
  ELSEWHERE,
  requireLocalSpace,
} from "../../recovery/local-space.ts";
import { PRIVATE_FILE, writeFully } from "../../std/files.ts";
import { nextTurn } from "../../std/timers.ts";
import { DAY_MS } from "../options.ts";
import type { RawQuery } from "./definitions.ts";

/** A scan of a table, in the order in which it is stored. */
export interface TableScan {
  /** The quoted name of the table. */
  readonly table: string;
  /** A name for its rowid, or null. If there is one, it must be the first expression too. */
  readonly rowid: string | null;
  readonly expressions: readonly string[];
}

/** One state of a database. Its integers are bigints. */
export interface DumpSource {
  readonly query: RawQuery;
  pagesOf(scan: TableScan): AsyncIterable<Value[][]>;
}

/** A wider scan is split, because SQLite allows a result no more columns than a table. */
const COLUMNS_MAX = 2_000;
const FIRST_PAGE_ROWS = 2_000;
/** A node's pages grow to about this size, so that OFFSET skips each row only a few times. */
const NODE_PAGE_BYTES = 8 * 1024 * 1024;
const COPY_PAGE_BYTES = 256 * 1024;
const VALUE_BYTES = 16;

/** Reads from a read-only transaction, which the nodes limit in time. */
export function fromSnapshot(
  db: Database,
  read: (source: DumpSource) => Promise<void>,
): Promise<void> {
  // Printing a page can take long, and a dump blocks nobody, so only the nodes' limits apply.
  const options = { readOnly: true, idleMs: DAY_MS, totalMs: DAY_MS };
  return db.with({ integers: "bigint" }).transaction(
    (tx) =>
      read({
        query: (sql, args) => tx.prepare(sql).raw().all(args),
        pagesOf: (scan) => pagesOnNode(tx, scan),
      }),
    options,
  );
}

async function* pagesOnNode(tx: Transaction, scan: TableScan): AsyncGenerator<Value[][], void> {
  const { rowid } = scan;
  let last: Value | undefined;
  let [size, sizeMax] = [FIRST_PAGE_ROWS, Number.POSITIVE_INFINITY];
  for (let count = 0; ; ) {
    const [where, args] = last === undefined ? ["", [count]] : [`WHERE ${rowid} > ?`, [last, 0]];
    const parts: Value[][][] = [];
    try {
      for (const select of selectsOf(scan, where))
        parts.push(await tx.prepare(`${select} LIMIT ${size} OFFSET ?`).raw().all(args));
    } catch (error) {
      if (!(error instanceof BalsaError && error.code === "LIMIT_EXCEEDED") || size === 1)
        throw error;
      size = sizeMax = Math.ceil(size / 2);
      continue;
    }
    const [first = [], rest] = parts;
    const rows = rest === undefined ? first : first.map((row, at) => row.concat(rest[at] ?? []));
    yield rows;
    if (rows.length < size) return;
    if (rowid !== null) last = rows.at(-1)?.[0];
    count += size;
    const bytes = rows.reduce((sum, row) => sum + bytesOf(row), 0);
    if (2 * bytes <= NODE_PAGE_BYTES) size = Math.min(2 * size, sizeMax);
  }
}

/**
 * Downloads the database into a temporary file, and reads from that, without any time limit.
 * @returns why there is no copy, such as a lack of the admin role, or null after `read`
 */
export async function fromCopy(
  db: Database,
  read: (source: DumpSource) => Promise<void>,
): Promise<unknown> {
  const [, { signal }] = Databases.partsOf(db.databases);
  const { openDatabaseFile } = await import("../../engine/shared/sqlite/database-file.ts");
  const { dropOwnTables } = await import("../../engine/shared/copies/export-database.ts");
  let dir: string | undefined;
  let copy: ReturnType<typeof openDatabaseFile> | undefined;
  try {
    try {
      dir = await createScratchDirectory();
      copy = openDatabaseFile(await download(db, dir));
      copy.pragma("foreign_keys = OFF");
      dropOwnTables(copy);
    } catch (error) {
      if (signal?.aborted) throw error;
      return error;
    }
    const file = copy.defaultSafeIntegers();
    const prepare = (sql: string) => file.prepare<Value[], Value[]>(sql).raw();
    async function* pagesOf(scan: TableScan): AsyncGenerator<Value[][], void> {
      const [first, rest] = selectsOf(scan, "").map((select) => prepare(select).iterate());
      let [rows, bytes]: [Value[][], number] = [[], 0];
      try {
        for (const row of first ?? []) {
          if (rest !== undefined) row.push(...rest.next().value);
          rows.push(row);
          bytes += bytesOf(row);
          if (bytes < COPY_PAGE_BYTES) continue;
          yield rows;
          [rows, bytes] = [[], 0];
          await nextTurn();
          if (signal?.aborted) throw new BalsaError("CANCELLED", "the dump was interrupted");
        }
        yield rows;
      } finally {
        rest?.return?.();
      }
    }
    await read({ query: async (sql, args) => prepare(sql).all(...args), pagesOf });
    return null;
  } finally {
    copy?.close();
    if (dir !== undefined) await rm(dir, { recursive: true, force: true });
  }
}

async function download(db: Database, dir: string): Promise<string> {
  const [client, options] = Databases.partsOf(db.databases);
  const [database, path] = [db.databaseName, join(dir, "dump.db")];
  const bytes = await sizeOfDatabase(client, database, options);
  await requireLocalSpace(dir, bytes, ELSEWHERE);
  const file = await open(path, "wx", PRIVATE_FILE);
  try {
    const write = async (part: Uint8Array, [offset = 0]: readonly number[]) => {
      if (offset === 0) await file.truncate();
      await writeFully(file, part, offset);
    };
    const read = { database, bytes, onProgress() {} };
    await readFromCluster(client, read, options, { hasFailed: false, write });
    return path;
  } finally {
    await file.close();
  }
}

/** Returns one or two queries, whose rows are in the same order. */
function selectsOf({ table, rowid, expressions }: TableScan, where: string): string[] {
  const order = rowid === null ? "" : `ORDER BY ${rowid}`;
  return (
    [expressions.slice(0, COLUMNS_MAX), expressions.slice(COLUMNS_MAX)]
      .filter((part) => part.length > 0)
      // An index could change the order of the rows.
      .map((part) => `SELECT ${part.join()} FROM ${table} NOT INDEXED ${where} ${order}`)
  );
}

function bytesOf(row: readonly Value[]): number {
  let bytes = VALUE_BYTES * row.length;
  for (const value of row)
    if (typeof value === "string" || value instanceof Uint8Array) bytes += value.length;
  return bytes;
}
