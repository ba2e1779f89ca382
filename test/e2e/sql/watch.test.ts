/** Live queries on real nodes: their results, how they end, and their convergence under faults. */

import { isDeepStrictEqual } from "node:util";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { type Database, SqlError, type Statement, subscribe } from "../../../src/client/index.ts";
import { RunningCommand } from "../../cli/command.ts";
import { FaultCluster } from "../../support/clusters/cluster.ts";
import { RandomSchema } from "../../support/data/random-schema.ts";
import { type FaultName, Nemesis } from "../../support/faults/nemesis.ts";
import { isSoak, seed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";

/**
 * Shorter than the interval at which a watch reruns its query anyway, which would hide a missed
 * change.
 */
const CONVERGE_MS = 20_000;

let cluster: FaultCluster;
let db: Database;

beforeAll(async () => {
  cluster = await FaultCluster.start();
  db = cluster.connect({ deadlineMs: 60_000 });
});
afterAll(() => cluster.stop());

/** Creates a table and returns a query for its values. */
async function tableNamed(name: string): Promise<Statement> {
  await db.exec(`CREATE TABLE ${name} (v)`);
  return db.prepare(`SELECT v FROM ${name} ORDER BY v`);
}

describe("a watch", () => {
  test("yields each distinct result, and only the latest one to a slow consumer", async () => {
    await tableNamed("numbers");
    const watch = db.sql`SELECT v FROM numbers WHERE v > ${0} ORDER BY v`.raw().watch();
    expect((await watch.next()).value).toMatchObject({ columns: ["v"], rows: [] });
    const next = watch.next();
    await db.exec("INSERT INTO numbers VALUES (0)");
    const { index } = await db.exec("INSERT INTO numbers VALUES (1)");
    const { value } = await next;
    expect(value.rows).toEqual([[1]]);
    expect(value.index).toBeGreaterThanOrEqual(index);
    for (const v of [2, 3]) await db.sql`INSERT INTO numbers VALUES (${v})`;
    expect((await watch.next()).value.rows).toEqual([[1], [2], [3]]);
    await watch.return?.();
  });

  test("does not rerun its query after writes to another table", async () => {
    const query = await tableNamed("quiet");
    await tableNamed("busy");
    let runs = 0;
    const unsubscribe = subscribe("balsa:call:start", ({ sql }) => {
      if (sql === query.source) runs += 1;
    });
    const watch = query.watch();
    await watch.next();
    const next = watch.next();
    const rerunsDuringWrites = async () => {
      const before = runs;
      for (let v = 0; v < 20; v++) {
        await db.sql`INSERT INTO busy VALUES (${v})`;
        await db.sql`SELECT count(*) FROM busy`;
      }
      return runs - before;
    };
    // False alarms are allowed, for example until the writer starts reporting tables.
    await expect.poll(rerunsDuringWrites, { timeout: CONVERGE_MS }).toBe(0);
    await db.exec("INSERT INTO quiet VALUES (1)");
    await next;
    unsubscribe();
    await watch.return?.();
    expect(runs).toBeGreaterThan(1);
  });

  test("ends with the query's error when its table is dropped", async () => {
    const watch = (await tableNamed("dropped")).watch();
    await watch.next();
    await db.exec("DROP TABLE dropped");
    await expect(watch.next()).rejects.toThrow(/no such table: dropped/);
    expect((await watch.next()).done).toBe(true);
  });

  test("ends while it is waiting, on return(), on close() and with an error on abort", async () => {
    const { source } = await tableNamed("idle");
    const own = cluster.connect();
    const abort = new AbortController();
    const query = own.prepare(source);
    const watches = [query.watch(), query.with({ signal: abort.signal }).watch(), query.watch()];
    for (const watch of watches) await watch.next();
    const [returned, aborted, closed] = watches.map((watch) => watch.next());
    await watches[0]?.return?.();
    expect((await returned)?.done).toBe(true);
    abort.abort();
    await expect(aborted).rejects.toMatchObject({ code: "CANCELLED" });
    await own.close({ deadlineMs: 600_000 });
    expect((await closed)?.done).toBe(true);
    await expect(query.watch().next()).rejects.toMatchObject({ code: "CLOSED" });
  });

  test("is printed by balsa sql --watch, one line of JSON for each result", async () => {
    const { source } = await tableNamed("printed");
    const endpoints = cluster.clients.endpoints().join();
    const command = new RunningCommand([
      "sql",
      "--endpoints",
      endpoints,
      "--watch",
      "--json",
      source,
    ]);
    try {
      await command.prints(/^{"index":\d+,"rows":\[\]}$/m);
      await db.exec("INSERT INTO printed VALUES (1), (2)");
      await command.prints(/^{"index":\d+,"rows":\[{"v":1},{"v":2}\]}$/m);
    } finally {
      command.child.kill("SIGINT");
      await command.ended;
    }
  });

  test("is refused for a write and in a transaction", async () => {
    expect(() => db.prepare("DELETE FROM t RETURNING *").watch()).toThrow(/only a query/);
    const inside = db.transaction(async (tx) => void tx.sql`SELECT 1`.watch());
    await expect(inside).rejects.toMatchObject({ code: "REFUSED" });
  });
});

/** Consumes a watch in the background, and records its latest rows and any violation. */
function follow(statement: Statement, problems: unknown[]) {
  const watch = statement.watch();
  const state = { sql: statement.source, rows: null as unknown, index: 0, watch };
  const consume = async () => {
    for await (const { rows, index } of watch) {
      if (index < state.index) problems.push(`${state.sql}: index ${index} after ${state.index}`);
      Object.assign(state, { rows, index });
    }
  };
  consume().catch((error) => problems.push(error));
  return state;
}

async function writeRandomly(schema: RandomSchema, count: number): Promise<void> {
  const { sql, args } = schema.write();
  try {
    if (count % 25 === 0) await db.exec(schema.change());
    else if (count % 4 > 0) await db.prepare(sql).run(args);
    else await db.transaction((tx) => tx.prepare(sql).run(args));
  } catch (error) {
    const isAborted = (error as { code?: string }).code?.startsWith("TRANSACTION_") === true;
    if (!(error instanceof SqlError || isAborted)) throw error;
  }
}

const FAULTS: readonly FaultName[] = ["kill the leader", "pause a follower", "isolate the leader"];

test("under faults and a random schema, every watch converges to the result of a fresh query", async () => {
  const schema = new RandomSchema(randomOf(seed));
  await db.exec(schema.create());
  const problems: unknown[] = [];
  const clients = [
    db,
    cluster.connect({ consistency: "session", deadlineMs: 60_000 }),
    ...cluster.ids.map((only) =>
      cluster.connect({ only, consistency: "stale", deadlineMs: 60_000 }),
    ),
  ];
  await cluster.caughtUp();
  const watches = clients.flatMap((client) =>
    schema.queries.map((sql) => follow(client.prepare(sql), problems)),
  );
  const converge = async () => {
    const fresh = new Map<string, unknown>();
    for (const sql of schema.queries) fresh.set(sql, await db.prepare(sql).all());
    const behind = () =>
      watches.filter(({ sql, rows }) => !isDeepStrictEqual(rows, fresh.get(sql)));
    const found = () => ({ problems, behind: behind().map(({ sql }) => sql) });
    await expect.poll(found, { timeout: CONVERGE_MS }).toEqual({ problems: [], behind: [] });
  };
  const nemesis = new Nemesis(cluster, { seed });
  let count = 0;
  for (const fault of isSoak ? nemesis.draw(20) : FAULTS) {
    let isOver = false;
    const write = async () => {
      while (!isOver) await writeRandomly(schema, ++count);
    };
    const strike = nemesis.strike(fault).finally(() => {
      isOver = true;
    });
    await Promise.all([strike, write()]);
    await converge();
    // A fault makes every query run again, so only these writes depend on a precise notification.
    for (let step = 0; step < 5; step++) {
      await writeRandomly(schema, ++count);
      await converge();
    }
  }
  for (const { watch } of watches) await watch.return?.();
}, 600_000);
