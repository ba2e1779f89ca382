/** Runs small unchanged applications with `--import balsa/register`. */

import { execFile, execFileSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { ClusterAdmin } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { readLocalFile } from "../../../src/toolkit/register/placeholder.ts";
import { oldOrms, originals } from "./drivers.ts";

const ROOT = join(import.meta.dirname, "../../..");
const KNEX = `import knex from "knex";
  const open = (client, filename = "app.db", pool) => knex({ client, connection: { filename }, useNullAsDefault: true, pool });`;
const DIALECTS = ["sqlite3", "better-sqlite3"];

let cluster: TestCluster;
let sqlite3Dir: string;
let cwd: string;
let name: string;
let count = 0;

beforeAll(async () => {
  sqlite3Dir = dirname((await originals()).resolve("sqlite3/package.json"));
  cluster = await TestCluster.start({ nodes: 1 });
  symlinkSync(join(ROOT, "node_modules"), join(cluster.dir, "node_modules"));
}, 600_000);

afterAll(() => cluster.stop());

beforeEach(() => {
  name = `app${++count}`;
  cwd = mkdtempSync(join(cluster.dir, "app-"));
  mkdirSync(join(cwd, "node_modules"));
  symlinkSync(ROOT, join(cwd, "node_modules/balsa"));
  symlinkSync(sqlite3Dir, join(cwd, "node_modules/sqlite3"));
});

function run(source: string, variables: Record<string, string> = {}) {
  writeFileSync(join(cwd, "app.mjs"), source);
  const env = { ...process.env, BALSA_URL: `${cluster.url}/${name}`, ...variables };
  return new Promise<{ ok: boolean; out: string; log: string }>((resolve) => {
    execFile(
      process.execPath,
      ["--import", "balsa/register", "app.mjs"],
      { cwd, env, timeout: 100_000 },
      (error, out, log) => resolve({ ok: error === null, out: out.trim(), log }),
    );
  });
}

async function stored(database = name): Promise<unknown[]> {
  return (await cluster.connect({ database }).prepare("SELECT n FROM t").raw().all()).flat();
}

const hasData = (file: string) => readLocalFile(join(cwd, file)).kind === "data";

test("each file of sqlite3 goes to its own database, or stays local on purpose", async () => {
  mkdirSync(join(cwd, "data"));
  const { ok, log } = await run(
    `import sqlite3 from "sqlite3";
     for (const [n, file] of ["a.db", "file:data/b.db?cache=shared", "x.cache", ":memory:"].entries())
       new (sqlite3.verbose().Database)(file).exec("CREATE TABLE t AS SELECT " + n + " AS n");`,
    { BALSA_FILES: "a.db=first, data/b.db=second", BALSA_LOCAL_FILES: "*.cache" },
  );
  expect(log).toMatch("a.db is redirected to the database first on 127.0.0.1:");
  expect(log).toMatch("x.cache stays on this machine");
  expect([
    ok,
    await stored("first"),
    await stored("second"),
    hasData("a.db"),
    hasData("x.cache"),
  ]).toEqual([true, [0], [1], false, true]);
});

test.for([
  ["a second file", {}, "b.db cannot share the database"],
  ["an unlisted file", { BALSA_FILES: "a.db=first" }, "b.db has no database"],
  ["a file without a URL", { BALSA_URL: "" }, "a.db has no cluster"],
] as const)("%s is refused", async ([, variables, message]) => {
  const source =
    'import sqlite3 from "sqlite3"; new sqlite3.Database("a.db"); sqlite3.cached.Database("b.db");';
  expect(await run(source, variables)).toMatchObject({
    ok: false,
    log: expect.stringContaining(message),
  });
});

test.for(DIALECTS)(
  "Knex's %s dialect does not start empty while its file has data",
  async (client) => {
    new Sqlite(join(cwd, "app.db")).exec("PRAGMA page_size = 1024; CREATE TABLE t (n)").close();
    const log = expect.stringContaining(`balsa database import ${name} `);
    expect(await run(`${KNEX} await open("${client}").raw("SELECT 1");`)).toMatchObject({
      ok: false,
      log,
    });
  },
);

test.for([...DIALECTS, "libSQL", "sqlite3 in version 0.21"])(
  "a failed COMMIT reaches the caller of Knex on %s, which can then continue",
  async (client) => {
    if (client.endsWith("0.21"))
      symlinkSync(join(await oldOrms(), "knex"), join(cwd, "node_modules/knex"));
    // Like Lucid, this dialect extends that of sqlite3.
    const onLibsql = `class extends (await import("knex/lib/dialects/sqlite3/index.js")).default {
    async acquireRawConnection() { return new (await import("libsql")).default("http://${cluster.endpoints[0]}"); }
    async _query(db, query) {
      const { lastInsertRowid: lastID } = db.prepare(query.sql).run(query.bindings ?? []);
      return { ...query, context: { lastID } };
    }
  }`;
    const result = await run(`${KNEX}
    const k = open(${client === "libSQL" ? onLibsql : `"${client.split(" ")[0]}"`});
    await k.raw("PRAGMA foreign_keys = ON");
    await k.raw("CREATE TABLE t (id INTEGER PRIMARY KEY, n INT REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
    const unawaited = (trx) => void trx("t").insert({ n: 9 }).then(() => void trx.commit());
    const trx = await k.transaction();
    await trx("t").insert({ n: 9 });
    console.log(await trx.commit().catch(({ message }) => /FOREIGN KEY/.test(message)));
    console.log(await k.transaction(unawaited).catch(({ message }) => /FOREIGN KEY/.test(message)));
    console.log(...(await k("t").insert({ n: 1 })));
    await k.destroy();`);
    expect(result).toMatchObject({ ok: true, out: "true\ntrue\n1" });
    expect([await stored(client === "libSQL" ? "main" : name), hasData("app.db")]).toEqual([
      [1],
      false,
    ]);
  },
);

test.for(DIALECTS)(
  "Knex on %s keeps large rowids, and commits no pending query",
  async (client) => {
    const result = await run(`${KNEX} const k = open("${client}");
    await k.raw("CREATE TABLE t (n INTEGER PRIMARY KEY)");
    await k.transaction(async (trx) => {
      await trx("t").insert({ n: 1 });
      trx("t").insert({ n: 2 }).catch(() => {});
    }).catch(() => console.log("failed"));
    console.log(...(await k("t").insert({ n: k.raw("9007199254740993") })));
    await k.destroy();`);
    expect(result.out, result.log).toBe("failed\n9007199254740993n");
    expect(await stored()).toEqual([9007199254740993n]);
  },
);

test("a connection keeps the pragmas of afterCreate, and writable_schema outside a transaction", async () => {
  await cluster.connect().databases.create(name);
  const admin = new ClusterAdmin(`${cluster.url}/${name}`);
  await admin.set("allow_writable_schema", "on").finally(() => admin.close());
  const result = await run(`${KNEX}
    const k = open("better-sqlite3", "app.db", { afterCreate: (db, done) => done(db.pragma("foreign_keys = OFF"), db) });
    await k.raw("CREATE TABLE t (id INTEGER PRIMARY KEY, n DEFAULT 8 REFERENCES t)");
    await k.raw("PRAGMA writable_schema = ON");
    await k.raw("UPDATE sqlite_master SET sql = replace(sql, ?, ?)", ["8", "9"]);
    await k.raw("INSERT INTO t DEFAULT VALUES");
    await k.raw("VACUUM");
    await k.destroy();`);
  expect(result).toMatchObject({ ok: true });
  expect(await stored()).toEqual([9]);
});

const SYNCHRONOUS = [
  "better-sqlite3",
  "libsql",
  ...(process.versions["sqlite"] ? ["node:sqlite"] : []),
];

test.for(SYNCHRONOUS)(
  "%s opens only the files that may stay local, and a caught refusal is still logged",
  async (driver) => {
    const result = await run(
      `import * as driver from "${driver}";
     for (const file of [":memory:", "local.db", "app.db"])
       try { new (driver.DatabaseSync ?? driver.default)(file).exec("CREATE TABLE t (n)"); } catch { console.log(file); }`,
      { BALSA_LOCAL_FILES: "local.db" },
    );
    expect(result).toMatchObject({
      out: "app.db",
      log: expect.stringMatching(/app.db was opened with .* cannot be redirected/),
    });
    expect([hasData("local.db"), hasData("app.db")]).toEqual([true, false]);
  },
);

test.for([
  ["@fork/sqlite3", "warning: @fork/sqlite3 99.0.0 is untested"],
  ["sql.js", "warning: sql.js cannot be redirected"],
] as const)("loading %s prints a warning", async ([driver, warning]) => {
  const dir = join(cwd, "node_modules", driver);
  mkdirSync(join(dir, "lib"), { recursive: true });
  writeFileSync(
    join(dir, "package.json"),
    JSON.stringify({ name: driver, version: "99.0.0", main: "lib/sqlite3.js" }),
  );
  writeFileSync(join(dir, "lib/sqlite3.js"), "");
  expect((await run(`import "${driver}";`)).log).toMatch(warning);
});

test("Prisma's native engine opens only the files that may stay local", async () => {
  // The stand-in for the addon's loader comes first, so the preload wraps it.
  writeFileSync(
    join(cwd, "addon.cjs"),
    "process.dlopen = (module) => { module.exports = { QueryEngine: class {} }; };",
  );
  const { out, log } = await run(
    `const addon = {};
     process.dlopen(addon, "/app/libquery_engine.so.node");
     const open = (url, more, adapter) => {
       const datamodel = 'datasource db {\\n url = ' + url + '\\n}';
       const options = { datamodel, configDir: "prisma", env: { URL: "file:env.db?socket_timeout=5" }, ...more };
       try { new addon.exports.QueryEngine(options, () => {}, adapter); console.log("opened"); }
       catch ({ message }) { console.log(message.split(" ")[1].replace(process.cwd(), "")); }
     };
     open('"file:./dev.db"');
     open('env("URL")');
     open('"file:local.db"', { datasourceOverrides: { db: "file:../other.db" } });
     open('"file:local.db"');
     open('"postgresql://localhost/shop"');
     open('"file:./dev.db"', {}, {});`,
    { BALSA_LOCAL_FILES: "local.db", NODE_OPTIONS: "--require ./addon.cjs" },
  );
  const refused = ["/prisma/dev.db", "/prisma/env.db", "/other.db"];
  expect(out.split("\n"), log).toEqual([...refused, "opened", "opened", "opened"]);
});

test("a spawned process is redirected too, and finds the file that its parent has opened", async () => {
  const result =
    await run(`import sqlite3 from "sqlite3"; import fs from "node:fs"; import { spawn } from "node:child_process";
    const sql = fs.existsSync("app.db") ? "INSERT INTO t VALUES (2)" : "CREATE TABLE t AS SELECT 1 AS n";
    new sqlite3.Database("app.db").exec(sql, () => process.argv[2] ?? spawn(process.execPath, ["app.mjs", "child"]));`);
  expect([result.ok, await stored()]).toEqual([true, [1, 2]]);
});

test("no child or worker creates a local database, and its own env gets no URL", async () => {
  writeFileSync(
    join(cwd, "child.cjs"),
    `try { new (require("better-sqlite3"))(process.argv[2]).exec("CREATE TABLE u (n)"); }
     catch ({ code }) { console.log(code, process.env.BALSA_URL === undefined); }`,
  );
  const result = await run(
    `import { execFileSync, fork } from "node:child_process"; import { once } from "node:events";
    import fs from "node:fs"; import { Worker } from "node:worker_threads";
    const [node, argv, stdio] = [process.execPath, ["other.db"], "inherit"];
    execFileSync(node, ["--disallow-code-generation-from-strings", "child.cjs", ...argv, "--permission"], { env: {}, stdio });
    await once(fork("child.cjs", argv, { env: {}, execArgv: [] }), "exit");
    await once(new Worker("./child.cjs", { argv, env: {}, execArgv: [] }), "exit");
    await once(new Worker('require("./child.cjs")', { argv, eval: true }), "exit");
    execFileSync("env", ["-i", node, "child.cjs", "jobs.db"], { stdio });
    fs.writeFileSync("jobs.db", "");`,
    { BALSA_FILES: "jobs.db=jobs" },
  );
  const lines = [...Array(3).fill("REFUSED true"), "REFUSED false", "SQLITE_CANTOPEN true"];
  expect([result.ok, result.out], result.log).toEqual([true, lines.join("\n")]);
  expect([hasData("other.db"), hasData("jobs.db")]).toEqual([false, false]);
});

test("a worker that evaluates a script inherits Node's flags, and a sandboxed child starts", async () => {
  writeFileSync(
    join(cwd, "parent.cjs"),
    `const script = 'console.log(process.noDeprecation)';
     new (require("node:worker_threads").Worker)(script, { eval: true });`,
  );
  const result = await run(
    `import { execFileSync } from "node:child_process";
    const [node, stdio] = [process.execPath, "inherit"];
    const flag = process.allowedNodeEnvironmentFlags.has("--permission") ? "--permission" : "--experimental-permission";
    execFileSync(node, ["--no-deprecation", "--max-old-space-size=200", "parent.cjs"], { stdio });
    execFileSync(node, [flag, "-p", "'sandboxed'"], { env: {}, stdio });`,
    { BALSA_FILES: "jobs.db=jobs" },
  );
  expect([result.ok, result.out], result.log).toEqual([true, "true\nsandboxed"]);
});

test.for(["new", "plain file"])(
  "a %s placeholder can be neither copied nor written",
  async (kind) => {
    if (kind !== "new") writeFileSync(join(cwd, "app.db"), `balsa:${name}\n`);
    const opening =
      kind === "new" ? 'await new Promise((done) => new sqlite3.Database("app.db", done));' : "";
    const result = await run(
      `import sqlite3 from "sqlite3"; import fs from "node:fs"; import { execSync } from "node:child_process";
    ${opening}
    for (const use of [
      () => fs.accessSync("app.db", fs.constants.W_OK),
      () => fs.copyFileSync("app.db", "a"),
      () => fs.promises.cp("app.db", "b", { recursive: true }),
      () => fs.readFileSync("app.db"),
      () => fs.createReadStream("app.db").toArray(),
      () => fs.copyFileSync("app.mjs", "app.db"),
      () => fs.renameSync("app.mjs", "app.db"),
      () => fs.unlinkSync("app.db"),
      () => execSync("cp app.db c"),
    ]) process.stdout.write(await Promise.resolve().then(use).then(() => "+", () => "-"));`,
      { BALSA_FILES: `app.db=${name}` },
    );
    expect(result.out, result.log).toBe("+--------");
  },
);

test("an installation can begin with an empty file, and then needs its own database", async () => {
  const source = `import sqlite3 from "sqlite3"; new sqlite3.Database("app.db").exec("CREATE TABLE IF NOT EXISTS t (n)");`;
  const logOf = async (path: string) => (await run(source, { BALSA_URL: cluster.url + path })).log;
  writeFileSync(join(cwd, "app.db"), "");
  expect(await logOf("")).toMatch("end BALSA_URL with /DATABASE");
  expect(await run(source)).toMatchObject({ ok: true, log: expect.stringContaining("created") });
  expect(await logOf("/typo")).toMatch(`belongs to the database ${name}, not typo`);
  await cluster.connect().databases.drop(name);
  expect(await logOf(`/${name}`)).toMatch(`the cluster has no database ${name}`);
  expect(await cluster.connect().databases.list()).not.toContain("typo");
});

test("a placeholder that the user has written keeps a mistyped database from being created", async () => {
  const source = `import sqlite3 from "sqlite3"; new sqlite3.Database("app.db").exec("CREATE TABLE t AS SELECT 1 AS n");`;
  await cluster.connect().databases.create(name);
  writeFileSync(join(cwd, "app.db"), `balsa:${name}\n`);
  const { log } = await run(source, { BALSA_URL: `${cluster.url}/typo` });
  expect(log).toMatch(`belongs to the database ${name}, not typo`);
  expect([(await run(source)).ok, await stored()]).toEqual([true, [1]]);
});

test.for(DIALECTS)("Knex under an alias reports a failed COMMIT on %s", async (dialect) => {
  cpSync(join(ROOT, "node_modules/knex"), join(cwd, "node_modules/builder"), { recursive: true });
  const { out, log } = await run(`${KNEX.replace('"knex"', '"builder"')}
    const db = open("${dialect}");
    await db.raw("PRAGMA foreign_keys = ON");
    await db.raw("CREATE TABLE t (id INTEGER PRIMARY KEY, n REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
    const trx = await db.transaction();
    await trx("t").insert({ n: 9 });
    await trx.commit().catch(({ message }) => console.log(message));
    await db.destroy();`);
  expect(out, log).toMatch("FOREIGN KEY");
});

test("the preload warns unless some process has redirected a file, also from another directory", async () => {
  const child = `require(${JSON.stringify(sqlite3Dir)}).cached.Database(${JSON.stringify(join(cwd, "app.db"))}).close()`;
  const spawning = (code: string) => `import { execFileSync } from "node:child_process";
    execFileSync(process.execPath, ["-e", ${JSON.stringify(code)}], { cwd: "/" });`;
  const variables = { NODE_OPTIONS: "--import balsa/register" };
  const idle = await run(spawning("0"), variables);
  expect([idle.ok, idle.log.match(/no file has been redirected/g)?.length]).toEqual([true, 1]);
  const { ok, log } = await run(spawning(child), variables);
  expect([ok, log]).toEqual([true, expect.not.stringContaining("warning")]);
});

test("an addon with an unknown name is noticed if it contains SQLite", async () => {
  cpSync(join(sqlite3Dir, "build/Release/node_sqlite3.node"), join(cwd, "store.node"));
  const source = `const module = { exports: {} };
    process.dlopen(module, process.cwd() + "/store.node");
    new module.exports.Database("app.db");`;
  expect(await run(source)).toMatchObject({
    ok: false,
    log: expect.stringContaining("store.node, which cannot be redirected"),
  });
});

test("a placeholder can move, but is refused as a copy, beside a WAL, and after the application has replaced it", async () => {
  const opening = (file: string) => `import sqlite3 from "sqlite3"; import fs from "node:fs";
    const open = (file) => new Promise((resolve) => new sqlite3.Database(file, (error) => resolve(error?.message)));
    console.log(await open("${file}"));`;
  await run(opening("app.db"));
  execFileSync("cp", ["-R", "app.db", "copy.db"], { cwd });
  expect((await run(opening("copy.db"))).out).toMatch("is a copy of the placeholder");
  rmSync(join(cwd, "app.db"), { recursive: true });
  const reset = `${opening("copy.db")} fs.rmSync("copy.db", { recursive: true }); console.log(await open("copy.db"));`;
  expect(await run(reset)).toMatchObject({
    out: expect.stringMatching(/^undefined\n.*was deleted or replaced/),
    log: expect.stringContaining("app.db, and opens the same database"),
  });
  writeFileSync(join(cwd, "real.db"), "");
  writeFileSync(join(cwd, "real.db-wal"), "frames");
  symlinkSync("real.db", join(cwd, "link.db"));
  expect((await run(opening("link.db"))).out).toMatch("link.db has data");
});

test("a URI with mode=ro is read-only", async () => {
  const result = await run(`import sqlite3 from "sqlite3";
    new sqlite3.Database("app.db", () =>
      new sqlite3.Database("file:app.db?mode=ro").exec("CREATE TABLE t (n)", (error) => console.log(error?.code)));`);
  expect(result.out).toBe("SQLITE_READONLY");
});

test("without OPEN_CREATE, a new file cannot be opened until the application has created it", async () => {
  const result = await run(`${KNEX} import sqlite3 from "sqlite3";
    const k = knex({ client: "better-sqlite3", connection: { filename: "app.db", options: { readonly: true } },
      useNullAsDefault: true, log: { warn() {} } });
    console.log(await k.raw("SELECT 1").catch(({ code }) => code).finally(() => k.destroy()));
    const { OPEN_READONLY, OPEN_READWRITE, OPEN_CREATE } = sqlite3;
    for (const mode of [OPEN_READONLY, OPEN_READWRITE, OPEN_READWRITE | OPEN_CREATE, OPEN_READWRITE])
      console.log(await new Promise((resolve) => new sqlite3.Database("app.db", mode, (error) => resolve(error?.code))));`);
  expect(result.out).toBe(`${"SQLITE_CANTOPEN\n".repeat(3)}undefined\nundefined`);
});

test("a Buffer stays in memory, and sqlite3's Statement can be constructed", async () => {
  const result =
    await run(`${KNEX} import sqlite3 from "sqlite3"; import Sqlite from "better-sqlite3";
    const k = open("better-sqlite3", new Sqlite().exec("CREATE TABLE t AS SELECT 7 AS n").serialize());
    console.log((await k("t").first().finally(() => k.destroy())).n);
    const statement = new sqlite3.Statement(new sqlite3.Database("app.db"), "SELECT 8 AS n", () => {});
    statement.get((_, { n }) => console.log(n, statement instanceof sqlite3.Statement));`);
  expect(result.out).toBe("7\n8 true");
});

test("a database in memory has the methods of the application's subclass", async () => {
  const result = await run(`import sqlite3 from "sqlite3";
    class Store extends sqlite3.Database { show() { this.get("SELECT 7 AS n", (_, { n }) => console.log(n)); } }
    const store = new Store(":memory:");
    if (store instanceof sqlite3.Database) store.show();`);
  expect(result).toMatchObject({ ok: true, out: "7" });
});

test("a file with double-quoted strings moves to the cluster, and is not installed again where it is missing", async () => {
  const source = `import sqlite3 from "sqlite3"; import fs from "node:fs";
    const sql = fs.existsSync("app.db") ? 'INSERT INTO v VALUES ("a")' : \`DROP TABLE IF EXISTS t;
      CREATE TABLE t (n CHECK ("n" <> "c")); CREATE VIEW v AS SELECT "n" FROM t WHERE n <> "d";
      CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (new."n" || "b"); END\`;
    new sqlite3.Database("app.db").exec(sql);`;
  await run(source, { BALSA_LOCAL_FILES: "app.db" });
  const env = { ...process.env, BALSA_URL: cluster.url };
  execFileSync(
    process.execPath,
    [join(ROOT, "dist/cli/main.js"), "database", "import", name, "app.db"],
    { cwd, env },
  );
  expect(await run(source)).toMatchObject({
    ok: false,
    log: expect.stringContaining("written without the preload"),
  });
  writeFileSync(join(cwd, "app.db"), "");
  await run(source);
  rmSync(join(cwd, "app.db"), { recursive: true });
  expect(await run(source)).toMatchObject({
    ok: false,
    log: expect.stringContaining("run mkdir "),
  });
  expect(await stored()).toEqual(["ab"]);
});

test.for(DIALECTS)(
  "on %s, SQL that uses local time requires TZ=UTC, and a swallowed refusal is logged",
  async (client) => {
    const source = `${KNEX} const k = open("${client}");
    for (const args of [
      ["SELECT date(), coalesce(NULL, 'utc')"],
      ["SELECT datetime(max(1, 2), 'unixepoch', ?)", ["localtime"]],
      ["CREATE TABLE IF NOT EXISTS t (at DEFAULT (DATETIME('now', 'localtime')))"],
      ["INSERT INTO t DEFAULT VALUES"],
      ["CREATE VIRTUAL TABLE f USING fts4"],
    ]) process.stdout.write(await k.raw(...args).then(() => "+", () => "-"));
    await k.destroy();`;
    const elsewhere = { TZ: "Europe/London" };
    expect(await run(source, elsewhere)).toMatchObject({
      out: "+-+--",
      log: expect.stringContaining("TZ=UTC"),
    });
    expect(await run(source, { TZ: "UTC" })).toMatchObject({
      out: "++++-",
      log: expect.stringMatching(/refused: .*FTS/i),
    });
  },
);

test("sqlite3 opens its database once the cluster answers, even after its deadline", async () => {
  const node = cluster.node(1);
  node.signal("SIGSTOP");
  const source = `import sqlite3 from "sqlite3";
    process.stderr.write = (text) => /still waiting/.test(text) && process.kill(${node.pid}, "SIGCONT");
    new sqlite3.Database("app.db", (error) => console.log(error));`;
  const result = await run(source, { BALSA_URL: `${cluster.url}/${name}?deadlineMs=500` });
  node.signal("SIGCONT");
  expect(result.out).toBe("null");
});
