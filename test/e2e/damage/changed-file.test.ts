/**
 * Tests what happens when another program modifies the files of a running or stopped follower,
 * leader or single node. The sqlite3 shell is used too, if it is installed.
 */

import { execFileSync } from "node:child_process";
import {
  copyFileSync,
  mkdirSync,
  readdirSync,
  realpathSync,
  renameSync,
  rmdirSync,
  rmSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import Database from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import type { Database as Client, NodeStatus } from "../../../src/client/index.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
// Import the built module, because the node's worker thread cannot run TypeScript.
const { openNode } = (await import(BUILT.href)) as typeof import("../../../src/embedded/index.ts");

const WAIT_MS = 40_000;
const NOTICED = /modified externally|quarantined a database/;
const REPAIRED = "the database is no longer quarantined";
const REPLACED = "the database was replaced by a snapshot";
const ACCEPT = "--accept-changed-file";

let cluster: TestCluster;
let db: Client;
/** Each node's log at the start of the test. */
let before: string[] = [];

async function begin(nodes: number): Promise<void> {
  cluster = await TestCluster.start({ nodes, directConnections: true });
  await cluster.ready();
  db = cluster.connect({ deadlineMs: WAIT_MS });
  await db.exec(
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO t VALUES (1, 10), (2, 10)",
  );
  await cluster.caughtUp();
}

const logOf = (node: NodeProcess): string => node.logTail(1_000_000);

/** Returns what the node has logged since the start of the test. */
function newLogOf(node: NodeProcess): string {
  return logOf(node).slice(before[node.id - 1]?.length ?? 0);
}

const fileOf = (node: NodeProcess): string => realpathSync(join(node.dir, "main.db"));

/** Modifies the file as another program would. */
function change(node: NodeProcess, sql = "UPDATE t SET n = 99 WHERE id = 2"): void {
  // This process may have loaded the checksums, and would then update them.
  const code = 'require("better-sqlite3")(process.argv[1]).exec(process.argv[2]).close()';
  execFileSync(process.execPath, ["-e", code, fileOf(node), sql]);
}

/** Modifies a file in a way that its checksums do not reveal. */
function changeWithChecksums(path: string, sql: string): void {
  withDatabaseFile(path, {}, (file) => file.exec(sql));
}

/** Does nothing if this machine has no sqlite3 shell. */
function shell(node: NodeProcess, ...commands: string[]): void {
  try {
    execFileSync("sqlite3", ["-batch", fileOf(node), ...commands], { stdio: "ignore" });
  } catch (error) {
    if ((error as { code?: string }).code !== "ENOENT") throw error;
  }
}

async function statusOf(node: NodeProcess): Promise<NodeStatus | null> {
  const { nodes } = await cluster.status();
  return nodes.find(({ endpoint }) => endpoint === node.endpoint)?.status ?? null;
}

function until(condition: () => boolean, failure: string): Promise<true> {
  return cluster.until(failure, WAIT_MS, async () => condition() || null);
}

/** Waits until the node has logged a repair `times` times during this test and is serving again. */
async function healed(node: NodeProcess, repair = REPAIRED, times = 1): Promise<void> {
  const isTaken = () => newLogOf(node).split(repair).length > times;
  await until(isTaken, `node ${node.id} took no other database`);
  await cluster.until(`node ${node.id} does not serve`, WAIT_MS, async () => {
    const status = await statusOf(node);
    return (status != null && status.unavailableReason === undefined && status.leader > 0) || null;
  });
}

/** Starts the node and returns whether it reports a changed file. */
async function minds(node: NodeProcess): Promise<boolean> {
  node.start();
  await cluster.ready();
  await cluster.caughtUp();
  const status = await statusOf(node);
  return NOTICED.test(newLogOf(node)) || !status || status.unavailableReason !== undefined;
}

const stands = () => db.prepare("SELECT n FROM t WHERE id = 2").get();

/** Checks that all nodes have the same content, in which the second row has the value `n`. */
async function expectEqualFiles(n: number): Promise<void> {
  await cluster.assertIdentical();
  expect(await stands()).toEqual({ n });
}

async function follower(): Promise<NodeProcess> {
  const leader = await cluster.leader();
  return cluster.node((leader.id % cluster.nodes.length) + 1);
}

describe("a cluster of three nodes", () => {
  beforeAll(() => begin(3));
  afterAll(() => cluster.stop());

  beforeEach(async () => {
    for (const node of cluster.nodes) node.start();
    await cluster.ready();
    await db.exec("DELETE FROM t; INSERT INTO t VALUES (1, 10), (2, 10)");
    // A node commits the entries that it has applied before it serves a read.
    for (const { id } of cluster.nodes) await cluster.connectTo(id).sql`SELECT n FROM t`;
    before = cluster.nodes.map(logOf);
  });

  it("an idle follower notices within seconds that its main.db was changed or replaced", async () => {
    const node = await follower();
    change(node);
    await healed(node);
    expect(newLogOf(node)).toContain("while the node had it open");
    // Make the writer open the new file first, or it would not notice the next replacement.
    await db.prepare("INSERT INTO t (n) VALUES (9)").run();
    await cluster.caughtUp();
    copyFileSync(fileOf(node), `${fileOf(node)}.copy`);
    renameSync(`${fileOf(node)}.copy`, fileOf(node));
    await healed(node, REPAIRED, 2);
    await expectEqualFiles(10);
  });

  it("a leader whose main.db is modified repairs it, and no acknowledged write is lost", async () => {
    const node = await cluster.leader();
    let acknowledged = 0;
    let isOver = false;
    const writing = (async () => {
      const insert = db.prepare("INSERT INTO t (n) VALUES (?)");
      for (; !isOver; acknowledged += 1) {
        await insert.run(acknowledged);
        await pause(10);
      }
    })();
    await until(() => acknowledged > 50, "nothing was written");
    change(node, "UPDATE t SET n = 99 WHERE id = 2; CREATE TABLE foreign_table (x)");
    await healed(node);
    const sofar = acknowledged;
    await until(() => acknowledged > sofar + 50, "writes did not continue");
    isOver = true;
    await writing;
    const found = await db.prepare("SELECT count(*) - 2 AS n FROM t").get();
    expect(found).toEqual({ n: acknowledged });
    await expectEqualFiles(10);
  });

  it("a node accepts its files after other programs have read, copied or exported them, and moved them with tar", async () => {
    await db.databases.create("moved");
    await db.database("moved").exec("CREATE TABLE t (n)");
    await cluster.caughtUp();
    const node = await follower();
    await node.stop();
    shell(node, ".tables", ".schema", "SELECT * FROM t", ".dump", "PRAGMA integrity_check");
    shell(node, "BEGIN IMMEDIATE", "ROLLBACK");
    for (const readonly of [true, false]) {
      const file = new Database(fileOf(node), { readonly });
      expect(file.prepare("SELECT count(*) FROM t").pluck().get()).toBe(2);
      file.close();
    }
    const exported = await balsa("export", `${node.dir}.exported`, "--dir", node.dir, "--all");
    expect(exported).toMatchObject({ code: 0 });
    const file = fileOf(node);
    execFileSync("cp", ["-p", file, `${file}.copy`]);
    renameSync(`${file}.copy`, file);
    execFileSync("chmod", ["640", file]);
    const archive = execFileSync("tar", ["-C", node.dir, "-cz", "."], { maxBuffer: 2 ** 26 });
    rmSync(node.dir, { recursive: true });
    mkdirSync(node.dir, { mode: 0o700 });
    execFileSync("tar", ["-C", node.dir, "-xz"], { input: archive });
    expect(await minds(node)).toBe(false);
    // The writer compares the file's stamp again when it opens the file.
    await db.database("moved").exec("INSERT INTO t VALUES (1)");
    expect(await minds(node)).toBe(false);
    await db.databases.drop("moved");
  });

  it("a killed node repairs its main.db after a VACUUM by another program has removed the checksums", async () => {
    const node = await follower();
    await node.kill();
    change(node, "VACUUM");
    node.start();
    await healed(node);
    const raised = "UPDATE t SET n = n + 1 WHERE id = 2 RETURNING n";
    expect(await db.prepare(raised).get()).toEqual({ n: 11 });
    await expectEqualFiles(11);
  });

  it("a node without a catalog fetches all files, while a node with a corrupt main.db fetches only that", async () => {
    await cluster.stopNodes();
    const [missing, corrupt] = [cluster.node(1), cluster.node(2)];
    rmSync(join(missing.dir, "catalog.db"));
    writeFileSync(fileOf(corrupt), "this was a database");
    for (const node of cluster.nodes) node.start();
    await healed(missing, REPLACED);
    await healed(corrupt);
    expect(newLogOf(corrupt)).not.toContain(REPLACED);
    await expectEqualFiles(10);
  });

  /** Changes the id of the catalog's next session, in a way that the node does not notice. */
  async function damageCatalog(node: NodeProcess): Promise<void> {
    await node.stop();
    rmSync(join(node.dir, "catalog.db.seal"));
    changeWithChecksums(
      join(node.dir, "catalog.db"),
      "UPDATE balsa_meta SET next_session = next_session + 5",
    );
    node.start();
    await cluster.ready();
  }

  it("a follower on whose catalog an entry has other effects fetches all files from the majority", async () => {
    const node = await follower();
    await damageCatalog(node);
    await cluster.connect().databases.create("first");
    await healed(node, REPLACED);
    await expectEqualFiles(10);
  });

  // This test comes last, because it ends the cluster.
  it("the followers of a leader with a damaged catalog halt, and balsa recover keeps all writes", async () => {
    const leader = await follower();
    const others = cluster.nodes.filter((node) => node !== leader);
    await damageCatalog(leader);
    const moved = await balsa("transfer", "--to", `${leader.id}`, "--endpoints", leader.endpoint);
    expect(moved.code, moved.err).toBe(0);
    // Opening the session is enough, so the followers may halt before the database is created.
    const client = cluster.connect();
    client.databases.create("second").catch(() => {});
    await until(() => others.every(({ pid }) => pid === null), "the followers did not halt");
    for (const node of others) {
      expect(newLogOf(node)).toContain("no majority of the voters agrees with the leader");
      expect(newLogOf(node)).toContain(`node ${leader.id}: as logged`);
      expect(newLogOf(node)).not.toContain(REPLACED);
    }
    await client.close();
    await leader.stop();
    expect(await balsa("recover", "--dir", leader.dir, "--yes")).toMatchObject({ code: 0 });
    leader.start();
    const recovered = cluster.connectTo(leader.id).with({ deadlineMs: WAIT_MS });
    await recovered.databases.create("third");
    expect(await recovered.prepare("SELECT n FROM t WHERE id = 2").get()).toEqual({ n: 10 });
  });
});

describe("a single node", () => {
  let node: NodeProcess;

  beforeAll(async () => {
    await begin(1);
    node = cluster.node(1);
  });
  afterAll(() => cluster.stop());
  beforeEach(async () => void (await db.exec("UPDATE t SET n = 10")));

  /** Starts the node, waits for it to exit, and returns its last log lines. */
  async function ended(...flags: string[]): Promise<string> {
    node.start(flags);
    await until(() => node.pid === null, "the node did not exit");
    return node.logTail(3);
  }

  const run = (...args: string[]) => balsa(...args, "--endpoints", node.endpoint);

  it("a single node reports a modified main.db, running or stopped, and balsa database repair accepts the file", async () => {
    const advice = "run balsa database repair main to accept the file as it is";
    async function expectAccepted(n: number): Promise<void> {
      await expect
        .poll(() => run("status"))
        .toMatchObject({ code: 1, out: expect.stringContaining(advice) });
      await expect(stands()).rejects.toMatchObject({
        code: "DATABASE_BROKEN",
        message: expect.stringMatching(`another program has changed its file.*${advice}`),
      });
      const repaired = await run("database", "repair", "main", "--ignore-checksums");
      expect(repaired).toMatchObject({ code: 0 });
      await db.exec("UPDATE t SET n = n + 1");
      expect(await stands()).toEqual({ n: n + 1 });
    }
    change(node);
    await expectAccepted(99);
    await node.stop();
    change(node, "UPDATE t SET n = 50");
    // Backdating the file does not hide the change.
    utimesSync(fileOf(node), new Date(0), new Date(0));
    node.start();
    await expectAccepted(50);
    // A node that cannot write the seal logs the failure, and later starts as if it had been
    // killed.
    before = [logOf(node)];
    const obstacle = join(node.dir, "catalog.db.seal.new");
    mkdirSync(obstacle);
    await node.stop();
    expect(newLogOf(node)).toContain("cannot seal");
    rmdirSync(obstacle);
    expect(await minds(node)).toBe(false);
  });

  it("a single node whose directory was copied without its times says so, and starts with --accept-changed-file", async () => {
    await node.stop();
    const now = new Date();
    for (const name of readdirSync(node.dir, { recursive: true }))
      utimesSync(`${node.dir}/${name}`, now, now);
    expect(await ended()).toMatch(/copied or restored without its modification times.*--accept/);
    node.start([ACCEPT]);
    expect(await stands()).toEqual({ n: 10 });
  });

  it("an older main.db catches up from the log if its catalog is restored too, and otherwise can only be exported", async () => {
    const copy = (name: string, from: string, to: string) =>
      copyFileSync(join(from, name), join(to, name));
    await node.stop();
    for (const name of ["main.db", "catalog.db"]) copy(name, node.dir, cluster.dir);
    node.start();
    await db.exec("UPDATE t SET n = 11 WHERE id = 2");
    await node.stop();
    for (const name of ["main.db", "catalog.db"]) copy(name, cluster.dir, node.dir);
    node.start([ACCEPT]);
    expect(await stands()).toEqual({ n: 11 });

    await node.stop();
    copy("main.db", cluster.dir, node.dir);
    node.start([ACCEPT]);
    await expect(stands()).rejects.toMatchObject({ code: "DATABASE_BROKEN" });
    expect(await run("database", "repair", "main")).toMatchObject({
      code: 1,
      err: expect.stringContaining("its file is at log index"),
    });
    const file = join(cluster.dir, "exported.db");
    expect(await run("export", file)).toMatchObject({ code: 1 });
    const replaced = await run("database", "import", "main", file, "--replace", "--yes");
    expect(replaced.code, replaced.err).toBe(0);
    expect(await stands()).toEqual({ n: 10 });
  });

  // This test comes last, because it leaves the node unusable.
  it("recover, export and openNode accept a modified main.db on request, but a corrupt catalog is refused", async () => {
    await node.stop();
    changeWithChecksums(fileOf(node), "UPDATE t SET n = 99 WHERE id = 2");
    const { id, dir, endpoint: listen } = { ...node.options };
    const options = { id, dir, listen, peers: { [id]: listen } };
    const copy = join(cluster.dir, "copy.db");
    const notCopied = await balsa("export", copy, "--dir", dir);
    expect(notCopied).toMatchObject({ code: 1, err: expect.stringContaining(ACCEPT) });
    expect(await balsa("export", copy, "--dir", dir, ACCEPT)).toMatchObject({ code: 0 });
    const refused = await balsa("recover", "--dir", dir, "--yes");
    expect(refused).toMatchObject({ code: 1, err: expect.stringContaining(ACCEPT) });
    expect(await balsa("recover", "--dir", dir, "--yes", ACCEPT)).toMatchObject({ code: 0 });
    const embedded = await openNode(options);
    expect(await embedded.db.prepare("SELECT n FROM t WHERE id = 2").get()).toEqual({ n: 99 });
    await embedded.close();
    changeWithChecksums(fileOf(node), "UPDATE t SET n = 98 WHERE id = 2");
    const accepting = await openNode({ ...options, acceptChangedFile: true });
    expect(await accepting.db.prepare("SELECT n FROM t WHERE id = 2").get()).toEqual({ n: 98 });
    await accepting.close();
    writeFileSync(join(node.dir, "catalog.db"), "this was a database");
    expect(await ended(ACCEPT)).toContain("not a database");
  });
});
