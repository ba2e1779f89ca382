/**
 * Tests the package that `npm pack` builds: its contents, and that it runs after npm installs it.
 */

import { execFile } from "node:child_process";
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { afterAll, afterEach, beforeAll, expect, test, vi } from "vitest";
import { foundCluster } from "../../../src/server/founding.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa, killAll, RunningCommand } from "../../cli/command.ts";
import { ConsoleClient } from "../../console/console-client.ts";
import { writerOf } from "../../support/clusters/process-tree.ts";
import {
  cachedPackages,
  installPackages,
  linkModules,
  NODE_24,
  packBalsa,
  unpackBalsa,
} from "../../support/programs/npm-packages.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const run = promisify(execFile);

let directory = "";
let archive = "";

beforeAll(async () => {
  directory = mkdtempSync(join(tmpdir(), "balsa-install-"));
  archive = await packBalsa();
});

afterEach(killAll);

afterAll(() => removeDirectory(directory));

const unpack = (app: string) => unpackBalsa(archive, join(directory, app));

test("the package contains every file that its documentation links to", () => {
  const root = unpack("documents");
  const documents = readdirSync(root, { recursive: true, encoding: "utf8" }).filter((path) =>
    path.endsWith(".md"),
  );
  const missing = documents.flatMap((path) => {
    const links = readFileSync(join(root, path), "utf8").matchAll(/\]\(([^)#\s]+)[^)]*\)/g);
    const targets = [...links].map((link) => link[1] ?? "").filter((to) => !/^\w+:/.test(to));
    return targets
      .filter((to) => !existsSync(join(root, dirname(path), to)))
      .map((to) => [path, to]);
  });
  expect(documents).toContain("README.md");
  expect(missing).toEqual([]);
});

// CI installs with --ignore-scripts, so it would never run such a script.
test("the package has no scripts that npm runs during an installation", () => {
  const root = unpack("scripts");
  const { scripts } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
  const isRunByInstall = (name: string) =>
    /^((pre|post)?(install|prepare|dependencies)|prepublish)$/.test(name);
  expect(Object.keys(scripts).filter(isRunByInstall)).toEqual([]);
  // npm runs node-gyp for a package with this file.
  expect(existsSync(join(root, "binding.gyp"))).toBe(false);
});

test("a node of the packed package serves the console's page, its files and its API", async () => {
  const root = unpack("console");
  linkModules(dirname(root));
  const port = await freePorts(1);
  const argv = [
    "cluster",
    "--nodes",
    "1",
    "--dir",
    join(directory, "console", "data"),
    "--port",
    `${port}`,
    "--console-port",
    "0",
  ];
  const cluster = new RunningCommand(argv, "ignore", {
    node: process.execPath,
    main: join(root, "dist/cli/main.js"),
  });
  await cluster.prints(/^-- the cluster is ready$/m);
  const url = `http://127.0.0.1:${port}/console/`;
  const { results } = await new ConsoleClient(url).call("sql", { sql: "SELECT 'packed'" });
  expect(results[0]?.rows).toEqual([["packed"]]);
  const page = await (await fetch(url)).text();
  const files = [...page.matchAll(/(?:src|href)="([^"#]+)"/g)].map(([, name = ""]) => name);
  expect(files).toContainEqual(expect.stringMatching(/\.js$/));
  for (const name of files)
    expect((await fetch(new URL(name, url), { method: "HEAD" })).status, name).toBe(200);
  cluster.child.kill("SIGTERM");
  await cluster.ended;
});

const STRICTEST = [
  ...[
    "--strict",
    "--exactOptionalPropertyTypes",
    "--noUncheckedIndexedAccess",
    "--noImplicitOverride",
  ],
  ...["--noPropertyAccessFromIndexSignature", "--verbatimModuleSyntax", "--isolatedModules"],
  ...["--erasableSyntaxOnly", "--module", "nodenext", "--noEmit"],
];

const TYPED_APP = `
  import { ClusterAdmin, connect, type Row } from "balsa";
  import { openArchive } from "balsa/archive";
  import { clusterFetch } from "balsa/libsql";
  import { migrate } from "balsa/migrate";
  import { openNode } from "balsa/embedded";
  import { PrismaBalsa } from "balsa/prisma";
  import { useCluster } from "balsa/sqlite3";
  import { TestCluster } from "balsa/testing";
  interface Todo { title: string; due?: string }
  declare const todo: Todo;
  const { URL: url, TEXT: text } = process.env;
  await using cluster = await TestCluster.start({ dir: text });
  await using db = connect(url, { token: text, tls: { ca: text }, signal: undefined });
  await using node = await openNode({ id: 4, dir: "data", listen: "127.0.0.1:4004", archive: text });
  const row: Row | undefined = node.local.prepare("SELECT :title").get(todo);
  const todos: Todo[] = await db.sql<Todo>\`SELECT * FROM todo WHERE id IN \${[1, 2]}\`;
  await db.prepare("SELECT :title").all(todo);
  await db.batch([{ sql: "SELECT :title", args: todo }, db.sql\`SELECT 1\`]);
  await db.transaction((tx) => tx.prepare("SELECT :title").run(todo));
  await db.blob.write("a", Buffer.from("a"), { type: text });
  // @ts-expect-error undefined is not an SQL value
  await db.prepare("SELECT ?").get(text);
  // @ts-expect-error an object is not an SQL value
  await db.prepare("SELECT :todo").get({ todo });
  // @ts-expect-error a promise is not an SQL value
  await db.prepare("SELECT ?").get(db.ready());
  // @ts-expect-error an object is not an SQL value
  db.sql\`SELECT \${todo}\`;
  const response: Response = await clusterFetch(url)("http://balsa/v2");
  useCluster("app.db", url);
  await migrate(url, "migrations", { deadlineMs: undefined });
  await openArchive("file:///backup", { cluster: text });
  console.log(row, todos, response, new PrismaBalsa(url), new ClusterAdmin(url));`;

const TYPED_ADAPTERS = `
  import { drizzle } from "balsa/drizzle";
  import { knexClient } from "balsa/knex";
  import { BalsaDialect } from "balsa/kysely";
  import { BalsaDataSource } from "balsa/typeorm";
  import knex from "knex";
  import { Kysely } from "kysely";
  const { URL: url } = process.env;
  await drizzle(url).transaction(async () => {}, { retries: undefined });
  knex({ client: knexClient(url) });
  new Kysely({ dialect: new BalsaDialect({ database: url }) });
  await new BalsaDataSource(url, { entities: [] }).initialize();`;

test("apps that import all entry points compile with the strictest options and only Node's type definitions", async () => {
  const modules = dirname(unpack("types"));
  linkModules(modules, "@types");
  mkdirSync(join(modules, "@types"));
  symlinkSync(join(ROOT, "node_modules/@types/node"), join(modules, "@types/node"));
  const errorsOf = async (source: string, ...options: string[]) => {
    const cwd = dirname(modules);
    writeFileSync(join(cwd, "app.mts"), source);
    const compiled = run(
      join(ROOT, "node_modules/.bin/tsc"),
      [...STRICTEST, ...options, "app.mts"],
      { cwd },
    );
    return (await compiled.catch((error: { stdout: string }) => error)).stdout;
  };
  expect(await errorsOf(TYPED_APP)).toBe("");
  // Drizzle's type declarations have errors of their own.
  expect(await errorsOf(TYPED_ADAPTERS, "--skipLibCheck")).toBe("");
});

const BOTH_PACKAGES = `
  import { connect, type Database, SqlError } from "balsa-client";
  import { migrateAll } from "balsa-client/migrate";
  import { assertNoStaleReads, record, TestCluster } from "balsa/testing";
  const cluster = await TestCluster.start({ nodes: 1 });
  const db: Database = cluster.connect();
  const own = record(connect(cluster.url));
  await migrateAll(db, "migrations");
  console.log(await db.sql\`SELECT \${own.sql\`nothing\`}\`.get().catch((error) => error instanceof SqlError));
  assertNoStaleReads(own);
  await own.close();
  await cluster.stop();`;

test("the client package is small, loads alone, and shares its classes and types with the complete package", async () => {
  const cwd = join(directory, "both", "app");
  mkdirSync(join(cwd, "migrations"), { recursive: true });
  writeFileSync(join(cwd, "migrations/001.sql"), "CREATE TABLE t (n);");
  const packed = await run("npm", ["run", "--silent", "--ignore-scripts", "pack-client", cwd], {
    cwd: ROOT,
  });
  await installPackages(cwd, [join(cwd, packed.stdout.trim())]);
  const modules = join(cwd, "node_modules");
  const read = (path: string) => JSON.parse(readFileSync(join(modules, path), "utf8"));
  expect(Object.keys(read(".package-lock.json").packages).length).toBeLessThanOrEqual(45);
  expect(Number.parseInt((await run("du", ["-sm", modules])).stdout, 10)).toBeLessThanOrEqual(20);
  expect(
    readdirSync(modules, { recursive: true }).filter((path) => /\.(node|so|gyp)$/.test(`${path}`)),
  ).toEqual([]);

  const { exports, peerDependencies } = read("balsa-client/package.json");
  for (const [name = ""] of Object.keys(peerDependencies).map((peer) => peer.split("/")))
    symlinkSync(join(ROOT, "node_modules", name), join(modules, name));
  const entries = Object.keys(exports).filter((name) => !name.endsWith(".json"));
  writeFileSync(
    join(cwd, "alone.mjs"),
    entries.map((name) => `import "${join("balsa-client", name)}";`).join(""),
  );
  await run(process.execPath, ["alone.mjs"], { cwd });

  linkModules(dirname(unpack("both")));
  writeFileSync(join(cwd, "app.mts"), BOTH_PACKAGES);
  const options = ["--strict", "--skipLibCheck", "--module", "nodenext", "app.mts"];
  expect(
    (await run(join(ROOT, "node_modules/.bin/tsc"), options, { cwd }).catch((error) => error))
      .stdout,
  ).toBe("");
  expect((await run(process.execPath, ["app.mjs"], { cwd })).stdout).toBe("true\n");
});

test("if the better-sqlite3 binary is missing, the CLI and openNode explain in one line how to install it", async () => {
  const root = unpack("no-binary");
  const modules = dirname(root);
  linkModules(modules, "better-sqlite3");
  for (const part of ["lib", "package.json"]) {
    const path = join("better-sqlite3", part);
    cpSync(join(ROOT, "node_modules", path), join(modules, path), { recursive: true });
  }
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const dir = join(directory, "data");
  foundCluster(dir);
  const line = /^.*without a binary for Node v.*: (run|remove) .*better-sqlite3.*\n$/;

  const argv = ["serve", "--id", "1", "--dir", dir, "--listen", listen, "--peers", `1=${listen}`];
  const command = new RunningCommand(argv, "ignore", {
    node: process.execPath,
    main: join(root, "dist/cli/main.js"),
  });
  expect(await command.ended).toEqual({ code: 1, signal: null });
  expect(command.err).toMatch(line);

  const app = join(modules, "app.mjs");
  const options = JSON.stringify({ id: 1, dir, listen, peers: { 1: listen } });
  writeFileSync(
    app,
    `import { openNode } from "balsa/embedded"; openNode(${options}).catch((error) => console.log(error.message));`,
  );
  expect((await run(process.execPath, [app])).stdout).toMatch(line);
});

test("after better-sqlite3 was replaced, a node starts no writer with it, and prints the fix at its next start", async () => {
  const root = unpack("replaced");
  linkModules(dirname(root), "better-sqlite3");
  const [original, binding] = [
    join(ROOT, "node_modules/better-sqlite3"),
    join(root, "../better-sqlite3"),
  ];
  mkdirSync(binding);
  for (const name of readdirSync(original).filter((name) => name !== "package.json"))
    symlinkSync(join(original, name), join(binding, name));
  const manifest = JSON.parse(readFileSync(join(original, "package.json"), "utf8"));
  const install = (version: string) =>
    writeFileSync(join(binding, "package.json"), JSON.stringify({ ...manifest, version }));
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const dir = join(directory, "replaced", "data");
  foundCluster(dir);
  const argv = ["serve", "--id", "1", "--dir", dir, "--listen", listen, "--peers", `1=${listen}`];
  const serve = () =>
    new RunningCommand(argv, "ignore", {
      node: process.execPath,
      main: join(root, "dist/cli/main.js"),
    });
  const write = () => balsa("sql", "--endpoints", listen, "CREATE TABLE IF NOT EXISTS t (a)");

  install("12.2.0");
  const running = serve();
  expect((await write()).code).toBe(0);
  install("12.1.0");
  process.kill(writerOf(running.pid), "SIGKILL");
  await running.prints(/--save-exact better-sqlite3@12.2.0. Then restart the node/);
  running.child.kill("SIGTERM");
  await running.ended;

  await serve().prints(/12.1.0 is installed instead of 12.2.0.*--save-exact better-sqlite3@12.2.0/);
  expect((await write()).code).toBe(0);
});

test("without a binary of Balsa's extension, a node compiles it, or says what to install", async () => {
  const root = unpack("no-extension");
  linkModules(dirname(root));
  await removeDirectory(join(root, "dist/hooks"));
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const dir = join(directory, "no-extension", "data");
  foundCluster(dir);
  const argv = ["serve", "--id", "1", "--dir", dir, "--listen", listen, "--peers", `1=${listen}`];
  const serve = () =>
    new RunningCommand(argv, "ignore", {
      node: process.execPath,
      main: join(root, "dist/cli/main.js"),
    });

  vi.stubEnv("CC", "missing-compiler");
  const failing = serve();
  vi.unstubAllEnvs();
  expect(await failing.ended).toEqual({ code: 1, signal: null });
  expect(failing.err).toContain("install a C compiler");

  serve();
  expect((await balsa("sql", "--endpoints", listen, "CREATE TABLE t (a)")).code).toBe(0);
});

test("on Node 24, npm 12 installs the package with its dependencies, and the README's example runs", {
  timeout: 300_000,
}, async () => {
  const tools = await cachedPackages("node-24", NODE_24.packages);
  const node = join(tools, NODE_24.bin, "node");
  const npm = join(tools, "node_modules", "npm", "bin", "npm-cli.js");
  const app = join(directory, "app");
  mkdirSync(app);
  await run(node, [npm, "install", "--prefer-offline", "--no-audit", "--prefix", app, archive], {
    cwd: app,
  });

  const main = join(app, "node_modules/balsa/dist/cli/main.js");
  const port = await freePorts(1);
  const argv = [
    "cluster",
    "--nodes",
    "1",
    "--no-console",
    "--dir",
    join(app, "data"),
    "--port",
    `${port}`,
  ];
  const cluster = new RunningCommand(argv, "ignore", { node, main });
  await cluster.prints(/^-- node \d is the leader/m);

  const readme = readFileSync(join(app, "node_modules/balsa/README.md"), "utf8");
  const example = /```ts\n(\/\/ example.mjs.*?)```/s.exec(readme)?.[1] ?? "";
  const here = example.replace(/balsa:\/\/[\d.:,]+/, `balsa://127.0.0.1:${port}`);
  writeFileSync(join(app, "example.mjs"), here);
  const { stdout, stderr } = await run(node, ["example.mjs"], { cwd: app });
  expect(stderr).toBe("");
  expect(stdout).toContain("Lisboa");

  const sql = new RunningCommand(
    [
      "sql",
      "SELECT count(*) AS tables FROM sqlite_schema",
      "--json",
      "--endpoints",
      `127.0.0.1:${port}`,
    ],
    "ignore",
    { node, main },
  );
  expect(await sql.ended).toEqual({ code: 0, signal: null });
  expect(sql.out).toContain('"tables":0');
  cluster.child.kill("SIGTERM");
  await cluster.ended;
});
