/** The console's API on real nodes and in `balsa cluster`, without a browser. */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { request } from "undici";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { ClusterAdmin } from "../../../src/client/index.ts";
import type { FaultAction } from "../../../src/console/protocol.ts";
import { ROLES, type Role } from "../../../src/model/users.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { balsa, RunningCommand } from "../../cli/command.ts";
import { ConsoleClient } from "../../console/console-client.ts";

const DENIED = { status: 403, code: "PERMISSION_DENIED" };
const NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

let home = "";

beforeAll(() => {
  home = mkdtempSync(join(tmpdir(), "balsa-console-"));
});

afterAll(() => removeDirectory(home));

describe("the console of a secured node", () => {
  let cluster: TestCluster;
  const as = {} as Record<Role, ConsoleClient>;
  const signIn = (token: string | null) =>
    ConsoleClient.of(cluster.node(1).endpoint, { token, dir: cluster.dir });

  beforeAll(async () => {
    cluster = await TestCluster.start({ tls: true, args: ["--archive", `file://${home}`] });
    for (const role of ROLES) {
      await cluster.admin.addUser(`the-${role}`, role);
      as[role] = signIn(await cluster.admin.addToken(`the-${role}`));
    }
    await cluster.connect().exec("CREATE TABLE t (a)");
  }, 120_000);

  afterAll(() => cluster.stop());

  test("a request without a valid token is refused, even if it claims to act for a node", async () => {
    for (const token of [null, "balsa_wrong", "for:node:1"]) {
      await expect(signIn(token).call("cluster", {})).rejects.toMatchObject({ status: 401 });
    }
  });

  test("each role can do only what it can do with the CLI", async () => {
    expect(await as.read.call("session", {})).toMatchObject({
      user: "the-read",
      role: "read",
      node: 1,
    });
    expect((await as.read.call("sizes", {})).tables).toMatchObject([{ name: "t", rows: 0 }]);
    const write = { sql: "INSERT INTO t VALUES (1)" };
    await expect(as.read.call("sql", write)).rejects.toMatchObject(DENIED);
    await expect(as.read.call("job", { id: 1, action: "retry" })).rejects.toMatchObject(DENIED);
    expect((await as.write.call("sql", write)).results).toMatchObject([{ changes: 1 }]);
    await expect(as.write.call("transfer", { to: 0 })).rejects.toMatchObject(DENIED);
    await expect(as.write.call("backups", {})).rejects.toMatchObject(DENIED);
    await expect(as.write.call("search-archive", {})).rejects.toMatchObject(DENIED);
    const { leader } = await as.admin.call("transfer", { to: 0 });
    await expect.poll(async () => (await as.read.call("cluster", {})).leader?.id).toBe(leader);
  });

  test.for([
    "SELECT * FROM t WHERE rowid = ? AND a LIKE ? LIMIT ?",
    "UPDATE t SET a = ? WHERE rowid = ?",
    "UPDATE t SET a = :a WHERE rowid = @id RETURNING a",
    "DELETE FROM t WHERE rowid = $2 AND a = $1",
    "INSERT INTO t SELECT ?3 FROM t WHERE rowid = ?",
  ])("the read role can explain %s without values", async (sql) => {
    const plan = [{ detail: "SEARCH t USING INTEGER PRIMARY KEY (rowid=?)" }];
    expect((await as.read.call("plan", { sql })).steps).toMatchObject(plan);
    const token = await cluster.admin.addToken("the-read");
    const db = cluster.connect({ token, tls: { ca: join(cluster.dir, "certs/ca.pem") } });
    expect(await db.prepare(`EXPLAIN QUERY PLAN ${sql}`).all()).toMatchObject(plan);
    expect(await db.prepare(`EXPLAIN ${sql}`).get()).toMatchObject({ opcode: "Init" });
    const invalid = { code: "INVALID_ARGUMENT" };
    await expect(db.prepare(`EXPLAIN ${sql}`).all(1)).rejects.toMatchObject(invalid);
    await expect(cluster.connect().prepare(sql).run()).rejects.toMatchObject(invalid);
  });

  test("a write that is resent to another node takes effect once", async () => {
    const sql = "INSERT INTO t VALUES (random()) RETURNING a";
    const token = await cluster.admin.addToken("the-write");
    const other = ConsoleClient.of(cluster.node(2).endpoint, { token, dir: cluster.dir });
    const request = { sql, ...(await as.write.call("prepare", { sql })) };
    const { results } = await as.write.call("sql", request);
    expect((await other.call("sql", request)).results).toEqual(results);
    await expect(other.call("sql", { sql, session: 1e9 })).rejects.toMatchObject({
      code: "SESSION_EXPIRED",
    });
    await expect(as.read.call("prepare", { sql })).rejects.toMatchObject(DENIED);
    await expect(as.read.call("sql", request)).rejects.toMatchObject(DENIED);
    expect(await as.read.call("prepare", { sql: "SELECT 1" })).toEqual({});
  });

  test("a delayed copy of a write cannot commit after another copy has reported an error", async () => {
    const db = cluster.connect();
    await db.exec("CREATE TABLE late (a UNIQUE); INSERT INTO late VALUES (1)");
    const sql = "INSERT INTO late VALUES (1)";
    const request = { sql, ...(await as.write.call("prepare", { sql })) };
    await expect(as.write.call("sql", request)).rejects.toMatchObject({
      code: "SQLITE_CONSTRAINT_UNIQUE",
      outcome: "not-applied",
    });
    await db.exec("DELETE FROM late");
    await expect(as.write.call("sql", request)).rejects.toMatchObject({ code: "SEQUENCE_EXPIRED" });
    expect(await db.prepare("SELECT * FROM late").all()).toEqual([]);
    await db.exec("DROP TABLE late");
  });

  test("a retry of a job that is resent takes effect once", async () => {
    const jobs = new Jobs(cluster.connect());
    const { id } = await jobs.add("resent", null, { delayMs: 60_000 });
    const request = { id, action: "retry", ...(await as.write.call("prepare", {})) } as const;
    await as.write.call("job", request);
    await jobs.cancel(id);
    expect(await as.write.call("job", request)).toEqual({ changed: true });
    expect((await jobs.get(id))?.state).toBe("cancelled");
    await cluster
      .connect()
      .exec("DROP TABLE db_job; DROP TABLE db_job_schedule; DROP TABLE db_job_pattern");
  });

  test("one wide row cannot exceed the size of a response or of a CSV line", async () => {
    const wide = (length: number) =>
      `WITH a(v) AS MATERIALIZED (SELECT printf('%.${length}c', char(1))) SELECT ${Array(1_000).fill("v")} FROM a`;
    const response = await as.read.call("sql", { sql: wide(8_000) });
    expect(JSON.stringify(response).length).toBeLessThan(2_000_000);
    expect(response.results[0]?.rows[0]?.[0]).toMatchObject({ bytes: 8_000, truncated: true });
    const { body } = await as.read.post("csv", { sql: wide(17_000) });
    expect(await body.json()).toMatchObject({ error: { code: "LIMIT_EXCEEDED" } });
  });

  test("a download escapes its fields, even one with millions of quotes", async () => {
    const download = async (sql: string) => (await as.read.post("csv", { sql })).body.text();
    const fields = `'a,b' AS "x""y", '' AS e, NULL AS n, char(13) AS r, char(10) AS l`;
    expect(await download(`SELECT ${fields}`)).toBe('"x""y",e,n,r,l\n"a,b","",,"\r","\n"\n');
    const { length } = await download(`SELECT '€' || printf('%.16000000c', '"') AS a`);
    expect(length).toBe(32_000_006);
  });

  test("a download has no blank lines, and fails instead of replacing invalid UTF-8", async () => {
    const download = async (sql: string) => (await as.read.post("csv", { sql })).body.text();
    expect(await download("SELECT NULL AS a UNION ALL SELECT char(65533); -- c")).toBe(
      'a\n""\n\uFFFD\n',
    );
    const mixed = "SELECT x'ff', char(65533) UNION ALL SELECT 1, CAST(x'41ff' AS TEXT) -- c";
    expect(await download(mixed)).toContain("column 2 has text that is not UTF-8");
  });

  test("a long column name is shortened", async () => {
    const { results } = await as.read.call("sql", { sql: `SELECT 1 AS ${"a".repeat(1_000)}` });
    expect(results[0]?.columns).toEqual([{ name: `${"a".repeat(200)}…`, type: null }]);
  });

  test("a node has no failure endpoints, even for an administrator", async () => {
    await expect(as.admin.call("fault", { node: 2, action: "kill" })).rejects.toMatchObject({
      status: 404,
    });
    await expect(as.admin.call("load", { running: true })).rejects.toMatchObject({ status: 404 });
  });

  test("values arrive exactly, and long ones are marked as shortened", async () => {
    const sql =
      "SELECT 9223372036854775807, 1, 1.0, -9e999, x'00ff', NULL, '', 'a' || replace(hex(zeroblob(5000)), '00', 'é')";
    const { results, node } = await as.read.call("sql", { sql });
    expect(node).not.toBeNull();
    expect(results[0]?.rows).toEqual([
      [
        ...[
          { integer: "9223372036854775807" },
          { integer: "1" },
          { real: "1.0" },
          { real: "-Inf" },
        ],
        ...[{ blob: "00ff", bytes: 2, truncated: false }, null, ""],
        { text: `a${"é".repeat(4_095)}`, bytes: 10_001, truncated: true },
      ],
    ]);
    const csv = await (await as.read.post("csv", { sql })).body.text();
    expect(csv.split("\n")[1]).toBe(
      `9223372036854775807,1,1.0,-Inf,00ff,,"",a${"é".repeat(5_000)}`,
    );
  });

  test("an endless result is truncated by its rows or its size, and a download has all rows or fails", async () => {
    const narrow = await as.read.call("sql", { sql: `${NUMBERS} SELECT i FROM n`, maxRows: 2 });
    expect(narrow.results).toMatchObject([{ rows: { length: 2 }, truncated: true }]);
    const wide = await as.read.call("sql", { sql: `${NUMBERS} SELECT zeroblob(8000) FROM n` });
    expect(wide.results[0]?.truncated).toBe(true);
    expect(wide.results[0]?.rows.length).toBeLessThan(300);
    const download = async (sql: string) =>
      (await as.read.post("csv", { sql: `${NUMBERS} ${sql}` })).body.text();
    const lines = Array.from({ length: 50_000 }, (_, at) => `${at + 1}\n`);
    expect(await download("SELECT i FROM n LIMIT 50000")).toBe(`i\n${lines.join("")}`);
    await expect(download("SELECT iif(i < 200000, i, json(i || '{')) FROM n")).rejects.toThrow();
  });

  test("aborting a request cancels its statement, which only its user and administrators can see", async () => {
    const abort = new AbortController();
    const running = as.write
      .post("sql", { sql: `${NUMBERS} SELECT count(*) FROM n` }, abort)
      .catch(() => {});
    const seenBy = async (role: Role) => (await as[role].call("activity", {})).requests;
    await expect
      .poll(() => seenBy("admin"))
      .toMatchObject([{ user: "the-write", state: "running" }]);
    // The id changes if the client moves the read away from a slow node.
    await vi.waitFor(async () => {
      const [seen] = await seenBy("read");
      expect(seen).toMatchObject({ hidden: true, sql: null });
      await expect(as.read.call("cancel", { id: seen?.id ?? "" })).rejects.toMatchObject(DENIED);
    }, 10_000);
    abort.abort();
    await running;
    // The statement would end by itself after 30 s.
    await expect.poll(() => seenBy("admin"), { timeout: 15_000 }).toEqual([]);
  });

  test("a live result follows a write, and ends when its user is removed", async () => {
    await cluster.admin.addUser("guest", "read");
    const guest = signIn(await cluster.admin.addToken("guest"));
    const { body } = await guest.post("watch", { sql: "SELECT a FROM t WHERE a = 'live'" });
    const lines = createInterface(body)[Symbol.asyncIterator]();
    const next = async (): Promise<object> => {
      const event = JSON.parse((await lines.next()).value);
      return event.kind === "alive" ? next() : event;
    };
    expect(await next()).toMatchObject({ response: { results: [{ rows: [] }] } });
    await as.write.call("sql", { sql: "INSERT INTO t VALUES ('live')" });
    expect(await next()).toMatchObject({ response: { results: [{ rows: [["live"]] }] } });
    await cluster.admin.removeUser("guest");
    expect(await next()).toMatchObject({ kind: "error", error: { code: "UNAUTHENTICATED" } });
  });

  test("a table with quotes in its name can be browsed, next to a broken view", async () => {
    const script = `CREATE TABLE "x""y" (id INTEGER PRIMARY KEY); INSERT INTO "x""y" VALUES (1), (2), (3);
      CREATE VIEW broken AS SELECT * FROM missing`;
    await as.write.call("sql", { sql: script });
    const { tables } = await as.write.call("schema", {});
    expect(tables.map(({ name, columns }) => [name, columns.length])).toEqual([
      ["broken", 0],
      ["t", 1],
      ['x"y', 1],
    ]);
    const orderBy = { column: 0, descending: true };
    const { results } = await as.read.call("rows", { table: 'x"y', offset: 2, limit: 1, orderBy });
    expect(results).toMatchObject([{ rows: [[{ integer: "1" }]], truncated: false }]);
  });

  test("jobs are counted by name and state, and can be retried", async () => {
    const { id } = await new Jobs(cluster.connect()).add(
      "mail",
      { to: "a" },
      { delayMs: 3_600_000 },
    );
    expect((await as.read.call("jobs", {})).counts).toMatchObject([
      { name: "mail", states: { delayed: 1, waiting: 0 } },
    ]);
    expect(await as.write.call("job", { id, action: "retry" })).toEqual({ changed: true });
    expect((await as.read.call("jobs", { state: "waiting" })).jobs).toMatchObject([
      { id, payload: '{"to":"a"}' },
    ]);
  });

  test("the restore command works at both ends of the restorable period, and is refused outside it", async () => {
    const db = cluster.connect({ deadlineMs: 60_000 });
    await db.archived((await db.exec("INSERT INTO t VALUES (2)")).index);
    const backups = await as.admin.call("backups", {});
    const { fromMs = 0, toMs = 0 } = (backups.kind === "archive" && backups.ranges[0]) || {};
    for (const atMs of [fromMs, toMs]) {
      const { command } = await as.admin.call("restore-command", { atMs });
      const words = command.replace("restored.db", join(home, `${atMs}.db`)).split(" ");
      expect(await balsa(...words.slice(1), "--force")).toMatchObject({ code: 0 });
    }
    const named = { atMs: toMs, database: "acme" };
    expect((await as.admin.call("restore-command", named)).command).toContain(" --database acme ");
    await expect(as.admin.call("restore-command", { atMs: fromMs - 1 })).rejects.toMatchObject({
      code: "REFUSED",
    });
  });

  test("a removed node disappears from the console", async () => {
    const ids = async () => (await as.read.call("cluster", {})).nodes.map(({ id }) => id);
    expect(await ids()).toEqual([1, 2, 3]);
    await cluster.remove(3);
    await expect.poll(ids).toEqual([1, 2]);
  });

  test("a node with --insecure does not lend its certificate to a caller without credentials", async () => {
    await cluster.node(1).stop();
    cluster.node(1).start(["--insecure"]);
    await cluster.ready();
    const stranger = ConsoleClient.of(cluster.node(1).endpoint);
    const answering = async () =>
      (await stranger.call("cluster", {})).nodes.map(({ state }) => state !== null);
    await expect.poll(answering).toEqual([true, false]);
  });
});

