/**
 * What a long write in one customer's database costs the other customers, in Balsa and then in
 * PostgreSQL. `--rows` is the size of the table that it changes.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { balsa, type Change, type Defer, postgres, type System } from "./long-writes-systems.ts";
import { rounded } from "./measure.ts";
import { openLoop } from "./open-loop.ts";
import { becomesIdle } from "./service/machine.ts";
import { findPostgres } from "./service/postgres.ts";
import type { Settings } from "./settings.ts";

type Print = (figure: object) => void;

const METRIC = "longWrites";
const CUSTOMERS_MAX = 40;
const BUSY = "busy";
/** The rates of each path. */
const PER_SECOND = 100;
const BUSY_READS_PER_SECOND = 10;
const QUIET_MS = 3_000;

const SCHEMA = [
  "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INT NOT NULL)",
  "CREATE TABLE event (account INT NOT NULL)",
  "INSERT INTO account VALUES (1, 1000000)",
];
const COLUMNS = "id INTEGER PRIMARY KEY, shop INT, email TEXT, total INT";

function fill(rows: number): Change {
  const statements = [
    `CREATE TABLE orders (${COLUMNS})`,
    `WITH RECURSIVE n(i) AS (VALUES (CAST(1 AS BIGINT)) UNION ALL SELECT i + 1 FROM n WHERE i < ${rows})
     INSERT INTO orders SELECT i, i % 3, 'Customer' || (i * 48271 % 99999989) || '@example.com', 0 FROM n`,
  ];
  return { statements, isDeclared: true };
}

/** The index comes last, so that the others need not maintain it. */
function changesOf(rows: number): { readonly [name: string]: Change } {
  const rebuild = [
    `CREATE TABLE new_orders (${COLUMNS} NOT NULL)`,
    "INSERT INTO new_orders SELECT id, shop, email, total FROM orders",
    "DROP TABLE orders",
    "ALTER TABLE new_orders RENAME TO orders",
  ];
  const update = `UPDATE orders SET total = total + id % 1000 WHERE id <= ${Math.ceil(rows / 3)}`;
  const index = "CREATE INDEX by_email ON orders (shop, lower(email), total)";
  return {
    rebuild: { statements: rebuild, isDeclared: true },
    update: { statements: [update], isDeclared: false },
    index: { statements: [index], isDeclared: true },
  };
}

export async function longWrites(settings: Settings, print: Print): Promise<void> {
  await measure("balsa", balsa, settings, print);
  if (!settings.service.withPostgres) return;
  const bin = findPostgres();
  if (bin === null) console.error("PostgreSQL is not installed, so only Balsa was measured");
  else await measure("postgres", (defer) => postgres(bin, defer), settings, print);
}

async function measure(
  name: string,
  start: (defer: Defer) => Promise<System>,
  { rows, databases }: Settings,
  print: Print,
): Promise<void> {
  const stops: (() => Promise<unknown>)[] = [];
  try {
    const system = await start((stop) => stops.unshift(stop));
    const customers = Math.min(databases, CUSTOMERS_MAX);
    for (let at = 0; at < customers; at += 1) {
      await system.create(`c${at}`);
      await system.change(`c${at}`, { statements: SCHEMA, isDeclared: false });
    }
    await system.create(BUSY);
    await system.change(BUSY, fill(rows));
    await system.caughtUp();
    const during = async (operation: string, run: () => Promise<unknown>) => {
      await becomesIdle(5_000);
      for (const figure of await underLoad(system, customers, rows, run))
        print({ metric: `${METRIC} ${operation}`, system: name, ...figure });
    };
    // The first turn opens the connections, and warms up the JIT.
    await underLoad(system, customers, rows, () => sleep(QUIET_MS));
    await during("none", () => sleep(QUIET_MS));
    for (const [operation, change] of Object.entries(changesOf(rows)))
      await during(operation, () => system.change(BUSY, change));
  } finally {
    for (const stop of stops) await stop();
  }
}

/** Loads every path until all nodes have finished the operation. Returns the figures to print. */
async function underLoad(
  system: System,
  customers: number,
  rows: number,
  run: () => Promise<unknown>,
): Promise<object[]> {
  const any = (count: number) => Math.floor(Math.random() * count);
  const end = new AbortController();
  const loops = Object.entries(system.paths).flatMap(([path, { write, read }]) => {
    const loop = async (load: string, perSecond: number, call: () => Promise<unknown>) => {
      return { path, load, ...(await openLoop(perSecond, end.signal, call)) };
    };
    return [
      loop("other writes", PER_SECOND, () =>
        write(`c${any(customers)}`, "INSERT INTO event VALUES (?)", 1),
      ),
      loop("other reads", PER_SECOND, () =>
        read(`c${any(customers)}`, "SELECT balance FROM account WHERE id = ?", 1),
      ),
      loop("busy reads", BUSY_READS_PER_SECOND, () =>
        read(BUSY, "SELECT total FROM orders WHERE id = ?", 1 + any(rows)),
      ),
    ];
  });
  const startedAt = performance.now();
  const elapsed = () => rounded((performance.now() - startedAt) / 1_000);
  const durations = { seconds: 0, secondsOnAllNodes: 0 };
  try {
    await run();
    durations.seconds = elapsed();
    await system.caughtUp();
    durations.secondsOnAllNodes = elapsed();
  } finally {
    end.abort();
    await Promise.all(loops);
  }
  return [durations, ...(await Promise.all(loops))];
}
