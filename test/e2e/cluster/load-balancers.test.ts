/**
 * Tests clients and CLI commands behind the load balancers in docs/guides/load-balancers.md, with
 * no direct route to the nodes.
 */

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { connect as connectHttp2 } from "node:http2";
import { request } from "node:https";
import { type AddressInfo, createServer, Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { pathToFileURL } from "node:url";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { ClusterAdmin, connect, type Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { migrate } from "../../../src/toolkit/migrate/index.ts";
import { balsa as run } from "../../cli/in-process.ts";
import { blocksRunBy } from "../../support/documents/guide-blocks.ts";
import { type LoadBalancer, startBalancer } from "../../support/programs/load-balancer.ts";
import { cases, isSoak } from "../../support/runner/cases.ts";

const deadlineMs = 60_000;
const WAIT = { timeout: deadlineMs, interval: 300 };
/** This load balancer has no health checks and picks a node for each call. */
const HARDEST = "nginx-grpc.conf";
const dir = mkdtempSync(join(tmpdir(), "balsa-balancer-"));
const tokens = { admin: "", app: "", reader: "" };
/** Accepts connections and sends nothing, like a firewall that drops packets. */
const silent = createServer((socket) => socket.on("error", () => {}).resume());
let cluster: TestCluster;
/**
 * The port to which this process's connections to a node are redirected, or 0 to connect directly.
 */
let detour = 0;
const original = Socket.prototype.connect;
let balancer: LoadBalancer;
let admin: ClusterAdmin;
/** There are enough clients for every node to receive some requests. */
let clients: Database[];
let db: Database;

beforeAll(async () => {
  await once(silent.listen(0, "127.0.0.1").unref(), "listening");
  mkdirSync(join(dir, "archive"));
  const args = ["--archive", pathToFileURL(join(dir, "archive")).href];
  cluster = await TestCluster.start({ tls: true, args });
  await cluster.ready();
  // The first call needs a direct route to the nodes.
  await cluster.partition([]);
  await cluster.admin.addUser("app", "write");
  await cluster.admin.addUser("reader", "read");
  for (const user of ["admin", "app", "reader"] as const) {
    tokens[user] = await cluster.admin.addToken(user);
  }
  vi.stubEnv("BALSA_TOKEN", tokens.admin);
  mkdirSync(join(dir, "migrations"));
  writeFileSync(join(dir, "migrations/0001_t.sql"), "CREATE TABLE t (id INTEGER PRIMARY KEY, v);");
  const ports = cluster.endpoints.map((endpoint) => Number(endpoint.split(":")[1]));
  Socket.prototype.connect = function (this: Socket, ...all: unknown[]) {
    const options = [all[0]].flat()[0] as { port?: unknown };
    if (detour !== 0 && ports.includes(Number(options.port))) options.port = detour;
    return Reflect.apply(original, this, all);
  } as typeof original;
});

afterAll(async () => {
  Socket.prototype.connect = original;
  await cluster?.stop();
  rmSync(dir, { recursive: true });
});

function optionsOf(token: string) {
  return { endpoints: [balancer.endpoint], tls: { ca: balancer.ca }, token, deadlineMs };
}

function balsa(...argv: string[]) {
  const connection = ["--endpoints", balancer.endpoint, "--tls-ca", balancer.ca];
  return run(...argv, ...connection, "--deadline-ms", `${deadlineMs}`);
}

/** Sends one libSQL protocol request on a new connection. */
async function pipeline(sql: string, baton: string | null, token = tokens.app) {
  const headers = { authorization: `Bearer ${token}` };
  const options = { method: "POST", headers, agent: false, ca: readFileSync(balancer.ca) };
  const sent = request(`https://${balancer.endpoint}/v2/pipeline`, options);
  sent.end(JSON.stringify({ baton, requests: [{ type: "execute", stmt: { sql } }] }));
  const [response] = (await once(sent, "response")) as [IncomingMessage];
  return JSON.parse(await text(response));
}

async function count(v: string): Promise<unknown> {
  return (await db.prepare("SELECT count(*) AS n FROM t WHERE v = ?").get(v))?.["n"];
}

/** Inserts a row in a transaction, and retries if a failure aborts the transaction. */
async function held(client: Database, v: string): Promise<void> {
  const insert = () =>
    client.transaction((tx) => tx.prepare("INSERT INTO t (v) VALUES (?)").run(v));
  for (let left = 10; ; left -= 1) {
    try {
      return void (await insert());
    } catch (error) {
      if (left === 0 || (error as { code?: string }).code !== "TRANSACTION_ABORTED") throw error;
    }
  }
}

/** Writes and reads in every way with each client, and checks that each write took effect once. */
async function useEverything(v: string): Promise<void> {
  const counted = "SELECT count(*) AS n FROM t WHERE v = ?";
  const use = async (client: Database) => {
    await client.prepare("INSERT INTO t (v) VALUES (?)").run(v);
    await held(client, v);
    const rows = { retries: 10, locking: "rows" } as const;
    await client.transaction((tx) => tx.prepare("INSERT INTO t (v) VALUES (?)").run(v), rows);
    for (const consistency of ["linearizable", "session"] as const) {
      const row = await client.with({ consistency }).prepare(counted).get(v);
      expect(row?.["n"]).toBeGreaterThanOrEqual(3);
    }
    await client.with({ consistency: "stale" }).prepare(counted).get(v);
    await client.transaction((tx) => tx.prepare(counted).get(v), { readOnly: true });
  };
  await Promise.all(clients.map(use));
  expect(await count(v)).toBe(3 * clients.length);
}

async function healthy(): Promise<void> {
  await vi.waitUntil(async () => (await admin.status()).canLose === 1, WAIT);
}

async function nodeThat(role: string): Promise<number> {
  const { id, members } = await admin.leader();
  return role === "leader" ? id : (members.find((member) => member.id !== id)?.id ?? 0);
}

function testClients(name: string): void {
  test("clients can migrate, write, read and wait for the archive through the load balancer", async () => {
    await migrate(db, join(dir, "migrations"));
    await useEverything(name);
    const { index } = await db.prepare("INSERT INTO t (v) VALUES (0)").run();
    await db.archived(index);
  });

  test("blobs and large results pass through the load balancer", async () => {
    const bytes = randomBytes(3 * 1024 * 1024);
    const many = `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
      SELECT zeroblob(1000) FROM n`;
    for (const client of clients.slice(0, cases(2, 1))) {
      await client.blob.write("blob", bytes);
      expect(bytes.equals((await client.blob.read("blob")) ?? Buffer.alloc(0))).toBe(true);
      let rows = 0;
      for await (const _ of client.prepare(many).iterate()) rows += 1;
      expect(rows).toBe(2000);
    }
    await db.blob.delete("blob");
    // Free the pages now, so that later tests have less to verify and export.
    await db.exec("UPDATE db_blob_content SET keep_until = 1");
    await db.blob.sweep();
  });

  test("a libSQL transaction can continue on any node, but only for the user who started it", async () => {
    // A node starts a thread on a user's first request. Trigger that now, so it does not count as
    // the transaction's idle time.
    const users = [tokens.app, tokens.admin];
    for (const token of users)
      await Promise.all([1, 2, 3].map(() => pipeline("SELECT 1", null, token)));
    let { baton } = await pipeline("BEGIN IMMEDIATE", null);
    for (let step = 0; step < 3; step += 1) {
      const stolen = await pipeline("COMMIT", baton, tokens.admin);
      expect(stolen).toMatchObject({ code: "TRANSACTION_ABORTED" });
      ({ baton } = await pipeline(`INSERT INTO t (v) VALUES ('libSQL ${name}')`, baton));
    }
    expect(await pipeline("COMMIT", baton)).toMatchObject({ results: [{ type: "ok" }] });
    expect(await count(`libSQL ${name}`)).toBe(3);
  });

  test("large unauthenticated requests do not cause the load balancer to drop a node", async () => {
    for (let round = 0; round < 3; round += 1) {
      const options = { ca: readFileSync(balancer.ca) };
      const session = connectHttp2(`https://${balancer.endpoint}`, options).on("error", () => {});
      const headers = { ":method": "POST", ":path": "/balsa.v1.Sql/Execute", te: "trailers" };
      const call = session.request({ ...headers, "content-type": "application/grpc" });
      call.end(Buffer.alloc(200_000));
      await new Promise((resolve) =>
        call.on("response", resolve).on("error", resolve).on("close", resolve),
      );
      session.destroy();
    }
    expect(await pipeline("SELECT 1", null)).toMatchObject({ results: [{ type: "ok" }] });
  });

  test("a user gains no additional permissions by connecting through a load balancer", async () => {
    for (let round = 0; round < 3; round += 1) {
      const reader = connect(optionsOf(tokens.reader));
      await expect(held(reader, "")).rejects.toThrow(/role write/);
      await reader.close();
    }
    const app = new ClusterAdmin(optionsOf(tokens.app));
    await expect(app.addUser("app", "admin")).rejects.toMatchObject({ code: "PERMISSION_DENIED" });
    app.close();
  });
}

function testCommands(name: string): void {
  test("CLI commands reach each node exactly once through the load balancer", async () => {
    const { nodes } = JSON.parse((await balsa("status", "--json")).out);
    expect(nodes.map(({ id }: { id: number }) => id).sort()).toEqual([1, 2, 3]);
    expect((await balsa("verify")).out).toMatch(/nodes 1, 2, 3 are the same/);
    expect(await balsa("user", "add", name)).toMatchObject({ code: 0 });
    expect((await balsa("user", "list")).out).toContain(name);
    expect(await balsa("statements")).toMatchObject({ code: 0 });
    const id = await nodeThat("follower");
    expect((await balsa("vacuum", "--node", `${id}`)).out).toMatch(`node ${id}: `);
    const exported = await balsa("export", join(dir, `${name}.db`), "--node", `${id}`);
    expect(exported.out).toContain(`copy of node ${id} at ${cluster.node(id).endpoint}`);
  });

  test("an open transaction is listed once with its user, and can be cancelled", async () => {
    for (const client of clients.slice(0, 2)) {
      const cancelled = client.with({ idleMs: 30_000 }).transaction(async (tx) => {
        await tx.exec("INSERT INTO t (v) VALUES ('cancelled')");
        const { requests, missing } = await admin.activity();
        const open = requests.filter(({ kind }) => kind === "transaction");
        expect({ open, missing }).toMatchObject({ open: [{ user: "app" }], missing: [] });
        await admin.cancel(open[0]?.id ?? "");
      });
      await expect(cancelled).rejects.toMatchObject({
        code: expect.stringMatching(/CANCEL|ABORT/),
      });
    }
    expect(await count("cancelled")).toBe(0);
  });
}

for (const block of blocksRunBy("docs/guides/load-balancers.md", import.meta.url)) {
  const { name } = block;
  const program = name.startsWith("nginx") ? "nginx" : "haproxy";
  // These two cover both programs, and both kinds of balancing.
  if (!isSoak && name !== "haproxy-tcp.cfg" && name !== HARDEST) continue;
  describe(name, { tags: [program] }, () => {
    beforeAll(async () => {
      balancer = await startBalancer(block, cluster);
      detour = name.includes("tcp") ? (silent.address() as AddressInfo).port : 1;
      admin = new ClusterAdmin(optionsOf(tokens.admin));
      db = connect(optionsOf(tokens.app));
      clients = [db, connect(optionsOf(tokens.app)), connect(optionsOf(tokens.app))];
      await healthy();
    });

    afterAll(async () => {
      admin.close();
      await Promise.all(clients.map((client) => client.close()));
      await balancer.stop();
    });

    testClients(name);
    testCommands(name);

    test.for(isSoak ? ["leader", "follower"] : ["leader"])(
      "clients and status requests keep working while the %s is down",
      async (role) => {
        const node = cluster.node(await nodeThat(role));
        const v = `${name} ${role} dies`;
        const insert = (client: Database) => client.prepare("INSERT INTO t (v) VALUES (?)").run(v);
        const writes = clients.flatMap((client) =>
          Array.from({ length: cases(50, 20) }, () => insert(client)),
        );
        await Promise.race(writes);
        await node.kill();
        try {
          await Promise.all(writes);
          expect(await count(v)).toBe(writes.length);
          await useEverything(`${name} ${role} is down`);
          const { nodes, canLose } = await admin.status();
          const silences = nodes.filter(({ status }) => status === null);
          expect(silences).toMatchObject([{ endpoint: node.endpoint }]);
          expect([nodes.length, canLose]).toEqual([3, 0]);
          const { out, err } = await balsa("verify");
          expect(out + err).toContain(`node ${node.id} cannot be compared`);
        } finally {
          node.start();
          await healthy();
        }
      },
    );

    // These tests are slow, so they run with only one load balancer.
    if (name !== HARDEST) return;
    test.for(["leader", "follower"])("clients fail over from a %s that hangs", async (role) => {
      await useEverything(`before ${role} hangs`);
      const node = cluster.node(await nodeThat(role));
      node.signal("SIGSTOP");
      try {
        await useEverything(`${role} hangs`);
      } finally {
        node.signal("SIGCONT");
        await healthy();
      }
    });

    test("clients fail over from a node that is partitioned from the others", async () => {
      for (const role of ["leader", "follower"]) {
        await cluster.partition([[await nodeThat(role)]]);
        await useEverything(`cut ${role}`);
        await cluster.heal();
        await healthy();
      }
    });

    // This test must run last, because it permanently shrinks the cluster.
    test("CLI commands skip a removed node that is still registered with the load balancer", async () => {
      const id = await nodeThat("follower");
      expect(await balsa("member", "remove", "--id", `${id}`)).toMatchObject({ code: 0 });
      const isRefused = async () => (await pipeline("SELECT 1", null)).code === "NOT_SERVING";
      await vi.waitUntil(isRefused, WAIT);
      for (let round = 0; round < 3; round += 1) {
        expect((await balsa("verify")).out).toMatch(/are the same/);
        expect(await balsa("export", join(dir, `removed-${round}.db`))).toMatchObject({ code: 0 });
      }
    });
  });
}