describe("the console of balsa cluster", () => {
  async function start(...more: string[]) {
    const port = await freePorts(3);
    const dir = mkdtempSync(join(home, "dev-"));
    const command = new RunningCommand([
      "cluster",
      "--dir",
      dir,
      "--port",
      `${port}`,
      "--console-port",
      "0",
      ...more,
    ]);
    onTestFinished(async () => {
      command.child.kill("SIGTERM");
      await command.ended;
    });
    await expect.poll(() => command.out, { timeout: 90_000 }).toMatch(/^-- the cluster is ready/m);
    const [, url = ""] = await command.prints(/^console +(\S+)$/m);
    return { command, url, port };
  }

  test("the sample load loses nothing while the leader has faults", {
    timeout: 240_000,
  }, async () => {
    const { url, port } = await start();
    const page = new ConsoleClient(url);
    const state = () => page.call("cluster", {});
    await page.call("load", { running: true });
    const faults: [FaultAction, FaultAction][] = [
      ["kill", "restart"],
      ["pause", "resume"],
      ["isolate", "heal"],
    ];
    for (const [action, repair] of faults) {
      const healthy = async () => {
        const { leader, canLose } = await state();
        return canLose === 1 ? leader : null;
      };
      let node = 0;
      await expect
        .poll(async () => (node = (await healthy())?.id ?? 0), { timeout: 60_000 })
        .toBeGreaterThan(0);
      const { load } = await page.call("fault", { node, action });
      await expect.poll(async () => (await state()).leader?.id ?? node).not.toBe(node);
      await expect
        .poll(async () => (await state()).playground?.load.checked)
        .toBeGreaterThan(load.acknowledged + 10);
      await page.call("fault", { node, action: repair });
    }
    const { playground, nodes } = await state();
    expect(playground?.load.lost).toBe(0);
    expect(nodes.some((node) => (node.state?.counters?.writes.succeeded ?? 0) > 0)).toBe(true);

    // The check must notice a row that disappears.
    await page.call("sql", { sql: "DELETE FROM db_console_load WHERE id = 1" });
    await expect.poll(async () => (await state()).playground?.load.lost).toBe(1);
    await page.call("load", { running: false });
    await expect.poll(async () => (await page.call("schema", {})).tables).toEqual([]);
    await page.call("sql", { sql: "CREATE TABLE db_console_load (mine)" });
    await expect(page.call("load", { running: true })).rejects.toMatchObject({ code: "REFUSED" });

    for (const other of [page, ConsoleClient.of(`127.0.0.1:${port}`)]) {
      const headers = { host: "rebound.example.com" };
      expect((await other.post("session", {}, { headers })).statusCode).toBe(403);
    }
    const root = await request(`http://127.0.0.1:${port}/`, { headers: { accept: "text/html" } });
    expect([root.statusCode, root.headers["location"]]).toEqual([302, "./console/"]);
  });

  test("with --tls, only an administrator can press the buttons, even when no node is left", async () => {
    const { url, command } = await start("--tls", "--nodes", "1");
    const admin = new ClusterAdmin((await command.prints(/^url +(\S+)$/m))[1]);
    onTestFinished(() => admin.close());
    await admin.addUser("app", "write");
    const app = new ConsoleClient(url, await admin.addToken("app"));
    const page = new ConsoleClient(url, await admin.addToken("admin"));
    const kill = { node: 1, action: "kill" } as const;
    for (const token of [null, `balsa_${"x".repeat(43)}`]) {
      await expect(new ConsoleClient(url, token).call("fault", kill)).rejects.toMatchObject({
        status: 401,
      });
    }
    await expect(app.call("fault", kill)).rejects.toMatchObject(DENIED);
    await expect(app.call("load", { running: true })).rejects.toMatchObject(DENIED);
    await admin.addUser("former", "admin");
    const former = new ConsoleClient(url, await admin.addToken("former"));
    await former.call("cluster", {});
    await admin.removeUser("former");
    await expect(former.call("fault", kill)).rejects.toMatchObject({ status: 401 });
    await admin.addUser("idle", "admin");
    const idle = new ConsoleClient(url, await admin.addToken("idle"));
    await idle.call("cluster", {});
    await admin.removeUser("idle");
    await page.call("fault", kill);
    await expect(idle.call("fault", { node: 1, action: "restart" })).rejects.toThrow(
      "the token cannot be checked",
    );
    await expect
      .poll(() => page.call("cluster", {}))
      .toMatchObject({ leader: null, nodes: [{ id: 1, state: null }] });
    await expect(app.call("fault", { node: 1, action: "restart" })).rejects.toMatchObject(DENIED);
    await page.call("fault", { node: 1, action: "restart" });
    await expect.poll(async () => (await page.call("cluster", {})).leader?.id).toBe(1);
    await page.call("fault", kill);
    command.child.kill("SIGINT");
    expect((await command.ended).code).toBe(0);
  });
});
