/**
 * A database for each customer, in turns with PostgreSQL, which has a schema for each. `--against`
 * adds another build.
 */

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type pg from "pg";
import type { Database, Transaction } from "../../src/client/index.ts";
import { Bed, bedModuleOf, TEXT } from "./bed.ts";
import { closedLoop, type Figure, median, rounded } from "./measure.ts";
import { becomesIdle, describeMachine, scratchDirectory } from "./service/machine.ts";
import { findPostgres, startPostgres } from "./service/postgres.ts";
import { recordTenants } from "./service/recording.ts";
import type { TenantResult } from "./service/report.ts";
import { datasetOfSize } from "./service/workloads.ts";
import type { Settings } from "./settings.ts";

/** Runs a statement with one parameter. Its tables are in the schema `main`. */
type Run = (sql: string, arg: string | number) => Promise<unknown>;

interface System {
  readonly name: string;
  create(tenant: string): Promise<unknown>;
  on(tenant: string): Run;
  transaction(tenant: string, body: (run: Run) => Promise<unknown>): Promise<unknown>;
}

interface Workload {
  readonly metric: string;
  readonly callers?: number;
  measure(system: System, seconds: number): Promise<Figure>;
}

const TENANTS_MAX = 2_000;
const CALLERS = 64;
const FEW_CALLERS = 16;
const INSERT = "INSERT INTO main.event (v) VALUES (?)";
const SELECT = "SELECT * FROM main.account WHERE id = ?";
const SCHEMA = `
  CREATE TABLE main.account (id INTEGER PRIMARY KEY, balance INT NOT NULL);
  CREATE TABLE main.event (id INTEGER PRIMARY KEY, v TEXT);
  INSERT INTO main.account VALUES (1, 1000000), (2, 1000000)`;

function workloadsFor(count: number): Workload[] {
  const [few, all] = [Math.min(100, count), count.toLocaleString("en")];
  const any = (among: number) => `t${Math.floor(Math.random() * among)}`;
  const inserts =
    (among: number, callers = CALLERS): Workload["measure"] =>
    (system, seconds) =>
      closedLoop(callers, seconds, () => system.on(any(among))(INSERT, TEXT));
  const transfer = async (run: Run) => {
    await run(SELECT, 1);
    await run("UPDATE main.account SET balance = balance - 1 WHERE id = ?", 1);
    await run("UPDATE main.account SET balance = balance + 1 WHERE id = ?", 2);
    await run(INSERT, TEXT);
  };
  const pay = (run: Run) => run(INSERT, TEXT).then(() => sleep(200));
  return [
    { metric: `Insert, ${few} active`, measure: inserts(few) },
    {
      metric: "Insert beside another's 200 ms transactions",
      callers: FEW_CALLERS,
      async measure(system, seconds) {
        const slow = closedLoop(1, seconds, () => system.transaction(`t${count - 1}`, pay));
        const figure = await inserts(Math.min(16, count - 1), FEW_CALLERS)(system, seconds);
        return { ...(await slow), ...figure };
      },
    },
    {
      metric: `Interactive transfer, ${few} active`,
      measure: (system, seconds) =>
        closedLoop(CALLERS, seconds, () => system.transaction(any(few), transfer)),
    },
    { metric: `Insert, ${all} active`, measure: inserts(count) },
    {
      metric: `Read, ${all} active`,
      measure: (system, seconds) =>
        closedLoop(CALLERS, seconds, () => system.on(any(count))(SELECT, 1)),
    },
  ];
}

