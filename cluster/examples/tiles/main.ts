/**
 * Renders an image with four workers while workers and the leader are killed. Its argument is the
 * PNG file to write.
 */

import { fork } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Jobs } from "balsa/jobs";
import { TestCluster } from "balsa/testing";
import { COLUMNS, ROWS, type Tile, toPng } from "./image.ts";

const TILES = COLUMNS * ROWS;
const file = process.argv[2] ?? "build/tiles.png";

// The cluster's exit handler kills the nodes and removes their files.
process.once("SIGINT", () => process.exit(130));
const cluster = await TestCluster.start();
const db = cluster.connect({ deadlineMs: 60_000 });
const jobs = new Jobs<{ tile: Tile }>(db);

// The table has no unique constraint, so nothing but the queue prevents duplicates.
await db.exec("CREATE TABLE tile (x INTEGER, y INTEGER, pixels BLOB)");
await jobs.addMany(
  "tile",
  Array.from({ length: TILES }, (_, at) => {
    return { payload: { x: at % COLUMNS, y: Math.floor(at / COLUMNS) } };
  }),
);

const startWorker = () => fork(join(import.meta.dirname, "worker.ts"), [cluster.url]);
const workers = Array.from({ length: 4 }, startWorker);

function killWorker(): string {
  const victim = workers.shift();
  victim?.kill("SIGKILL");
  workers.push(startWorker());
  return `killed the worker with pid ${victim?.pid}`;
}

async function killLeader(): Promise<string> {
  const leader = await cluster.leader();
  await leader.kill();
  return `killed the leader, node ${leader.id}`;
}

const faults = [killWorker, killLeader, killWorker, killWorker];
const finished = db.prepare<{ count: number }>("SELECT count(finished_at) AS count FROM db_job");
let injected = 0;
for await (const { rows } of finished.watch()) {
  const count = rows[0]?.count ?? 0;
  for (const fault of faults.slice(injected, Math.floor((count / TILES) * (faults.length + 1)))) {
    console.log(`${count} of ${TILES} tiles: ${await fault()}`);
    injected += 1;
  }
  if (count === TILES) break;
}

const tiles = await db.sql<Tile & { pixels: Uint8Array }>`SELECT * FROM tile`.all();
const distinct = new Set(tiles.map(({ x, y }) => `${x},${y}`)).size;
const restarted = await db.sql`SELECT id FROM db_job WHERE losses > 0`.all();
mkdirSync(dirname(file), { recursive: true });
writeFileSync(file, toPng(tiles));
console.log(`${restarted.length} jobs were restarted`);
console.log(`${file}: ${TILES - distinct} tiles missing, ${tiles.length - distinct} stored twice`);
process.exitCode = distinct === TILES && tiles.length === TILES ? 0 : 1;

const exits = workers.map((worker) => once(worker, "exit"));
for (const worker of workers) worker.kill();
await Promise.all(exits);
await cluster.stop();
