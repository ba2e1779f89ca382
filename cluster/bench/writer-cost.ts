/**
 * The writer's CPU time for bulk writes, relative to plain SQLite: `node --import tsx
 * cluster/bench/writer-cost.ts`.
 */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { StateMachine } from "../../src/engine/writer/state-machine/state-machine.ts";
import { encodeScript } from "../../src/wire/statement-codec.ts";
import { writeSeed } from "../../test/support/runner/random.ts";
import { rounded } from "./measure.ts";

const ROUNDS = 9;
const ROWS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 20000)";
const TEXT = "'word' || (i % 997) || ' and word' || (i % 89)";
const WORKLOADS: { readonly [name: string]: readonly [schema: string, write: string] } = {
  "FTS5: load": [
    "CREATE VIRTUAL TABLE f USING fts5(a)",
    `${ROWS} INSERT INTO f SELECT ${TEXT} FROM n`,
  ],
  "FTS5: rebuild": [
    `CREATE VIRTUAL TABLE f USING fts5(a); ${ROWS} INSERT INTO f SELECT ${TEXT} FROM n`,
    "INSERT INTO f (f) VALUES ('rebuild')",
  ],
  "date functions, also in an index": [
    "CREATE TABLE t (at, week); CREATE INDEX by_day ON t (date(at))",
    `${ROWS} INSERT INTO t SELECT datetime('now', i || ' hours'), strftime('%W', i * 999, 'unixepoch', 'weekday 1') FROM n`,
  ],
};

function cpuMs(run: () => void): number {
  const before = process.cpuUsage();
  run();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1_000;
}

function onSqlite(path: string, schema: string, write: string): number {
  const database = new Database(path);
  database.exec(
    `PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 0; ${schema}`,
  );
  const ms = cpuMs(() => database.exec(write));
  database.close();
  return ms;
}

function onBalsa(path: string, schema: string, write: string): number {
  const core = new StateMachine({ path });
  const execute = (id: number, sql: string) => {
    const numbers = { id, session: 0, sequence: 0, acknowledgedThrough: 0, timeMs: Date.now() };
    const action = { kind: "batch", batch: encodeScript(sql) } as const;
    const outcome = core.execute({ ...numbers, action, user: "", seed: writeSeed(1) });
    if (outcome.kind !== "proposal") throw new Error(JSON.stringify(outcome));
    core.commit({ index: id, term: 1 });
  };
  execute(1, schema);
  const ms = cpuMs(() => execute(2, write));
  core.close();
  return ms;
}

for (const [workload, [schema, write]] of Object.entries(WORKLOADS)) {
  const ratios = Array.from({ length: ROUNDS }, () => {
    const dir = mkdtempSync(join(tmpdir(), "balsa-writer-cost-"));
    const ratio =
      onBalsa(join(dir, "main.db"), schema, write) / onSqlite(join(dir, "plain.db"), schema, write);
    rmSync(dir, { recursive: true });
    return ratio;
  });
  const timesSqlite = rounded(ratios.sort((one, other) => one - other)[ROUNDS >> 1] ?? 0);
  console.log(JSON.stringify({ metric: "writer-cost", workload, timesSqlite }));
}
