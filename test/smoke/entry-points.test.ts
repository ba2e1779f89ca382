/** Imports every entry point of the built package by its public name, in a plain Node process. */

import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { afterAll, beforeAll, expect, test } from "vitest";
import manifest from "../../package.json" with { type: "json" };
import { removeDirectory } from "../../src/std/files.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { freePorts } from "../../src/testing/free-ports.ts";

const ROOT = join(import.meta.dirname, "../..");

/**
 * For each entry point, a program that returns `{ n: 7 }`. It can use `entry`, `db`, `endpoints`,
 * `home` and `listen`.
 */
const PROGRAMS: Record<string, string> = {
  balsa: `return db.prepare("SELECT n FROM t").get();`,
  "balsa/archive": `
    await db.archived((await db.prepare("UPDATE t SET n = 7").run()).index, { deadlineMs: 60_000 });
    const past = await entry.openArchive("file://" + home + "/archive");
    const { default: Sqlite } = await import("better-sqlite3");
    const row = new Sqlite(past.path).prepare("SELECT n FROM t").get();
    await past.close();
    return row;`,
  "balsa/drizzle": `
    const { integer, sqliteTable } = await import("drizzle-orm/sqlite-core");
    const orm = entry.drizzle(url);
    return orm.select().from(sqliteTable("t", { n: integer() })).get().finally(() => orm.$client.close());`,
  "balsa/gather": `
    await db.databases.create("gathered");
    return (await entry.gather(url, { tables: { t: "SELECT 7 AS n" }, sql: "SELECT n FROM t" }))[0];`,
  "balsa/jobs": `
    const jobs = new entry.Jobs(db);
    await jobs.add("echo", { n: 7 });
    return new Promise((resolve) => jobs.work("echo", {}, (job) => resolve(job.payload))).finally(() => jobs.stop());`,
  "balsa/knex": `
    const k = (await import("knex")).default({ client: entry.knexClient(url) });
    return k("t").first().finally(() => k.destroy());`,
  "balsa/kysely": `
    const { Kysely } = await import("kysely");
    const orm = new Kysely({ dialect: new entry.BalsaDialect({ database: url }) });
    return orm.selectFrom("t").selectAll().executeTakeFirst().finally(() => orm.destroy());`,
  "balsa/libsql": `
    const fetch = entry.clusterFetch(url);
    const client = (await import("@libsql/client/http")).createClient({ url: "http://balsa", fetch });
    const { rows } = await client.execute("SELECT n FROM t");
    await fetch.close();
    return rows[0];`,
  "balsa/migrate": `
    await entry.migrate(url, home + "/migrations", { baseline: "none" });
    return db.prepare("SELECT n FROM migrated").get();`,
  "balsa/embedded": `
    entry.foundCluster(home + "/node");
    const node = await entry.openNode({ id: 1, dir: home + "/node", listen, peers: { 1: listen }, logLevel: "silent" });
    await node.db.exec("CREATE TABLE own AS SELECT 7 AS n");
    await node.barrier();
    const row = node.local.sql\`SELECT n FROM own WHERE n IN \${[7]}\`.get();
    await node.close();
    return row;`,
  "balsa/opentelemetry": `
    const { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } = await import("@opentelemetry/sdk-trace-node");
    const exporter = new InMemorySpanExporter();
    new entry.BalsaInstrumentation();
    new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
    const row = await db.prepare("SELECT n FROM t").get();
    return exporter.getFinishedSpans()[0].name === "SELECT t" && row;`,
  "balsa/prisma": `
    const adapter = await new entry.PrismaBalsa(url).connect();
    const { columnNames, rows } = await adapter.queryRaw({ sql: "SELECT n FROM t", args: [], argTypes: [] });
    await adapter.dispose();
    return { [columnNames[0]]: Number(rows[0][0]) };`,
  "balsa/register": `
    process.stderr.write = () => true;
    (await import("node:fs")).writeFileSync(home + "/app.db", "");
    const config = { client: "better-sqlite3", connection: { filename: home + "/app.db" }, useNullAsDefault: true };
    const k = (await import("knex")).default(config);
    return k("t").first().finally(() => k.destroy());`,
  "balsa/shards": `
    const shards = await entry.connectShards(url);
    return shards.prepare("SELECT n FROM t").get().finally(() => shards.close());`,
  "balsa/sqlite3": `
    const sqlite3 = (await import("node:module")).createRequire(import.meta.url)("balsa/sqlite3");
    entry.useCluster("app.db", url);
    return new Promise((resolve) => {
      new sqlite3.Database("app.db", sqlite3.OPEN_READONLY).get("SELECT n FROM t", (error, row) => resolve(error ?? row)).close();
    });`,
  "balsa/testing": `
    const cluster = await entry.TestCluster.start({ nodes: 1 });
    await cluster.ready();
    return cluster.connect().prepare("SELECT 7 AS n").get().finally(() => cluster.stop());`,
  "balsa/typeorm": `
    const dataSource = await new entry.BalsaDataSource(url).initialize();
    const [row] = await dataSource.query("SELECT n FROM t");
    await dataSource.destroy();
    return row;`,
};

let home = "";
let cluster: TestCluster;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-entry-points-"));
  for (const name of ["archive", "migrations"]) mkdirSync(join(home, name));
  writeFileSync(join(home, "migrations/0001_a.sql"), "CREATE TABLE migrated AS SELECT n FROM t");
  // Link the package and its peer dependencies as if they were installed.
  mkdirSync(join(home, "app/node_modules"), { recursive: true });
  symlinkSync(ROOT, join(home, "app/node_modules/balsa"));
  symlinkSync(join(ROOT, "node_modules"), join(home, "node_modules"));
  cluster = await TestCluster.start({ nodes: 1, args: ["--archive", `file://${home}/archive`] });
  await cluster.ready();
  await cluster.connect().exec("CREATE TABLE t (n INTEGER); INSERT INTO t VALUES (7)");
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

const names = Object.keys(manifest.exports)
  .filter((path) => path !== "./package.json")
  .map((path) => join("balsa", path));

test.each(names)("a program that imports %s reads a row through it", async (name) => {
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const url = `${cluster.url}?deadlineMs=60000`;
  const source = `
    const { url, home, listen } = ${JSON.stringify({ url, home, listen })};
    process.env.BALSA_URL = url.replace("?", "/main?");
    const entry = await import("${name}");
    const db = (await import("balsa")).connect(url);
    async function program() { ${PROGRAMS[name] ?? "return 'it has no program in PROGRAMS';"} }
    console.log(JSON.stringify(await program()));
    await db.close();`;
  const file = join(home, "app/program.mjs");
  writeFileSync(file, source);
  const output = await promisify(execFile)(process.execPath, [file], { timeout: 100_000 });
  expect(output).toEqual({ stdout: '{"n":7}\n', stderr: "" });
});
