/**
 * Tests how named databases are forked, imported, exported, sent to new nodes, and restored from
 * the archive.
 * The tests run in order.
 */

import { mkdirSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { openArchive } from "../../../src/archive/index.ts";
import type { Database as Client, CopyProgress } from "../../../src/client/index.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { ProcessFileWorker } from "../../../src/engine/supervisor/children/file-worker-client.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";

let home = "";
let url = "";
let cluster: TestCluster;
let db: Client;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-databases-"));
  url = `file://${home}/backup`;
  mkdirSync(join(home, "cluster"));
  cluster = await TestCluster.start({
    dir: join(home, "cluster"),
    args: ["--archive", url, "--log-tail-entries", "20"],
    directConnections: true,
  });
  db = cluster.connect({ deadlineMs: 60_000 });
  for (const name of ["main", "acme", "other"]) {
    if (name !== "main") await db.databases.create(name);
    await db.database(name).exec(`CREATE TABLE t (n); INSERT INTO t VALUES ('${name}')`);
  }
  const { index } = await db.sql`UPDATE t SET n = n`.run();
  await cluster.admin.addDatabaseToken("acme", "read");
  // The first base copy has the databases only if they exist before archiving starts.
  mkdirSync(join(home, "backup"));
  await archived();
  await expect(openArchive(url, { index })).rejects.toThrow("the archive begins later");
}, 120_000);

