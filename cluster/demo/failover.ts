/**
 * `make demo` loads 135,233 cities into three nodes and kills the leader under load. It then checks
 * that every node's file contains every acknowledged row. The report includes the result as one
 * line of JSON.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Database } from "balsa";
import { leaderOf, TestCluster } from "balsa/testing";
import { allCities, loadCities } from "./cities.ts";
import { checkFiles, type FileCheck } from "./file-check.ts";
import { LEDGER, Writers } from "./ledger.ts";
import { runQueries } from "./queries.ts";
import { grouped, say, seconds, showProgress, step } from "./show.ts";

/** An argument such as `PT,ES` selects countries. */
const COUNTRIES = process.argv[2]?.split(",");
const CITIES = allCities().filter(({ country }) => COUNTRIES?.includes(country) ?? true);
/** Lisbon's id in the data set. */
const LISBON = 2_267_057;
const WRITERS = 32;
const BEFORE_KILL_MS = 3_000;
const AFTER_KILL_MS = 5_000;
const CATCH_UP_MS_MAX = 60_000;

interface Outcome {
  readonly loaded: number;
  readonly writers: Writers;
  readonly outageMs: number;
  readonly check: FileCheck;
}

async function demo(): Promise<Outcome> {
  step(1, "Three nodes on 127.0.0.1");
  const cluster = await TestCluster.start({
    args: ["--log-format", "text"],
    directConnections: true,
  });
  const db = cluster.connect({ deadlineMs: 30_000 });
  try {
    const leader = await cluster.ready();
    for (const { id, endpoint, pid } of cluster.nodes) {
      say(`node ${id}  ${endpoint}  pid ${pid}  ${id === leader.id ? "leads" : "follows"}`);
    }

    step(2, `${grouped(CITIES.length)} cities with a full-text and a spatial index`);
    const loaded = await loadCities(db, CITIES);
    // Session reads by other clients must see at least the log index of this write.
    const { index } = await db.prepare("UPDATE city SET name = name WHERE id = ?").run(LISBON);
    await cluster.caughtUp(CATCH_UP_MS_MAX);

    step(3, "Queries on every node, with every consistency");
    await runQueries(cluster, index);

    step(4, `${WRITERS} writers, and the leader is killed`);
    const { writers, outageMs } = await killTheLeader(cluster, db);

    step(5, "Check of the files of the three nodes");
    await cluster.caughtUp(CATCH_UP_MS_MAX);
    await cluster.stopNodes();
    const check = checkFiles(cluster, writers);
    for (const { id, rows, digest } of check.nodes) {
      say(`node ${id}  ${grouped(rows)} rows in the ledger, digest of everything ${digest}`);
    }
    return { loaded, writers, outageMs, check };
  } catch (error) {
    process.stderr.write(`${cluster.logTail()}\n`);
    throw error;
  } finally {
    await cluster.stop();
  }
}

async function killTheLeader(
  cluster: TestCluster,
  db: Database,
): Promise<{ readonly writers: Writers; readonly outageMs: number }> {
  await db.exec(LEDGER);
  const node = await cluster.leader();
  const writers = new Writers(db, WRITERS);
  writers.start();
  await watchWriters(writers, BEFORE_KILL_MS);
  writers.resetGap();
  say(`kill -9 ${node.pid}: node ${node.id}, the leader`);
  node.signal("SIGKILL");
  await watchWriters(writers, AFTER_KILL_MS);
  await writers.stop();
  const outageMs = Math.round(writers.gapMs);
  const now = leaderOf(await db.status());
  say(
    `node ${now?.id} is the leader of term ${now?.term}; longest time without a write: ${outageMs} ms`,
  );
  const restarted = performance.now();
  await node.kill();
  node.start();
  await cluster.caughtUp(CATCH_UP_MS_MAX);
  say(`node ${node.id} started again and caught up in ${seconds(performance.now() - restarted)}`);
  return { writers, outageMs };
}

function watchWriters(writers: Writers, ms: number): Promise<void> {
  const start = performance.now();
  return showProgress(sleep(ms), {
    unit: "rows acknowledged",
    count: () => writers.count,
    fraction: () => (performance.now() - start) / ms,
  });
}

function report({ loaded, writers, outageMs, check }: Outcome): boolean {
  const { lost, duplicated, unknownApplied, invented, identical } = check;
  const unknown = writers.unknown.reduce((sum, { size }) => sum + size, 0);
  step(6, "Report");
  say(`cities loaded                ${grouped(loaded)}`);
  say(`rows acknowledged            ${grouped(writers.count)}`);
  say(`  lost                       ${lost}`);
  say(`  written twice              ${duplicated}`);
  say(`writes with unknown outcome  ${unknown}, of which ${unknownApplied} took effect`);
  say(`writes that failed           ${writers.refused}`);
  say(`rows that must not exist     ${invented}`);
  say(`time without writes          ${outageMs} ms after the leader was killed`);
  say(`content of the three nodes   ${identical ? "identical" : "DIFFERENT"}`);
  const acknowledged = writers.count;
  const result = { loaded, acknowledged, lost, duplicated, outageMs, identical };
  process.stdout.write(`\n${JSON.stringify(result)}\n`);
  return lost === 0 && duplicated === 0 && invented === 0 && identical && loaded === CITIES.length;
}

// The cluster's exit handler kills the nodes and removes their files.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  process.once(signal, () => process.exit(130));
}

try {
  process.exitCode = report(await demo()) ? 0 : 1;
  process.stdout.write(
    "\nTo kill a leader yourself, run `make cluster` and open the console address it prints.\n",
  );
} catch (error) {
  process.stderr.write(`demo failed: ${error instanceof Error ? error.message : String(error)}\n`);
  process.exitCode = 1;
}
process.exit();
