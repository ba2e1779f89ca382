/**
 * Keeps a rewound database from handing out an AUTOINCREMENT id a second time
 * (docs/decisions/backups.md#what-a-restore-brings-back).
 *
 * A counter only grows until a write drops its table, sets it, or replaces the database. Its
 * highest value is therefore the current one, or the one just before such a write's statement.
 */

import { rm } from "node:fs/promises";
import { dirname } from "node:path";
import type { RestoreTarget } from "../archive/coverage.ts";
import { isAboutContent } from "../archive/restore.ts";
import { DROPPED_SQL, findWrites, mayCountRows, REPLACED_SQL } from "../archive/search.ts";
import { BalsaError, type Database } from "../client/index.ts";
import { extractDatabase } from "../engine/shared/copies/export-database.ts";
import {
  COUNTERS,
  type Counter,
  HAS_COUNTERS,
  readCounters,
} from "../engine/shared/history/counters.ts";
import { withDatabaseFile } from "../engine/shared/sqlite/database-file.ts";
import { databasesDirectory } from "../engine/shared/tables/catalog.ts";
import { withFileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { describeError, type Operation, OperatorError } from "../model/operator.ts";
import { foldCase, isOperator, nameAt, tokenize, unquote, wordOf } from "../model/tokenizer.ts";
import type { LogIndex } from "../raft/entry.ts";
import { restorePast } from "./past-database.ts";
import type { RestoreTask } from "./restore.ts";
import { TrackedReplay } from "./undo/replay.ts";

export interface CounterTask extends RestoreTask {
  readonly database: string;
  /** See `PastArchive.flush`. */
  flush(): Promise<number | null>;
  /** Whether to continue with a warning if the archive does not show the highest ids. */
  readonly allowReusedIds?: boolean | undefined;
}

export interface CounterParts {
  /** The cluster. */
  readonly db: Database;
  /** The rewound file, and its last entry. */
  readonly path: string;
  readonly index: LogIndex;
  /** Keeps the database from handing out ids until it has been replaced. */
  stopWrites(): Promise<void>;
}

/**
 * Raises the counters in the rewound file to the highest values that they have had since.
 * @throws OperatorError REFUSED if the archive does not show those
 */
export async function keepCounters(
  task: CounterTask,
  { db, path, index, stopWrites }: CounterParts,
  operation: Operation,
): Promise<void> {
  const own = countedTables(path);
  let current = await currentCounters(db, task.database);
  const hasCounters = own.length > 0 || (current ?? []).length > 0;
  if (hasCounters && current !== null) {
    await stopWrites();
    current = await currentCounters(db, task.database);
  }
  const doubt = (why: string) => {
    const text = `some AUTOINCREMENT ids may be handed out again, because ${why}`;
    if (task.allowReusedIds === true) return operation.onEvent({ kind: "warning", text });
    const remedy =
      "Pass --allow-reused-ids, and raise the counters in sqlite_sequence before the app writes again";
    throw new OperatorError("REFUSED", `nothing was changed: ${text}. ${remedy}`);
  };
  if (hasCounters && (await task.flush()) === null)
    doubt("the archive lacks the cluster's latest writes");
  const tables = [...own, ...(current ?? []).map(([table]) => table)];
  const history = await readHistory(task, index, tables);
  if (history.counted.size === 0) return;
  for (const why of history.doubts) doubt(why);
  if (current === null && history.isInUse) history.points.push({ kind: "latest" });
  const found = [...(current ?? [])];
  const later = `${path}.later`;
  const read = async (counters: () => Promise<readonly Counter[]>) => {
    try {
      return await counters();
    } catch (error) {
      const cause = error instanceof OperatorError ? (error.cause ?? error) : error;
      const isRefusal = cause instanceof OperatorError && cause.code === "REFUSED";
      if (operation.signal.aborted || !(isRefusal || isAboutContent(cause))) throw error;
      const why = describeError(error).replace("nothing was changed: ", "");
      doubt(`an earlier state cannot be restored: ${why}`);
      return [];
    } finally {
      for (const each of [later, `${later}.rows`, databasesDirectory(later)])
        await rm(each, { recursive: true, force: true });
    }
  };
  for (const target of history.points)
    found.push(...(await read(() => countersAt({ ...task, target }, later, operation))));
  const inner: Counter[] = [];
  for (const write of history.replays)
    inner.push(...(await read(() => countersDuring(task, write, later, operation))));
  // A stale counter under a name that a table had only during a write would block its repetition.
  const lasting = new Set([...history.counted, ...found.map(([table]) => foldCase(table))]);
  for (const [table, id] of inner)
    for (const name of history.namesOf(table).filter((one) => lasting.has(one)))
      found.unshift([name === foldCase(table) ? table : (history.spellings.get(name) ?? name), id]);
  // SQLite looks a counter up by its exact name, which should be that of the rewound file.
  const known = [...found.map(([table]) => table), ...own];
  const spellings = new Map([...history.spellings, ...known.map(withFolded)]);
  raise(
    path,
    found.flatMap(([table, id]) =>
      // A repeated rename leaves two rows. SQLite uses the first, which must be the older name's.
      history
        .namesOf(table)
        .reverse()
        .map((name): Counter => [spellings.get(name) ?? name, id]),
    ),
  );
}

function withFolded(name: string): [folded: string, name: string] {
  return [foldCase(name), name];
}

function countedTables(path: string): string[] {
  const select = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND sql NOT NULL";
  return withDatabaseFile(path, {}, (file) =>
    file.prepare<[], [string, string]>(select).raw().all(),
  )
    .filter(([, sql]) => tokenize(sql).some((token) => wordOf(sql, token) === "autoincrement"))
    .map(([name]) => name);
}

/** @returns null if the database has been dropped, or is out of service */
async function currentCounters(db: Database, name: string): Promise<Counter[] | null> {
  try {
    // Unlike a read, a transaction waits for one that has already been given its ids.
    return await db
      .database(name)
      .with({ integers: "bigint" })
      .transaction(async (tx) =>
        (await tx.prepare(HAS_COUNTERS).get()) === undefined
          ? []
          : ((await tx.prepare(COUNTERS).raw().all()) as unknown as Counter[]),
      );
  } catch (error) {
    const code = error instanceof BalsaError ? (error.facts["last"] ?? error.code) : "";
    if (/^(NO_SUCH_DATABASE|DATABASE_(BROKEN|REPAIRING)|SQLITE_CORRUPT)/.test(code)) return null;
    throw error;
  }
}

async function countersAt(task: CounterTask, path: string, operation: Operation) {
  await restorePast({ ...task, copyCheck: "checksums" }, path, operation);
  extractDatabase(path, task.database);
  return withDatabaseFile(path, {}, readCounters);
}

/** Replays a write, because no restorable state has the ids that it both hands out and discards. */
async function countersDuring(
  task: CounterTask,
  write: LogIndex,
  path: string,
  operation: Operation,
): Promise<readonly Counter[]> {
  const [{ database: name, extensions }, { signal, onEvent }] = [task, operation];
  const target = { kind: "index", index: write - 1 } as const;
  const restored = await restorePast({ ...task, target, copyCheck: "checksums" }, path, operation);
  const options = { dir: dirname(path), extensions, signal, isScratch: true };
  return withFileWorker(options, async (worker) => {
    const replay = new TrackedReplay(
      { past: task, name, range: { first: write, last: write }, program: "balsa" },
      { path, restored, tables: [], layout: new Map() },
      task,
      { worker, onEvent },
    );
    try {
      await replay.replayMistake();
      if (replay.gap !== null) throw new OperatorError("REFUSED", replay.gap.reason);
      return replay.state.counters;
    } finally {
      replay.close();
    }
  });
}

interface History {
  /** The states after which a counter of the tables may have been lowered. */
  readonly points: RestoreTarget[];
  /** The writes that may have raised a counter before they lowered it. */
  readonly replays: readonly LogIndex[];
  /** Whether the database has later writes, and the last of them has not dropped it. */
  readonly isInUse: boolean;
  /** The tables that have had a counter, in folded case, without the names from later renames. */
  readonly counted: ReadonlySet<string>;
  /** Describes the entries that may hide ids. */
  readonly doubts: readonly string[];
  /** The names that later writes have given to tables, by their folded case. */
  readonly spellings: ReadonlyMap<string, string>;
  /** Returns the names that a table has had, in folded case, beginning with the last. */
  namesOf(table: string): string[];
}

async function readHistory(
  { archive, database }: CounterTask,
  after: LogIndex,
  tables: readonly string[],
): Promise<History> {
  const counted = new Set(tables.map(foldCase));
  const spellings = new Map<string, string>();
  const doubts: string[] = [];
  const mayInsert = new Set<LogIndex>();
  const formerNames = new Map<string, string[]>();
  /** A table of null stands for all of them. */
  const resets: { readonly index: LogIndex; readonly table: string | null }[] = [];
  let [oldest, isInUse]: [LogIndex | null, boolean] = [null, false];
  for await (const event of findWrites(archive, { database, after })) {
    if (event.kind === "gap") {
      doubts.push(`the archive lacks the entries ${event.first} to ${event.last}`);
      [oldest, isInUse] = [event.first, true];
    }
    if (event.kind !== "write") continue;
    const { index } = event.write;
    if (oldest === null) isInUse = event.write.sql !== DROPPED_SQL;
    oldest = index;
    for (const { sql } of event.statements) {
      if (sql === DROPPED_SQL || sql === REPLACED_SQL) resets.push({ index, table: null });
      if (!/drop|rename|sqlite_sequence|autoincrement/i.test(sql)) continue;
      const tokens = tokenize(sql);
      const names = tokens.flatMap((token) => nameAt(sql, token) ?? []);
      const noteName = (before: number) => {
        const token = tokens.slice(0, before).findLast((one) => nameAt(sql, one) !== null);
        const [folded, name] = withFolded(token === undefined ? "" : unquote(sql, token));
        spellings.set(folded, name);
        return folded;
      };
      const [verb, last = ""] = [names.slice(0, 2).join(" "), names.at(-1)];
      if (names.includes("sqlite_sequence") && names[0] !== "select")
        resets.push({ index, table: null });
      else if (verb === "drop table") resets.push({ index, table: last });
      else if (verb === "create table" && names.includes("autoincrement"))
        counted.add(noteName(tokens.findIndex((token) => isOperator(sql, token, "("))));
      else if (verb === "alter table" && names.slice(-3, -1).join(" ") === "rename to") {
        noteName(tokens.length);
        formerNames.set(last, [...(formerNames.get(last) ?? []), names.at(-4) ?? ""]);
      }
    }
    const earlier = resets.at(-1)?.index === index ? event.statements.slice(0, -1) : [];
    if (earlier.some(({ sql }) => mayCountRows(sql))) mayInsert.add(index);
  }
  const namesOf = (table: string) => {
    const names = new Set([foldCase(table)]);
    for (const name of names) for (const former of formerNames.get(name) ?? []) names.add(former);
    return [...names];
  };
  const isCounted = (table: string) => namesOf(table).some((name) => counted.has(name));
  const writes = new Set(
    resets.filter(({ table }) => table === null || isCounted(table)).map(({ index }) => index),
  );
  // The state before the oldest write is the rewound one, and a replay includes the one before it.
  const points = [...writes]
    .filter((index) => index !== oldest && !mayInsert.has(index))
    .map((index) => ({ kind: "index", index: index - 1 }) as const);
  const replays = [...writes].filter((index) => mayInsert.has(index));
  return { points, replays, isInUse, counted, doubts, spellings, namesOf };
}

/** SQLite also uses the counter of a table that is created later, as by a repeated migration. */
function raise(path: string, counters: readonly Counter[]): void {
  if (counters.length === 0) return;
  withDatabaseFile(path, {}, (file) =>
    file.transaction(() => {
      if (file.prepare(HAS_COUNTERS).get() === undefined)
        file.exec(`CREATE TABLE balsa_counted (id INTEGER PRIMARY KEY AUTOINCREMENT);
          DROP TABLE balsa_counted`);
      const update = file.prepare(
        "UPDATE sqlite_sequence SET seq = max(ifnull(CAST(seq AS INTEGER), 0), ?) WHERE name = ?",
      );
      const insert = file.prepare("INSERT INTO sqlite_sequence (seq, name) VALUES (?, ?)");
      for (const [table, id] of counters)
        if (update.run(id, table).changes === 0) insert.run(id, table);
    })(),
  );
}
