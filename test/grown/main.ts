/**
 * `make grown`: operates a large database under load, and prints what each step costs. It fails if
 * a step fails or a result is wrong, but only marks the figures that miss their targets.
 */

import { mkdirSync, mkdtempSync, rmSync, statfsSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { connect, type Database } from "../../src/client/index.ts";
import { removeDirectory } from "../../src/std/files.ts";
import { freePorts } from "../../src/testing/free-ports.ts";
import { Load, loadOther, OTHER, queryOf } from "./load.ts";
import { changePlain, type PlainTime, Shop } from "./shop.ts";
import { Site } from "./site.ts";
import { requireData, type Scene, STEPS, type Step } from "./steps.ts";

/** Three nodes with a fork and a snapshot each, the archive, and the files of a restore. */
const DISK_FACTOR = 16;
/** It is the same for every size, because a node's memory must not grow with its databases. */
const MEMORY_BYTES_MAX = 1e9;
const SAMPLE_MS = 1_000;
const COLUMNS = [
  "step",
  "took",
  "read wait",
  "write wait",
  "failed",
  "other wait",
  "other fail",
  "memory",
  "disk",
  "SQLite",
];

const print = (line: string) => process.stdout.write(`${line}\n`);
const seconds = (ms: number) => `${(ms / 1000).toFixed(2)} s`;
const megabytes = (bytes: number) => `${Math.round(bytes / 1e6)} MB`;
const marked = (text: string, isMissed: boolean) => (isMissed ? `! ${text}` : text);
const row = ([name = "", ...cells]: string[]) =>
  print(name.padEnd(8) + cells.map((cell) => cell.padStart(12)).join(""));

function readOptions() {
  const options = { size: { type: "string", default: "3GB" }, only: { type: "string" } } as const;
  const { size, only } = parseArgs({ options }).values;
  const [, number, unit] = /^([\d.]+) ?([MG])B?$/i.exec(size) ?? [];
  const bytes = Number(number) * (unit?.toUpperCase() === "G" ? 1e9 : 1e6);
  if (!(bytes >= 1e6)) throw new Error(`SIZE is a size such as 300MB or 3GB, not "${size}"`);
  const names = only?.split(",") ?? Object.keys(STEPS);
  if (names.some((name) => !(name in STEPS)))
    throw new Error(`ONLY is a list of these steps: ${Object.keys(STEPS)}`);
  if (names.includes("restore")) names.push("archive");
  const { bavail, bsize } = statfsSync(tmpdir());
  if (bavail * bsize < DISK_FACTOR * bytes) {
    const space = `${megabytes(DISK_FACTOR * bytes)}, but has ${megabytes(bavail * bsize)}`;
    throw new Error(`${tmpdir()} needs ${space}: choose a smaller SIZE, or another TMPDIR`);
  }
  return { bytes, steps: Object.entries(STEPS).filter(([name]) => names.includes(name)) };
}

/** Seeds the nodes, and times the schema changes on the seed while the machine is idle. */
async function prepare(site: Site, shop: Shop, steps: readonly Step[]) {
  const seed = site.path("seed.db");
  shop.build(seed);
  print(`built ${20 * shop.customers} rows in ${megabytes(statSync(seed).size)}`);
  const nodes = site.members.flatMap((id) => ["--node", `${id}=${site.path(`node${id}`)}`]);
  await site.balsa("import", seed, ...nodes);
  const plain = new Map(steps.map((step) => [step, step.change && changePlain(seed, step.change)]));
  rmSync(seed);
  return plain;
}

/** Runs a step until the cluster has recovered from it, and returns the cells of its row. */
async function measure(scene: Scene, step: Step, plain: PlainTime | undefined): Promise<string[]> {
  const { site, load, otherLoad } = scene;
  const samples = [site.usage()];
  const sampling = setInterval(() => samples.push(site.usage()), SAMPLE_MS).unref();
  const startMs = performance.now();
  await step.run(scene);
  await site.healthy();
  const endMs = performance.now();
  await site.until("the load is served", () =>
    [load, otherLoad].every((each) => each.isServedSince(endMs)),
  );
  clearInterval(sampling);
  samples.push(site.usage());
  const { readMs, writeMs, failures } = load.takeFigures();
  const other = otherLoad.takeFigures();
  const otherMs = Math.max(other.readMs, other.writeMs);
  const codes = new Set([...failures, ...other.failures.map((code) => `${code} (${OTHER})`)]);
  const peak = (of: "memoryBytes" | "diskBytes") => Math.max(...samples.map((one) => one[of]));
  const { waitMsMax = Number.POSITIVE_INFINITY, otherWaitMsMax = waitMsMax } = step;
  const writeMsMax = plain ? 1.5 * plain.changeMs + plain.checkMs + 1_000 : waitMsMax;
  return [
    seconds(endMs - startMs),
    marked(seconds(readMs), readMs > waitMsMax),
    marked(seconds(writeMs), writeMs > writeMsMax),
    marked(`${failures.length}`, failures.length > 0 && step.waitMsMax !== undefined),
    marked(seconds(otherMs), otherMs > otherWaitMsMax),
    marked(`${other.failures.length}`, other.failures.length > 0),
    marked(megabytes(peak("memoryBytes")), peak("memoryBytes") > MEMORY_BYTES_MAX),
    megabytes(peak("diskBytes")),
    ...(plain ? [seconds(plain.changeMs), seconds(writeMsMax)] : ["", ""]),
    codes.size > 0 ? `  ${[...codes].join(", ")}` : "",
  ];
}

async function operate(site: Site, shop: Shop, steps: [string, Step][]): Promise<void> {
  const plain = await prepare(
    site,
    shop,
    steps.map(([, step]) => step),
  );
  for (const id of site.members) site.start(id);
  await site.healthy();
  await using db = connect({ endpoints: site.endpoints });
  await using client = connect({ endpoints: site.endpoints });
  await using otherClient = connect({ endpoints: site.endpoints });
  const otherLoad = await loadOther(otherClient, () => site.healthy());
  const scene = { site, shop, db, load: new Load(client, shop), otherLoad };
  try {
    row([...COLUMNS, "target"]);
    for (const [name, step] of steps) row([name, ...(await measure(scene, step, plain.get(step)))]);
  } finally {
    await Promise.all([scene.load.stop(), otherLoad.stop()]);
  }
  await site.healthy();
  for (const address of site.endpoints) {
    await using node = connect({ endpoints: [address], discover: false, consistency: "stale" });
    await site.until("the node is current", async () => {
      const indexOf = async (on: Database) => (await on.prepare("SELECT 1").query()).index;
      const isCurrent = (await indexOf(node)) >= client.seenIndex;
      return isCurrent && (await indexOf(node.database(OTHER))) >= otherClient.seenIndex;
    });
    await requireData(scene, queryOf(node));
    await otherLoad.requireWrites(queryOf(node.database(OTHER)));
  }
  const writes = scene.load.acknowledged.length + otherLoad.acknowledged.length;
  print(`all nodes have all ${writes} acknowledged writes`);
  print("memory and disk are those of the fullest node; ! marks a missed target (test/README.md)");
}

// The nodes and commands must have their default settings, and must not find a real archive.
for (const name of Object.keys(process.env))
  if (name.startsWith("BALSA_")) delete process.env[name];
const { bytes, steps } = readOptions();
const dir = mkdtempSync(join(tmpdir(), "balsa-grown-"));
mkdirSync(join(dir, "archive"));
const args = steps[0]?.[0] === "archive" ? ["--archive", `file://${dir}/archive`] : [];
const site = new Site({ dir, port: await freePorts(4), args, limitMs: 90_000 + bytes / 1_000 });
process.once("SIGINT", () => process.exit(130));
process.once("exit", () => {
  for (const node of site.nodes.values()) node.signal("SIGKILL");
  removeDirectory(dir);
});
try {
  await operate(site, new Shop(bytes), steps);
} catch (error) {
  for (const node of site.nodes.values()) print(`--- node ${node.id}\n${node.logTail(15)}`);
  throw error;
} finally {
  await site.close();
}