afterAll(async () => {
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

const archived = async () => db.archived((await db.sql`UPDATE t SET n = n`.run()).index);
const run = (...args: string[]) => balsa(...args, "--endpoints", cluster.endpoints.join(","));
const valuesIn = async (name: string, client = db) =>
  (await client.database(name).sql`SELECT n FROM t`.raw()).flat();
const valuesOf = (path: string) =>
  withDatabaseFile(path, {}, (file) => file.prepare("SELECT n FROM t").pluck().all());

test("a fork has the source's data, and is independent of it", async () => {
  const names = ["fork-1", "fork-2", "fork-3", "fork-4"];
  await Promise.all(names.map((name) => db.databases.create(name, { from: "acme" })));
  await db.database("fork-1").sql`INSERT INTO t VALUES (1)`;
  expect(await Promise.all(["fork-1", "fork-4", "acme"].map((name) => valuesIn(name)))).toEqual([
    ["acme", 1],
    ["acme"],
    ["acme"],
  ]);
  await expect(db.databases.create("fork-1", { from: "other" })).rejects.toMatchObject({
    code: "DATABASE_EXISTS",
  });
  await expect(db.databases.create("fork-5", { ifNotExists: true } as never)).rejects.toThrow(
    "the options are from, ",
  );
  await expect(db.databases.create("fork-5", { from: "unknown" })).rejects.toMatchObject({
    code: "NO_SUCH_DATABASE",
    facts: { database: "unknown" },
  });
  expect(await db.databases.list()).toEqual(["acme", ...names, "other"]);
});

test("a file of several parts is imported while the leader is killed", async () => {
  const path = join(home, "import.db");
  new Database(path)
    .exec(
      "CREATE TABLE t (n, data); INSERT INTO t VALUES (1, randomblob(3e6)), (2, randomblob(3e6))",
    )
    .close();
  const { index } = await db.sql`UPDATE t SET n = n`.run();
  const importing = run("database", "import", "imported", path, "--deadline-ms", "60000");
  await cluster.until("the upload did not start", 30_000, async () => {
    return (
      (await cluster.status()).nodes.some(
        ({ status }) => (status?.appliedIndex ?? 0) > index + 1,
      ) || null
    );
  });
  (await cluster.killLeader()).start();
  expect(await importing).toMatchObject({ code: 0 });
  expect(await valuesIn("imported")).toEqual([1, 2]);
  await cluster.assertIdentical();
});

test("a fork reports its progress in bytes", async () => {
  const seen: CopyProgress[] = [];
  await db.databases.create("forked", { from: "imported", onCopyProgress: (at) => seen.push(at) });
  await db.databases.drop("forked");
  expect(seen.length).toBeGreaterThan(5);
  expect(seen.at(-1)?.bytes).toBe(seen.at(-1)?.totalBytes);
});

test("a fork through the log stays within its client's limit on pending bytes", async () => {
  await db.databases.create("small");
  await db
    .database("small")
    .exec("CREATE TABLE t (n, data); INSERT INTO t VALUES (1, randomblob(3e6))");
  const small = cluster.connect({ limits: { pendingBytes: 400_000 }, deadlineMs: 60_000 });
  await small.databases.create("forked", { from: "small" });
  expect(await valuesIn("forked")).toEqual([1]);
  for (const name of ["forked", "small"]) await db.databases.drop(name);
});

test("an export has one database, and then fails if it was not named", async () => {
  const [one, main] = [join(home, "one.db"), join(home, "main.db")];
  expect(await run("export", one, "--database", "other")).toMatchObject({ code: 0 });
  expect(await run("export", main)).toMatchObject({
    code: 1,
    err: expect.stringMatching(/main was copied, but not \d+ named/),
  });
  expect(await run("export", main, "--force", "--database", "main")).toMatchObject({ code: 0 });
  expect([valuesOf(one), valuesOf(main)]).toEqual([["other"], ["main"]]);
});

test("balsa export --all copies every database", async () => {
  const dir = join(home, "all");
  const names = ["main", ...(await db.databases.list())];
  expect(await run("export", dir, "--all")).toMatchObject({ code: 0 });
  expect(readdirSync(dir).sort()).toEqual(names.map((name) => `${name}.db`).sort());
  for (const name of names) expect(valuesOf(join(dir, `${name}.db`))).toEqual(await valuesIn(name));
});

test("one database is restored to a past entry without touching the others", async () => {
  const { index } = await db.database("acme").sql`INSERT INTO t VALUES ('kept')`.run();
  await db.database("acme").sql`DELETE FROM t`;
  await db.database("other").sql`INSERT INTO t VALUES ('later')`;
  await archived();
  const restore = (...more: string[]) =>
    run("database", "rewind", "acme", "--index", `${index}`, ...more);
  expect(await restore("--as", "acme-before")).toMatchObject({ code: 0 });
  expect([await valuesIn("acme-before"), await valuesIn("acme")]).toEqual([["acme", "kept"], []]);
  expect(await restore("--replace")).toMatchObject({
    code: 2,
    err: expect.stringContaining("--yes"),
  });
  expect(await restore("--replace", "--yes")).toMatchObject({ code: 0 });
  expect(await cluster.admin.databaseTokens("acme")).toHaveLength(1);
  expect(await cluster.admin.databaseTokens("acme-before")).toEqual([]);
  await db.database("acme").sql`INSERT INTO t VALUES ('again')`;
  expect([await valuesIn("acme"), await valuesIn("other")]).toEqual([
    ["acme", "kept", "again"],
    ["other", "later"],
  ]);

  const past = await openArchive(url, { index, database: "other" });
  expect(valuesOf(past.path)).toEqual(["other"]);
  await past.close();
  await expect(openArchive(url, { index, database: "acme-before" })).rejects.toMatchObject({
    code: "NO_SUCH_DATABASE",
  });
});

test("an untrusted database that has been dropped is restored as untrusted", async () => {
  await db.databases.create("hostile");
  await db.databases.setLimits("hostile", { untrusted: true });
  const { index } = await db.database("hostile").sql`CREATE TABLE t (n)`.run();
  await db.databases.drop("hostile");
  await archived();
  expect(
    await run("database", "rewind", "hostile", "--index", `${index}`, "--as", "hostile"),
  ).toMatchObject({ code: 0 });
  expect(await db.databases.limits("hostile")).toEqual({ readOnly: true, untrusted: true });
  await db.databases.drop("hostile");
});

test("a database is not replaced with an earlier one of the same name", async () => {
  const { index } = await db.database("fork-4").sql`INSERT INTO t VALUES ('secret')`.run();
  await db.databases.drop("fork-4");
  await db.databases.create("fork-4", { from: "other" });
  await archived();
  const point = ["--archive", url, "--index", `${index}`];
  expect(await run("database", "rewind", "fork-4", ...point, "--replace", "--yes")).toMatchObject({
    code: 1,
    err: expect.stringContaining("has been reused"),
  });
  expect(await valuesIn("fork-4")).toEqual(["other", "later"]);
});

test("while main is broken on all nodes, the commands name it and serve the others, and a restore replaces it", async () => {
  const { index } = await db.sql`UPDATE t SET n = n`.run();
  await db.sql`INSERT INTO t VALUES ('later')`;
  const other = db.database("other");
  await other.exec("CREATE TABLE large AS SELECT zeroblob(2e6); DROP TABLE large");
  await archived();
  await cluster.caughtUp();
  for (const node of cluster.nodes) await node.stop();
  for (const node of cluster.nodes) {
    new Database(join(node.dir, "main.db")).exec("UPDATE t SET n = 0").close();
    node.start();
  }
  await other.sql`UPDATE t SET n = n`;
  await cluster.caughtUp();
  expect(await run("verify")).toMatchObject({
    code: 1,
    out: '(schema) was not compared on any node: unreadable: database "main" is quarantined\n',
  });
  const vacuum = await run("vacuum", "--node", "1");
  expect(vacuum).toMatchObject({
    code: 0,
    err: expect.stringContaining('database "main" was not compacted: it is quarantined'),
  });
  const [before = 0, after = 0] =
    /(\d+) bytes before, (\d+)/.exec(vacuum.out)?.slice(1).map(Number) ?? [];
  // The writer has already returned whole MiB of the free pages.
  expect(before - after).toBeGreaterThan(5e5);
  const file = join(home, "broken.db");
  expect(await run("export", file)).toMatchObject({
    code: 1,
    err: expect.stringMatching(/out of service: .* The file has all acknowledged writes/),
  });
  expect(valuesOf(file)).toEqual([0, 0]);

  const point = ["--archive", url, "--index", `${index}`];
  expect(await run("database", "rewind", "main", ...point, "--replace", "--yes")).toMatchObject({
    code: 0,
  });
  expect(await valuesIn("main")).toEqual(["main"]);
  await cluster.assertIdentical();
});

test("the archive verifies, and restores a new cluster with all databases", async () => {
  await archived();
  expect(await balsa("archive", "verify", url)).toMatchObject({ code: 0 });
  const attempts = vi.spyOn(ProcessFileWorker.prototype, "attempt");
  onTestFinished(() => attempts.mockRestore());
  expect(await run("archive", "drill", url, "--database", "acme")).toMatchObject({ code: 0 });
  // Unlike a restore, a drill compares the values of the base copy with its manifest.
  const checks = attempts.mock.calls.filter(([name]) => name === "inspectFile");
  expect(checks[0]?.[1]).toMatchObject({ digest: true });
  const dir = join(home, "restored");
  const places = [1, 2, 3].flatMap((id) => ["--node", `${id}=${join(dir, `node${id}`)}`]);
  expect(await balsa("restore", url, "--latest", ...places)).toMatchObject({ code: 0 });
  const restored = await TestCluster.start({ dir, directConnections: true });
  onTestFinished(() => restored.stop());
  const client = restored.connect();
  expect(await client.databases.list()).toEqual(await db.databases.list());
  for (const name of ["main", "acme", "imported"])
    expect(await valuesIn(name, client)).toEqual(await valuesIn(name));
  expect(await restored.admin.databaseTokens("acme")).toHaveLength(1);
  await client.database("acme").sql`INSERT INTO t VALUES (1)`;
  await restored.assertIdentical();
});

test("a new node gets all databases", async () => {
  const added = await cluster.add();
  await cluster.assertIdentical();
  expect(await valuesIn("other", cluster.connectTo(added.id))).toEqual(["other", "later"]);
  await cluster.remove(added.id);
});

test("balsa verify compares the named databases in all rounds, and reports one that differs", async () => {
  // One round covers 64 databases.
  const names = Array.from({ length: 64 }, (_, at) => `empty-${at}`);
  await Promise.all(names.map((name) => db.databases.create(name)));
  const count = (await db.databases.list()).length + 1;
  expect(await run("verify", "--deep")).toMatchObject({
    code: 0,
    out: expect.stringContaining(`tables in ${count} databases`),
  });
  const dir = join(home, "cluster", "node2", "databases");
  const before = readdirSync(dir);
  await db.databases.create("last");
  await db.database("last").exec("CREATE TABLE t (n); INSERT INTO t VALUES (1)");
  // A node commits the entries that it has applied before it serves a read.
  const read = cluster.connectTo(2).database("last").prepare("SELECT n FROM t");
  await expect.poll(async () => (await read.query()).node).toBe(2);
  // A killed node leaves no clean-shutdown seal, so it does not notice the change.
  await cluster.node(2).kill();
  const added = readdirSync(dir).find((file) => file.endsWith(".db") && !before.includes(file));
  new Database(join(dir, `${added}`)).exec("UPDATE t SET n = 2").close();
  cluster.node(2).start();
  await cluster.caughtUp();
  expect(await run("verify")).toMatchObject({
    code: 1,
    out: expect.stringContaining("last/t differs on node 2"),
  });
});
