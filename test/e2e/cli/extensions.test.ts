/** `--extension`: data that needs an extension, and nodes whose extensions differ. */

import { copyFileSync, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { readExtensions } from "../../../src/engine/shared/sqlite/extension-files.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { killAll, RunningCommand, until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";
import { ConsoleClient } from "../../console/console-client.ts";
import { compileExtension } from "../../support/data/extension.ts";

let home = "";
let pure = "";
let wild = "";
let cluster: TestCluster | null = null;

beforeAll(() => {
  home = mkdtempSync(join(tmpdir(), "balsa-extensions-"));
  pure = compileExtension(home, "pure");
  wild = compileExtension(home, "wild", 'PREFIX="wild_"', "FLAGS=0");
});

afterEach(async () => {
  killAll();
  await cluster?.stopNodes();
  await cluster?.stop();
  cluster = null;
});

afterAll(() => removeDirectory(home));

const SCHEMA = `
  CREATE TABLE t (id INTEGER PRIMARY KEY, n, twice AS (times(n)) STORED);
  CREATE INDEX tn ON t(times(n));
  CREATE TABLE w (k TEXT COLLATE backwards PRIMARY KEY) WITHOUT ROWID`;

describe("a cluster with extensions", () => {
  const both = () => ["--extension", `${pure}#deterministic`, "--extension", wild];

  test("a cluster with extensions supports writes, leader elections, adding a node and exports", async () => {
    cluster = await TestCluster.start({ args: both(), directConnections: true });
    const db = cluster.connect();
    await db.exec(SCHEMA);
    await db.prepare("INSERT INTO t(n) SELECT value FROM upto(200)").run();
    await db.prepare("INSERT INTO w SELECT 'k' || n FROM t").run();
    await expect(db.prepare("INSERT INTO t(n) VALUES (wild_times(1))").run()).rejects.toMatchObject(
      {
        code: "REFUSED",
        message: expect.stringMatching(/wild_times\(\) from the extension wild/),
      },
    );
    const read = "SELECT wild_times(twice) AS x FROM t WHERE times(n) = 40";
    for (const { id } of cluster.nodes) {
      expect(await cluster.connectTo(id).prepare(read).get()).toEqual({ x: 80 });
    }
    const killed = await cluster.killLeader();
    await db.prepare("UPDATE t SET n = n + 1 WHERE times(n) > 300").run();
    killed.start();
    const added = await cluster.add();
    await cluster.caughtUp();
    expect(await cluster.connectTo(added.id).prepare(read).get()).toEqual({ x: 80 });
    const endpoints = ["--endpoints", cluster.endpoints.join(",")];
    const verified = await balsa("verify", ...endpoints);
    expect(verified, verified.err).toMatchObject({ code: 0 });
    const [plain, failed] = [join(home, "plain.db"), join(home, "failed.db")];
    const exported = await balsa("export", plain, ...endpoints, ...both());
    expect(exported, exported.err).toMatchObject({ code: 0 });
    const without = await balsa("export", failed, ...endpoints);
    expect(without).toMatchObject({
      code: 2,
      err: expect.stringMatching(/backwards.*--extension/),
    });
    await cluster.stopNodes();
    const extensions = readExtensions([{ path: pure }, { path: wild }]);
    const contents = cluster.nodes.map(
      ({ dir }) => readFileContent(join(dir, "main.db"), extensions).digest,
    );
    expect(new Set(contents).size).toBe(1);
    expect(readFileContent(plain, extensions).digest).toBe(contents[0]);
  });

  test("a node with different extensions is rejected, and the difference is reported", async () => {
    cluster = await TestCluster.start({
      args: ["--extension", `${pure}#deterministic`],
      directConnections: true,
    });
    const leader = await cluster.ready();
    const db = cluster.connect();
    await db.exec(SCHEMA);
    const other = cluster.nodes.find(({ id }) => id !== leader.id) as NodeProcess;
    await other.stop();
    const { options } = other;
    const log = join(home, "other.log");
    const undeclared = new NodeProcess({ ...options, log, args: ["--extension", pure] });
    undeclared.start();
    try {
      const differs = /pure is declared differently \(here (\w+), there (\w+)\)/;
      await until(
        () => differs.test(undeclared.logTail(50)) && differs.test(leader.logTail(50)),
        () => `${undeclared.logTail(50)}\n${leader.logTail(50)}`,
      );
      expect(differs.exec(undeclared.logTail(50))?.[1]).toBe("undeclared");
      expect(differs.exec(leader.logTail(50))?.[1]).toBe("deterministic");
      await db.prepare("INSERT INTO t(n) VALUES (1)").run();
    } finally {
      await undeclared.kill();
    }
    other.start();
    await cluster.caughtUp();
  });

  test("balsa import accepts a file that needs an extension only if the extension is loaded", async () => {
    const places = ["--node", `1=${join(home, "data", "node1")}`];
    const file = join(home, "file.db");
    const maker = new Sqlite(file).loadExtension(pure);
    maker.exec(`${SCHEMA}; INSERT INTO t(n) VALUES (1), (2)`).close();
    const refused = await balsa("import", file, ...places);
    expect(refused).toMatchObject({ code: 1, err: expect.stringMatching(/cannot be imported/) });
    const imported = await balsa("import", file, ...places, ...both());
    expect(imported, imported.err).toMatchObject({ code: 0 });
    cluster = await TestCluster.start({ nodes: 1, dir: join(home, "data"), args: both() });
    await cluster.connect().prepare("INSERT INTO t(n) VALUES (3)").run();
    const sum = await cluster.connect().prepare("SELECT sum(twice) AS s FROM t").get();
    expect(sum).toEqual({ s: 12 });
  });
});

describe("an extension that cannot be loaded", () => {
  async function serve(...flags: readonly string[]) {
    const listen = `127.0.0.1:${await freePorts(1)}`;
    const own = ["--id", "1", "--dir", join(home, "node"), "--listen", listen];
    const command = new RunningCommand(["serve", ...own, "--join", ...flags]);
    return { ...(await command.ended), err: command.err };
  }

  test("balsa serve refuses to start with an invalid extension and reports why", async () => {
    const missing = await serve("--extension", join(home, "missing.so"));
    expect(missing).toMatchObject({ code: 2, err: expect.stringMatching(/there is no file/) });
    const hash = await serve("--extension", `${pure}#sha256=${"0".repeat(64)}`);
    expect(hash).toMatchObject({
      code: 2,
      err: expect.stringMatching(/has the SHA-256 [0-9a-f]{64}, not 0{64}/),
    });
    const syntax = await serve("--extension", `${pure}#determined`);
    expect(syntax).toMatchObject({
      code: 2,
      err: expect.stringMatching(/Expected deterministic, .* but got "determined"/),
    });
    writeFileSync(join(home, "text.so"), "no library");
    const text = await serve("--extension", join(home, "text.so"));
    expect(text).toMatchObject({
      code: 2,
      err: expect.stringMatching(/extension text cannot be loaded/),
    });
    const crashing = compileExtension(home, "crashing", "CRASHES");
    const crash = await serve("--extension", crashing);
    expect(crash).toMatchObject({
      code: 2,
      err: expect.stringMatching(/extension crashing cannot be used: .*SIG/),
    });
    const taker = compileExtension(home, "taker", 'TAKES="random"', "TAKES_COUNT=0");
    const taken = await serve("--extension", `${taker}#deterministic`);
    expect(taken).toMatchObject({ code: 2, err: expect.stringMatching(/replaces random\(\)/) });
  });
});

test("the console's restore command loads the node's extensions, and a restore without them names their flags", async () => {
  const archive = mkdtempSync(join(home, "archive-"));
  const args = ["--archive", `file://${archive}`, "--extension", `${pure}#deterministic`];
  cluster = await TestCluster.start({ nodes: 1, args, directConnections: true });
  const db = cluster.connect({ deadlineMs: 60_000 });
  for (const sql of [SCHEMA, "INSERT INTO t (n) VALUES (4)"])
    await db.archived((await db.exec(sql)).index);
  const page = ConsoleClient.of(cluster.node(1).endpoint);
  const backups = await page.call("backups", {});
  const atMs = (backups.kind === "archive" && backups.ranges.at(-1)?.toMs) || 0;
  const { command, inFolder } = await page.call("restore-command", { atMs });
  const run = (text: string) =>
    balsa(
      ...text
        .replace("restored.db", join(home, "restored.db"))
        .replaceAll("'", "")
        .split(" ")
        .slice(1),
    );
  expect((await run(inFolder)).err).toContain("--extension 'DIR/pure.so#deterministic'");
  expect(await run(command)).toMatchObject({ code: 0 });
});

test("balsa cluster loads extensions from both the flag and the environment variable", async () => {
  copyFileSync(wild, join(home, "b.so"));
  const port = await freePorts(1);
  process.env.BALSA_EXTENSIONS = `${pure}#deterministic:${join(home, "b.so")}`;
  try {
    const dir = ["--dir", join(home, "dev"), "--nodes", "1", "--port", `${port}`];
    const command = new RunningCommand(["cluster", ...dir]);
    await command.prints(/node 1 is the leader in term/);
    const sql = "SELECT times(4) AS a, wild_times(5) AS b";
    const asked = await balsa("sql", sql, "--json", "--endpoints", `127.0.0.1:${port}`);
    expect(asked.out.trim()).toBe('{"a":8,"b":10}');
    command.child.kill("SIGTERM");
    await command.ended;
  } finally {
    delete process.env.BALSA_EXTENSIONS;
  }
});
