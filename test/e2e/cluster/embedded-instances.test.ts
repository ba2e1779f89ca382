/**
 * Tests apps that each embed a node: cluster formation, what `node.local` sees, and Node.js
 * command-line options.
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, expect, onTestFinished, test, vi } from "vitest";
import type { EmbeddedNode } from "../../../src/embedded/index.ts";
import { foundCluster } from "../../../src/server/founding.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";

const built = (entry: string) => new URL(`../../../dist/${entry}/index.js`, import.meta.url).href;
const { openNode } = (await import(
  built("embedded")
)) as typeof import("../../../src/embedded/index.ts");
const { migrate } = (await import(
  built("toolkit/migrate")
)) as typeof import("../../../src/toolkit/migrate/index.ts");

const WAIT = { timeout: 60_000 };
const home = mkdtempSync(join(tmpdir(), "balsa-instances-"));
const port = await freePorts(3);
const addressOf = (id: number) => `127.0.0.1:${port + id - 1}`;
const nodes: EmbeddedNode[] = [];

afterAll(async () => {
  await Promise.all(nodes.map((node) => node.close()));
  removeDirectory(home);
});

async function open(id: number): Promise<EmbeddedNode> {
  const peers = { 1: addressOf(1), 2: addressOf(2), 3: addressOf(3) };
  const dir = join(home, `node${id}`);
  const node = await openNode({ id, dir, listen: addressOf(id), peers, logLevel: "silent" });
  nodes.push(node);
  return node;
}

test("instances started one at a time report the missing peers and wait for them past the default deadline", async () => {
  foundCluster(join(home, "node1"));
  const first = await open(1);
  const ready = first.db.ready();
  const failsWith = (text: string) => {
    return vi.waitFor(
      () => expect(first.db.ready({ deadlineMs: 500 })).rejects.toThrow(text),
      WAIT,
    );
  };
  await failsWith(
    `waiting for node 2 at ${addressOf(2)} and node 3 at ${addressOf(3)}: a new cluster`,
  );
  const expired = expect(first.barrier()).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  await open(2);
  await failsWith(`waiting for node 3 at ${addressOf(3)}: a new cluster`);
  await expired;
  await open(3);
  await Promise.all([ready, ...nodes.map((node) => node.db.ready())]);
});

test("node.local sees a migration after migrate() returns, regardless of which instance applied it", async () => {
  const folder = join(home, "migrations");
  mkdirSync(folder);
  for (const [at, table] of ["t", "u", "v", "w", "x", "y"].entries()) {
    writeFileSync(join(folder, `00${at}.sql`), `CREATE TABLE ${table} (n);`);
    const start = async ({ db, local }: EmbeddedNode) => {
      await migrate(db, folder);
      expect(local.prepare(`SELECT n FROM ${table}`).all()).toEqual([]);
    };
    await Promise.all(nodes.map(start));
  }
});

test("node.local immediately sees every kind of write made through node.db, on the leader and on followers", async () => {
  const sql = "INSERT INTO t VALUES (1)";
  let rows = 0;
  for (const { db, local } of nodes) {
    const count = local.prepare("SELECT count(*) FROM t").pluck();
    const writes = [
      () => db.prepare(sql).run(),
      () => db.prepare(`${sql} RETURNING n`).get(),
      () => db.with({ deadlineMs: 60_000 }).exec(sql),
      () => db.batch([{ sql }]),
      () => db.transaction((tx) => tx.exec(sql)),
      () => db.transaction((tx) => tx.prepare(sql).run(), { locking: "rows", retries: 5 }),
    ];
    for (const write of [...writes, ...writes, ...writes]) {
      await write();
      rows += 1;
      expect(count.get(), `${write}`).toBe(rows);
    }
  }
});

test("node.local refuses reads on a wiped node until it has caught up, but not after a restart", async () => {
  const reopen = async (isWiped: boolean) => {
    await nodes.pop()?.close();
    if (isWiped) removeDirectory(join(home, "node3"));
    return (await open(3)).local.prepare("SELECT count(*) FROM y").pluck();
  };
  expect((await reopen(false)).get()).toBe(0);
  const count = await reopen(true);
  const errors = new Set<unknown>();
  const read = () => {
    try {
      return count.get();
    } catch (error) {
      errors.add((error as { code?: string }).code);
      return null;
    }
  };
  await expect.poll(read, { ...WAIT, interval: 5 }).toBe(0);
  expect([...errors]).toEqual(["UNAVAILABLE"]);
});

test("an app run with --watch and a preload script opens its node, serves libSQL and logs the missing peer", async () => {
  const own = await freePorts(3);
  const [alone, first, absent] = [0, 1, 2].map((at) => `127.0.0.1:${own + at}`);
  const preload = `if (!require("node:worker_threads").isMainThread) throw new Error("preloaded in a thread");`;
  for (const name of ["alone", "first"]) foundCluster(join(home, name));
  writeFileSync(join(home, "preload.cjs"), preload);
  writeFileSync(
    join(home, "app.mjs"),
    `import { openNode } from "${built("embedded")}";
    const node = await openNode({ id: 1, dir: "alone", listen: "${alone}", peers: { 1: "${alone}" } });
    await node.db.ready();
    const body = JSON.stringify({ requests: [{ type: "execute", stmt: { sql: "SELECT 1" } }] });
    const headers = { "content-type": "application/json" };
    const { status } = await fetch("http://${alone}/v2/pipeline", { method: "POST", headers, body });
    console.error("libSQL", status);
    await openNode({ id: 1, dir: "first", listen: "${first}", peers: { 1: "${first}", 2: "${absent}" } });`,
  );
  const env = { ...process.env, NODE_OPTIONS: "--require ./preload.cjs" };
  const app = spawn(process.execPath, ["--watch", "app.mjs"], { cwd: home, env });
  const closed = once(app, "close");
  onTestFinished(async () => {
    app.kill();
    await closed;
  });
  let output = "";
  app.stderr.on("data", (text) => {
    output += text;
  });
  await vi.waitFor(() => expect(output).toContain(`waiting for node 2 at ${absent}`), WAIT);
  expect(output).toContain("libSQL 200");
});
