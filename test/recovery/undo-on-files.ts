/** Runs the steps of an undo on plain SQLite files, with a list of statements as the log. */

import { copyFileSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { RowLog } from "../../src/engine/shared/history/row-log.ts";
import { WriteTracker } from "../../src/engine/shared/history/write-tracker.ts";
import { shapeOf } from "../../src/engine/shared/statement/statement-shape.ts";
import { foldCase, splitStatements } from "../../src/model/tokenizer.ts";
import { type HistoryGap, WriteHistory } from "../../src/recovery/undo/history.ts";
import { Mistake, readTables } from "../../src/recovery/undo/mistake.ts";
import { previewUndo, type UndoChoices } from "../../src/recovery/undo/preview.ts";
import { type RepairOptions, repair, stateIn } from "../../src/recovery/undo/repair.ts";
import { asDatabase, type LoggedStatement, writeFile } from "./plain-files.ts";

/** The index of the mistake. Each later write has the next one. */
const MISTAKE = 2;

function open(path: string): Sqlite.Database {
  return new Sqlite(path).exec("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY");
}

/** Creates a database in an empty directory, and runs a mistake in it. */
export async function mistakeOnFiles(dir: string, schema: string, wrong: string) {
  const before = writeFile(join(dir, "before.db"), `PRAGMA synchronous = OFF; ${schema}`);
  const copy = (from: string, name: string) => {
    copyFileSync(from, join(dir, name));
    return join(dir, name);
  };
  const [now, replica] = [open(copy(before, "now.db")), open(copy(before, "replica.db"))];
  const { tables, layout } = await readTables(before, []);
  const tracker = new WriteTracker(join(dir, "rows"), tables, layout);
  tracker.attach(replica);
  const pending: LoggedStatement[][] = [];
  let index = MISTAKE;
  const source = {
    log: new RowLog(join(dir, "rows")),
    state: tracker.flush(),
    gap: null as HistoryGap | null,
    isReplaying: false,
    async catchUp() {
      for (const statements of pending.splice(0)) {
        tracker.applying(index++);
        replica.exec("BEGIN");
        for (const { sql, args } of statements)
          for (const one of splitStatements(sql))
            tracker.run(
              {
                classified: { shape: shapeOf(one) },
                args: { kind: "positional", values: args as never[] },
              },
              () => replica.prepare(one.text).run(args),
              () => () => {},
            );
        replica.exec("COMMIT");
      }
      source.state = tracker.flush();
      const { doubt: reason } = source.state;
      if (reason !== null) source.gap = { reason, isReplaced: false };
      return 0;
    },
  };
  const write = (sql: string, ...args: unknown[]) => {
    if (args.length === 0) now.exec(sql);
    else now.prepare(sql).run(args);
    pending.push([{ sql, args }]);
  };
  write(wrong);
  await source.catchUp();
  const history = new WriteHistory(source, { first: MISTAKE, last: MISTAKE });
  const mistake = new Mistake({ before, after: copy(now.name, "after.db") }, history.lineage, []);
  const changes = await mistake.changes(async () => {});
  tracker.endMistake(
    new Map(changes.map((one) => [foldCase(one.before.name), one.columns])),
    mistake.saveLost(changes, join(dir, "lost.db")),
  );
  const db = asDatabase(now, (statements) => pending.push(statements));
  const preview = async (named: string[], choices: Partial<UndoChoices> = {}) => {
    await source.catchUp();
    const all = {
      tables: named,
      trustsIds: false,
      withoutTriggers: [],
      ignoredIndexes: [],
      ...choices,
    };
    return previewUndo({ mistake, changes, history }, all, stateIn(db, history));
  };
  return {
    db,
    source,
    changes,
    preview,
    /** Runs a later write. */
    write,
    undo: async (named: string[], options: RepairOptions & Partial<UndoChoices> = {}) =>
      repair(db, (await preview(named, options)).planner, options),
    values: (sql: string) => now.prepare(sql).pluck().all(),
    rows: (sql: string) => now.prepare<[], unknown[]>(sql).raw().all(),
    close() {
      for (const one of [mistake, tracker, source.log, now, replica]) one.close();
    },
  };
}
