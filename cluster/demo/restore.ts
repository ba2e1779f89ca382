/**
 * In `make demo-restore`, a mistaken statement deletes all data, and then all three machines are
 * lost. A new cluster is restored to one second before the mistake. The last line of output is the
 * result as JSON.
 */

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Database } from "balsa";
import { TestCluster } from "balsa/testing";
import { grouped, say, seconds, step } from "./show.ts";

const BALSA = fileURLToPath(new URL("../../dist/cli/main.js", import.meta.url));
const ORDERS = 20_000;
const BATCH = 500;
const ARCHIVED_MS_MAX = 60_000;

interface Totals {
  readonly orders: number;
  readonly cents: number;
}

/** Runs a command and prints it along with its output. */
function balsa(...argv: readonly string[]): string {
  say(`$ balsa ${argv.join(" ")}`);
  const out = execFileSync(process.execPath, [BALSA, ...argv], { encoding: "utf8", stdio: "pipe" });
  for (const line of out.trimEnd().split("\n")) say(`  ${line}`);
  return out;
}

async function totalsOf(db: Database): Promise<Totals> {
  const sums = "SELECT count(*) AS orders, coalesce(sum(cents), 0) AS cents FROM orders";
  return (await db.prepare(sums).get()) as unknown as Totals;
}

async function writeOrders(db: Database): Promise<void> {
  await db.exec("CREATE TABLE orders (id INTEGER PRIMARY KEY, cents INTEGER, at TEXT)");
  const insert = db.prepare(
    "INSERT INTO orders (cents, at) VALUES (abs(random() % 10000), CURRENT_TIMESTAMP)",
  );
  for (let count = 0; count < ORDERS; count += BATCH) {
    await Promise.all(Array.from({ length: BATCH }, () => insert.run()));
  }
}

async function demo(home: string): Promise<boolean> {
  const url = `file://${home}/backup`;
  for (const name of ["backup", "old"]) mkdirSync(join(home, name));
  const args = ["--archive", url, "--archive-interval-ms", "1000"];

  step(1, `Three nodes that archive into ${url}`);
  const old = await TestCluster.start({ dir: join(home, "old"), args });
  let before: Totals;
  let moment: string;
  try {
    await old.ready();
    const db = old.connect({ deadlineMs: 30_000 });
    await writeOrders(db);
    // The archive cannot restore any point in time before its first copy of the database.
    await db.archived(db.seenIndex, { deadlineMs: ARCHIVED_MS_MAX });
    before = await totalsOf(db);
    say(`${grouped(before.orders)} orders, ${grouped(before.cents / 100)} euros`);

    step(2, "A wrong statement");
    moment = new Date().toISOString();
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    say("DELETE FROM orders -- WHERE id = 1");
    const { index } = await db.prepare("DELETE FROM orders").run();
    say(`${(await totalsOf(db)).orders} orders are left, on every node`);
    await db.archived(index, { deadlineMs: ARCHIVED_MS_MAX });
  } finally {
    await old.stop();
  }

  step(3, "All three machines are lost");
  rmSync(join(home, "old"), { recursive: true, force: true });
  say("their processes are killed, and their data directories are deleted");

  step(4, "A new cluster starts with the second before the mistake");
  const places = [1, 2, 3].flatMap((id) => ["--node", `${id}=${home}/new/node${id}`]);
  const began = performance.now();
  const report = balsa("restore", url, "--at", moment, ...places);
  const restoreMs = Math.round(performance.now() - began);
  const entry = Number(/database as of entry (\d+)/.exec(report)?.[1]);
  const cluster = await TestCluster.start({ dir: join(home, "new") });
  try {
    await cluster.ready();
    const after = await totalsOf(cluster.connect());
    say(`${grouped(after.orders)} orders, ${grouped(after.cents / 100)} euros`);
    balsa("verify", "--endpoints", cluster.endpoints.join(","));

    step(5, "Report");
    const identical = after.orders === before.orders && after.cents === before.cents;
    say(`restored in ${seconds(restoreMs)}, ${identical ? "complete" : "INCOMPLETE"}`);
    const result = {
      written: before.orders,
      restored: after.orders,
      identical,
      entry,
      restoreMs,
    };
    process.stdout.write(`\n${JSON.stringify(result)}\n`);
    return identical && before.orders === ORDERS;
  } finally {
    await cluster.stop();
  }
}

const home = mkdtempSync(join(tmpdir(), "balsa-restore-"));
process.once("exit", () => rmSync(home, { recursive: true, force: true }));
// The clusters' exit handlers kill the nodes.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  process.once(signal, () => process.exit(130));
}

try {
  process.exitCode = (await demo(home)) ? 0 : 1;
} catch (error) {
  process.stderr.write(`demo failed: ${error instanceof Error ? error.message : String(error)}\n`);
  process.exitCode = 1;
}
process.exit();