export async function tenants(settings: Settings, print: (figure: object) => void): Promise<void> {
  const count = Math.min(settings.databases, TENANTS_MAX);
  const [scratch, bin] = [scratchDirectory(), findPostgres()];
  const stops = [scratch.remove];
  const systems: System[] = [];
  let version: string | null = null;
  try {
    const builds = new Map([["balsa", Bed]]);
    if (settings.against !== "") builds.set("other", (await bedModuleOf(settings.against)).Bed);
    for (const [name, build] of builds) {
      const { cluster, db } = await build.make(settings, print);
      stops.unshift(() => cluster.stop());
      systems.push(balsa(name, db.with({ deadlineMs: 120_000 })));
    }
    if (bin !== null && settings.service.withPostgres) {
      const driver = await startPostgres(bin, join(scratch.dir, "postgres-1"), datasetOfSize(1));
      const { pool } = driver;
      version = driver.version;
      stops.unshift(() => pool.end());
      systems.push(postgres(pool));
    }
    if (settings.service.record && version === null) throw new Error("--record needs PostgreSQL");
    for (const system of systems) {
      const left = Array.from({ length: count }).keys();
      const creator = async () => {
        for (const at of left) await system.create(`t${at}`);
      };
      await Promise.all(Array.from({ length: 16 }, creator));
    }
    const results: TenantResult[] = [];
    for (const workload of workloadsFor(count)) {
      const { metric, callers = CALLERS } = workload;
      const figure = await compare(workload, systems, settings);
      print(figure);
      const [balsa, postgres] = [Number(figure["balsa"]), Number(figure["postgres"])];
      results.push({ workload: metric, callers, balsa, postgres });
    }
    if (settings.service.record) recordTenants(results, describeMachine(), `${version}`);
  } finally {
    for (const stop of stops) await stop();
  }
}

/**
 * @returns each system's median rate, and the median ratio of Balsa's rate to that of each other
 *   system
 */
async function compare(workload: Workload, systems: readonly System[], settings: Settings) {
  const { metric, measure } = workload;
  const turns = systems.map((system) => ({ system, rates: [] as number[] }));
  for (const system of systems) await measure(system, settings.warmup);
  for (let round = 0; round < settings.windows; round += 1) {
    for (const { system, rates } of round % 2 === 0 ? turns : turns.toReversed()) {
      await becomesIdle(5_000);
      const { perSecond, firstError } = await measure(system, settings.window);
      if (firstError !== undefined) throw new Error(firstError);
      rates.push(perSecond);
    }
  }
  const figure: Record<string, unknown> = { metric };
  for (const { system, rates } of turns) {
    figure[system.name] = median(rates);
    const ratios = rates.map((rate, at) => (turns[0]?.rates[at] ?? 0) / rate);
    if (system !== systems[0]) figure[`balsa/${system.name}`] = rounded(median(ratios));
  }
  return figure;
}

function balsa(name: string, db: Database): System {
  const runOn =
    (on: Database | Transaction): Run =>
    (sql, arg) => {
      const statement = on.prepare(sql.replace("main.", ""));
      return sql === SELECT ? statement.all(arg) : statement.run(arg);
    };
  return {
    name,
    create: (tenant) => db.databases.create(tenant).then(() => db.database(tenant).exec(SCHEMA)),
    on: (tenant) => runOn(db.database(tenant)),
    transaction: (tenant, body) => db.database(tenant).transaction((tx) => body(runOn(tx))),
  };
}

/** The statements are not prepared, because each connection would need them for each schema. */
function postgres(pool: pg.Pool): System {
  const translate = (sql: string, tenant: string) =>
    sql.replaceAll("main.", `${tenant}.`).replaceAll("INTEGER", "serial").replace("?", "$$1");
  const runOn =
    (on: pg.Pool | pg.PoolClient, tenant: string): Run =>
    (sql, arg) =>
      on.query(translate(sql, tenant), [arg]);
  return {
    name: "postgres",
    create: (tenant) => pool.query(`CREATE SCHEMA ${tenant}; ${translate(SCHEMA, tenant)}`),
    on: (tenant) => runOn(pool, tenant),
    async transaction(tenant, body) {
      const client = await pool.connect();
      try {
        await client.query("BEGIN");
        await body(runOn(client, tenant));
        await client.query("COMMIT");
      } finally {
        client.release();
      }
    },
  };
}
