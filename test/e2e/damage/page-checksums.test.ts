/** Tests which files have page checksums, and what each kind of reader gets from a damaged page. */

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  realpathSync,
  rmSync,
  utimesSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { removeChecksums } from "../../../src/engine/shared/copies/checksum-files.ts";
import { FileSeal } from "../../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import { isMarked } from "../../../src/engine/shared/sqlite/page-checksums.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import type { TestClusterOptions } from "../../../src/testing/index.ts";
import { balsa } from "../../cli/in-process.ts";
import { untilDropped } from "../../support/clusters/log-compaction.ts";
import { checksumsIn, flipByte, rotText } from "../../support/faults/damage.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
const { openNode } = (await import(BUILT.href)) as typeof import("../../../src/embedded/index.ts");

const NOTE = "pay 1000 EUR";
const PAYMENT = `CREATE TABLE payment (note TEXT); INSERT INTO payment VALUES ('${NOTE}')`;
const SELECT = "SELECT note FROM payment";
const WAIT = { timeout: 60_000 };

function scratch(): string {
  const dir = mkdtempSync(join(tmpdir(), "balsa-checksums-"));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

async function start(options: TestClusterOptions = {}) {
  const cluster = await TestCluster.start({ directConnections: true, ...options });
  onTestFinished(() => cluster.stop());
  const db = cluster.connect({ deadlineMs: WAIT.timeout });
  await db.exec(PAYMENT);
  await cluster.caughtUp();
  return { cluster, db, at: ["--endpoints", cluster.endpoints.join()] };
}

/** The first entries are no longer in the log, so a new node must copy all files. */
async function startCompacted() {
  const logging = ["--log-level", "debug", "--log-format", "json"];
  const started = await start({ args: ["--log-tail-entries", "1", ...logging] });
  const { cluster, db } = started;
  for (let version = 1; version <= 20; version += 1)
    await db.exec(`PRAGMA user_version = ${version}`);
  for (const node of cluster.nodes) await untilDropped(10, () => node.logTail(1_000));
  return started;
}

const mainOf = ({ dir }: NodeProcess) => realpathSync(join(dir, "main.db"));
const codesOf = async (cluster: TestCluster) =>
  (await cluster.status()).problems.map(({ code }) => code);

test("new, imported, forked, rewound and restored databases have checksums, and exports have none", async () => {
  const dir = scratch();
  const [archive, file] = [`file://${dir}/archive`, join(dir, "app.db")];
  mkdirSync(join(dir, "archive"));
  const { cluster, db, at } = await start({ nodes: 1, args: ["--archive", archive] });
  new Sqlite(file).exec(PAYMENT).close();
  await db.databases.create("new");
  await db.databases.create("forked", { from: "main" });
  const run = async (...args: string[]) => expect(await balsa(...args)).toMatchObject({ code: 0 });
  await run("database", "import", "imported", file, ...at);
  // The first base copy must precede the write that the rewind leaves out.
  await db.archived(db.seenIndex);
  const { index } = await db.sql`INSERT INTO payment VALUES ('last')`.run();
  await db.archived(index);
  await run(
    "database",
    "rewind",
    "main",
    "--as",
    "rewound",
    "--archive",
    archive,
    "--before",
    `${index}`,
    ...at,
  );
  await run("restore", archive, "--node", `1=${dir}/restored`, "--index", `${index}`);
  await run("import", file, "--node", `1=${dir}/seeded`);
  await run("export", join(dir, "export.db"), "--database", "main", ...at);

  expect(checksumsIn(cluster.node(1).dir)).toMatchObject({ lacking: [] });
  expect(checksumsIn(`${dir}/restored`)).toMatchObject({ with: { length: 5 }, lacking: [] });
  expect(checksumsIn(`${dir}/seeded`)).toEqual({ with: ["catalog", "main"], lacking: [] });
  expect(isMarked(join(dir, "export.db"))).toBe(false);
  for (const name of ["forked", "imported", "rewound"])
    expect(await db.database(name).prepare(SELECT).get()).toEqual({ note: NOTE });
});

test("a single node refuses to read, export or accept a damaged page, unless its checksums are ignored", async () => {
  const { cluster, db, at } = await start({ nodes: 1 });
  const node = cluster.node(1);
  await node.stop();
  rotText(mainOf(node), NOTE);
  const file = join(scratch(), "export.db");
  const stopped = await balsa("export", file, "--dir", node.dir);
  expect(stopped).toMatchObject({
    code: 1,
    err: expect.stringContaining("does not match its checksum"),
  });
  node.start();

  await expect(db.prepare(SELECT).get()).rejects.toMatchObject({
    code: "DATABASE_BROKEN",
    message: expect.stringContaining("restore the database from a backup"),
  });
  expect((await balsa("export", file, ...at)).code).not.toBe(0);
  expect(existsSync(file)).toBe(false);
  await node.stop();
  utimesSync(mainOf(node), 1, 1);
  node.start(["--accept-changed-file"]);
  await expect(db.prepare(SELECT).get()).rejects.toMatchObject({ code: "DATABASE_BROKEN" });
  const repair = (...flags: string[]) => balsa("database", "repair", "main", ...flags, ...at);
  expect((await repair()).err).toMatch(/does not match its checksum.*--ignore-checksums/);
  expect(await repair("--ignore-checksums")).toMatchObject({ code: 0 });
  expect(await db.prepare(SELECT).get()).toEqual({ note: "qay 1000 EUR" });
  await expect.poll(() => codesOf(cluster)).toEqual(["NO_CHECKSUMS"]);
});

test("a file that is refused even without its checksums keeps them", async () => {
  const { cluster, db, at } = await start({ nodes: 1 });
  const node = cluster.node(1);
  await node.stop();
  const text = readFileSync(mainOf(node)).indexOf(NOTE);
  // The first byte of a page is its type.
  flipByte(mainOf(node), text - (text % 4096), 0x40);
  node.start(["--accept-changed-file"]);
  await expect(db.prepare(SELECT).get()).rejects.toMatchObject({ code: "DATABASE_BROKEN" });
  const repair = await balsa("database", "repair", "main", "--ignore-checksums", ...at);
  expect(repair.err).toContain("cannot be repaired");
  await node.stop();
  expect(isMarked(mainOf(node))).toBe(true);
});

test("a damaged catalog is fetched from another node at the start", async () => {
  const { cluster } = await start();
  const node = cluster.node(((await cluster.leader()).id % 3) + 1);
  await node.stop();
  rotText(join(node.dir, "catalog.db"), "balsa_database");
  node.start();
  await expect.poll(() => node.logTail(1_000), WAIT).toContain("catalog has been repaired");
  await cluster.assertIdentical();
});

test("an application's own read of a damaged page fails, and has the file repaired", async () => {
  const { cluster } = await start();
  const { id, dir, endpoint: listen } = cluster.node(((await cluster.leader()).id % 3) + 1);
  await cluster.node(id).stop();
  rotText(mainOf(cluster.node(id)), NOTE);
  const peers = new Map(cluster.nodes.map((one) => [one.id, one.endpoint]));
  const node = await openNode({ id, dir, listen, peers, logLevel: "silent" });
  onTestFinished(() => node.close());
  await node.barrier();

  expect(() => node.local.prepare(SELECT).get()).toThrow("damaged: read through node.db");
  await expect.poll(() => node.local.prepare(SELECT).get(), WAIT).toEqual({ note: NOTE });
  const own = join(scratch(), "own.db");
  new Sqlite(own).exec(PAYMENT).close();
  expect(readFileSync(own)[20], "the reserved bytes of the application's own file").toBe(0);
});

test("a new node gets the right rows although the node that it would copy is damaged", async () => {
  const { cluster } = await startCompacted();
  const leader = await cluster.leader();
  const [damaged, replaced] = cluster.nodes.filter((node) => node !== leader) as [
    NodeProcess,
    NodeProcess,
  ];
  await damaged.stop();
  rotText(mainOf(damaged), NOTE);
  damaged.start();
  await expect.poll(() => codesOf(cluster), WAIT).toEqual([]);
  await replaced.stop();
  rmSync(replaced.dir, { recursive: true });
  replaced.start();

  const own = cluster.connectTo(replaced.id).with({ consistency: "stale" });
  await expect.poll(() => own.prepare(SELECT).get(), WAIT).toEqual({ note: NOTE });
  await expect.poll(() => damaged.logTail(1_000), WAIT).toContain("no longer quarantined");
});

test("a copy of a wrong file without checksums does not outvote the right one", async () => {
  const { cluster, db, at } = await startCompacted();
  const leader = await cluster.leader();
  const [wrong, replaced] = cluster.nodes.filter((node) => node !== leader) as [
    NodeProcess,
    NodeProcess,
  ];
  await wrong.stop();
  new FileSeal(join(wrong.dir, "main.db")).forget();
  removeChecksums(mainOf(wrong));
  rotText(mainOf(wrong), NOTE);
  wrong.start();
  await expect.poll(() => codesOf(cluster), WAIT).toEqual(["NO_CHECKSUMS"]);
  await replaced.stop();
  rmSync(replaced.dir, { recursive: true });
  replaced.start();
  await expect.poll(() => codesOf(cluster), WAIT).toEqual(["NO_CHECKSUMS", "NO_CHECKSUMS"]);

  expect((await balsa("verify", ...at)).code).toBe(1);
  await expect
    .poll(() => codesOf(cluster), WAIT)
    .toEqual(expect.arrayContaining(Array(3).fill("DATABASE_BROKEN")));
  await expect(db.prepare(SELECT).get()).rejects.toMatchObject({ code: "DATABASE_BROKEN" });
  await expect
    .poll(() => balsa("database", "repair", "main", ...at), WAIT)
    .toMatchObject({ code: 0 });
  for (const { id } of cluster.nodes) {
    const own = cluster.connectTo(id).with({ consistency: "stale" });
    await expect.poll(() => own.prepare(SELECT).get(), WAIT).toEqual({ note: NOTE });
  }
});
