/**
 * Tests access control on real nodes: which callers may use each endpoint, and what happens when
 * their rights change.
 */

import { readFileSync } from "node:fs";
import { connect as connectHttp2 } from "node:http2";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { exportDatabase } from "../../../src/client/admin/database-export.ts";
import { ClusterAdmin, type Role, type SecurityOptions } from "../../../src/client/index.ts";
import { openCredentials } from "../../../src/client/options/options.ts";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { createAuthority, issueCertificate } from "../../../src/tls/certificate.ts";
import { certificateOf, tlsFlags, writeCertificates } from "../../../src/tls/certificate-files.ts";
import { nodeRole } from "../../../src/tls/identity.ts";
import { balsa } from "../../cli/in-process.ts";
import {
  type Ask,
  askArchive,
  askExport,
  askHealth,
  askHttp,
  askLibsql,
  askMetrics,
  askPeer,
  askRead,
  askReflection,
  askSetting,
  askSnapshot,
  askStatus,
  askTransaction,
  askUnaryWrite,
  askWrite,
  SERVED,
} from "../../support/clusters/endpoints.ts";
import { isSoak } from "../../support/runner/cases.ts";

type Result = RegExp | typeof SERVED;
type Expected = { readonly [caller: string]: Result };

const PLAIN = /accepts only TLS connections/;
const UNKNOWN = /rejected: it was issued by an unknown CA; use one that .*--tls-cert/;
const EXPIRED = /rejected: it has expired/;
const NONE = /credentials are missing/;
const REMOVED = /the token is unknown, was removed or has expired/;
const NO_USER = /there is no user stranger/;
const NO_MEMBER = /belongs to node 2, which is not a member/;
const NO_CERTIFICATE = /no certificate was sent, and only nodes may connect here/;

/** Returns the expected results for an endpoint that requires at least the given role. */
function needs(role: Role): Expected {
  const denied = new RegExp(`needs the role ${role}`);
  return {
    "a plain connection": PLAIN,
    "a certificate of an unknown CA": UNKNOWN,
    "an expired certificate": EXPIRED,
    "no credentials": NONE,
    "a certificate without a user": NO_USER,
    "a removed token": REMOVED,
    "an expired token": REMOVED,
    "a reader's token": role === "read" ? SERVED : denied,
    "a writer's certificate": role === "admin" ? denied : SERVED,
    "an administrator's token": SERVED,
    "a member's certificate": SERVED,
    "the certificate of another node": NO_MEMBER,
  };
}

const OPEN: Expected = {
  ...Object.fromEntries(Object.keys(needs("read")).map((caller) => [caller, SERVED])),
  "a plain connection": PLAIN,
  "a certificate of an unknown CA": UNKNOWN,
  "an expired certificate": EXPIRED,
};

const { "a member's certificate": _ownId, ...OTHERS } = OPEN;

const ONLY_NODES: Expected = {
  ...OTHERS,
  "no credentials": NO_CERTIFICATE,
  "a certificate without a user": /belongs to client stranger, and only nodes may connect here/,
  "a removed token": NO_CERTIFICATE,
  "an expired token": NO_CERTIFICATE,
  "a reader's token": NO_CERTIFICATE,
  "a writer's certificate": /belongs to client writer, and only nodes may connect here/,
  "an administrator's token": NO_CERTIFICATE,
};

const ENDPOINTS: readonly [string, Expected, Ask][] = [
  ["a read on the stream", needs("read"), askRead],
  ["a write on the stream", needs("write"), askWrite],
  ["a transaction on the stream", needs("write"), askTransaction],
  ["a unary write", needs("write"), askUnaryWrite],
  ["a read over the libSQL protocol", needs("read"), askLibsql("SELECT 1")],
  [
    "a write over the libSQL protocol",
    needs("write"),
    askLibsql("CREATE TABLE IF NOT EXISTS asked (n)"),
  ],
  ["the status", needs("read"), askStatus],
  ["a setting", needs("admin"), askSetting],
  ["the export", needs("admin"), askExport],
  ["an upload to the archive", needs("write"), askArchive],
  ["reflection", needs("read"), askReflection],
  ["the metrics", needs("read"), askMetrics],
  ["the gRPC health check", OPEN, askHealth],
  ["the HTTP health check", OPEN, askHttp],
  ["the peer endpoint", ONLY_NODES, (to, caller) => askPeer(to, caller)],
  [
    "the snapshot endpoint",
    { ...ONLY_NODES, "the certificate of another node": NO_MEMBER },
    askSnapshot,
  ],
];

describe("a node with certificates", () => {
  let cluster: TestCluster;
  let address = "";
  /** This takes ten seconds, so it runs during the other tests. */
  let outlasted: Promise<unknown>;
  const callers = new Map<string, SecurityOptions>();

  beforeAll(async () => {
    cluster = await TestCluster.start({ nodes: 1, tls: true });
    address = (await cluster.ready()).endpoint;
    const { admin } = cluster;
    const dir = join(cluster.dir, "certs");
    const clients = ["writer", "stranger"];
    await writeCertificates({ dir, nodes: new Map([[2, []]]), clients, days: 1 });
    const own = certificateOf(dir, "node-2");
    const { ca } = own;
    const role = { name: "node-2", hosts: ["localhost"], role: nodeRole(2), isServer: true };
    const read = (name: string) => readFileSync(join(dir, name), "utf8");
    const authority = { cert: read("ca.pem"), key: read("ca.key") };
    const foreign = await issueCertificate(await createAuthority("stranger", 1), {
      ...role,
      days: 1,
    });
    await admin.addUser("reader", "read");
    await admin.addUser("writer", "write");
    const removed = await admin.addToken("writer");
    const listed = (await admin.users()).find(({ name }) => name === "writer");
    await admin.removeToken(listed?.tokens[0]?.sha256 ?? "");
    callers.set("a plain connection", {});
    callers.set("a certificate of an unknown CA", { tls: { ca, ...foreign } });
    callers.set("an expired certificate", {
      tls: { ca, ...(await issueCertificate(authority, { ...role, days: -1 })) },
    });
    callers.set("no credentials", { tls: { ca } });
    callers.set("a certificate without a user", { tls: certificateOf(dir, "client-stranger") });
    callers.set("a removed token", { tls: { ca }, token: removed });
    callers.set("an expired token", {
      tls: { ca },
      token: await admin.addToken("writer", new Date(Date.now() - 1_000)),
    });
    callers.set("a reader's token", { tls: { ca }, token: await admin.addToken("reader") });
    callers.set("a writer's certificate", { tls: certificateOf(dir, "client-writer") });
    callers.set("an administrator's token", { tls: { ca }, token: await admin.addToken("admin") });
    callers.set("a member's certificate", { tls: certificateOf(dir, "node-1") });
    callers.set("the certificate of another node", { tls: own });
    outlasted = outlastStranger().catch((error) => error);
  });
  afterAll(() => cluster?.stop());

  /**
   * Keeps a transaction open until the node has closed a connection without credentials, and then
   * reads in it.
   */
  function outlastStranger(): Promise<unknown> {
    const ca = readFileSync(join(cluster.dir, "certs/ca.pem"));
    return cluster.connect().transaction(
      async (tx) => {
        await tx.prepare("SELECT 1").get();
        const stranger = connectHttp2(`https://${address}`, { ca }).on("error", () => {});
        await new Promise((resolve) => stranger.once("close", resolve));
        return tx.prepare("SELECT 2 AS n").get();
      },
      { readOnly: true, idleMs: 20_000, retries: 0 },
    );
  }

  const cases = ENDPOINTS.flatMap(([endpoint, expected, ask]) => {
    return Object.entries(expected).map(([caller, result]) => ({ endpoint, caller, result, ask }));
  });

  // The node delays each refusal.
  test.concurrent.for(cases)(
    "$endpoint responds to $caller with $result",
    async ({ caller, result, ask }, { expect }) => {
      const answer = await ask(address, callers.get(caller));
      if (result === SERVED) expect(answer).toBe(SERVED);
      else expect(answer).toMatch(result);
    },
  );

  test("the node logs the reason for each refusal", async () => {
    const refused = [PLAIN, UNKNOWN, EXPIRED, NO_CERTIFICATE, /belongs to client stranger/];
    for (const { source } of refused) await logged(`refused a connection: .*${source}`);
    for (const { source } of [NONE, REMOVED, NO_USER, /requires the write role/]) {
      await logged(`"audit":true.*${source}`);
    }
  });

  test("a large or compressed health check request is dropped, and a small one is answered", async () => {
    const ca = readFileSync(join(cluster.dir, "certs/ca.pem"));
    const isAnswered = async (message: Buffer, encoding = "identity") => {
      const session = connectHttp2(`https://${address}`, { ca }).on("error", () => {});
      const headers = { ":method": "POST", ":path": "/grpc.health.v1.Health/Check" };
      const call = session.request({
        ...headers,
        "content-type": "application/grpc",
        "grpc-encoding": encoding,
      });
      let answered = false;
      call.on("data", () => {
        answered = true;
      });
      const head = Buffer.of(
        encoding === "gzip" ? 1 : 0,
        0,
        0,
        message.length >> 8,
        message.length,
      );
      call
        .on("error", () => {})
        .resume()
        .end(Buffer.concat([head, message]));
      await new Promise((resolve) => call.once("close", resolve));
      session.destroy();
      return answered;
    };
    const longName = Buffer.concat([Buffer.of(10, 0x80, 0x10), Buffer.alloc(2048, "a")]);
    expect(await isAnswered(Buffer.alloc(0))).toBe(true);
    expect(await isAnswered(longName)).toBe(false);
    expect(await isAnswered(gzipSync(longName), "gzip")).toBe(false);
  });

  test("an unauthenticated connection is eventually closed, and an authenticated one stays open", async () => {
    expect(await outlasted).toEqual({ n: 2 });
  });

  test("a peer is refused if its certificate was issued for a different node id", async () => {
    const caller = callers.get("the certificate of another node");
    expect(await askPeer(address, caller, 3)).toMatch(/node 3 uses the certificate of node 2/);
  });

  test("a client that does not trust the node's CA gets an error, and the node logs it", async () => {
    const caller = { tls: { ca: (await createAuthority("stranger", 1)).cert } };
    const unknown = /node's certificate was rejected: .*unknown CA/;
    expect(await askRead(address, caller)).toMatch(unknown);
    expect(await askStatus(address, caller)).toMatch(unknown);
    await logged("the client may not accept this node's certificate");
  });

  function logged(pattern: string): Promise<void> {
    return vi.waitFor(() => expect(cluster.node(1).logTail(10_000)).toMatch(new RegExp(pattern)), {
      timeout: 30_000,
      interval: 100,
    });
  }
});

describe("four nodes with certificates", () => {
  let cluster: TestCluster;
  const as = (token: string, id: number) =>
    cluster.connect({
      endpoints: [cluster.node(id).endpoint],
      discover: false,
      token,
      tls: { ca: certificateOf(join(cluster.dir, "certs"), "").ca },
    });
  const follower = async () => {
    const leader = await cluster.leader();
    return cluster.nodes.find(({ id }) => id !== leader.id)?.id ?? 0;
  };

  beforeAll(async () => {
    cluster = await TestCluster.start({ nodes: 4, tls: true, directConnections: true });
    await cluster.connect().exec("CREATE TABLE t (v)");
  });
  afterAll(() => cluster?.stop());

  test("a follower forwards writes under the user's name, which is recorded in the log", async () => {
    const { admin } = cluster;
    await admin.addUser("billing", "write");
    const token = await admin.addToken("billing");
    await as(token, await follower()).exec("CREATE TABLE invoices (id INTEGER PRIMARY KEY)");
    const { id: leader } = await cluster.leader();
    await as(token, leader).transaction((tx) => tx.exec("INSERT INTO invoices VALUES (7)"));
    const { endpoint } = cluster.node(await follower());
    const { ca } = certificateOf(join(cluster.dir, "certs"), "");
    const script =
      "INSERT INTO invoices VALUES (8); BEGIN; INSERT INTO invoices VALUES (9); COMMIT";
    expect(await askLibsql(script)(endpoint, { tls: { ca }, token })).toBe(SERVED);
    await cluster.node(1).stop();
    const { out } = await balsa("log", "dump", cluster.node(1).dir);
    cluster.node(1).start();
    await cluster.voter(1);
    expect(out).toMatch(/user billing .*\n\s+CREATE TABLE invoices/);
    expect(out).toMatch(/user billing .*transaction\n\s+INSERT INTO invoices VALUES \(7\)/);
    expect(out).toMatch(/user billing .*\n\s+INSERT INTO invoices VALUES \(8\)/);
    expect(out).toMatch(/user billing .*transaction\n\s+INSERT INTO invoices VALUES \(9\)/);
    expect(out).toMatch(/user admin .*sets user\.billing = write/);
  });

  test("a removed user loses access on all nodes, even on open connections", async () => {
    const { admin } = cluster;
    await admin.addUser("temp", "write");
    const token = await admin.addToken("temp");
    const clients = cluster.nodes.map(({ id }) => as(token, id));
    for (const db of clients) await db.prepare("SELECT 1").get();
    await admin.removeUser("temp");
    for (const db of clients) {
      await vi.waitFor(
        () =>
          expect(db.prepare("SELECT 1").get()).rejects.toMatchObject({ code: "UNAUTHENTICATED" }),
        { timeout: 30_000, interval: 50 },
      );
    }
    // The user name can be reused, but the old token stays invalid.
    await admin.addUser("temp", "read");
    const again = as(token, 1).prepare("SELECT 1").get();
    await expect(again).rejects.toMatchObject({ code: "UNAUTHENTICATED" });
  });

  test("the leader refuses a token as soon as its removal is acknowledged", async () => {
    const { id, endpoint } = await cluster.leader();
    for (let round = 0; round < (isSoak ? 20 : 5); round += 1) {
      await cluster.admin.addUser("brief", "read");
      const db = as(await cluster.admin.addToken("brief"), id);
      await db.prepare("SELECT 1").get();
      await cluster.admin.removeUser("brief");
      const { nodes } = await db.status();
      expect(nodes).toMatchObject([{ endpoint, error: { code: "UNAUTHENTICATED" } }]);
      await db.close();
    }
  });

  test("the watches of a removed user end on all nodes", async () => {
    const { admin } = cluster;
    await admin.addUser("watcher", "read");
    const token = await admin.addToken("watcher");
    await cluster.caughtUp();
    const watches = cluster.nodes.map(({ id }) => as(token, id).prepare("SELECT 1").watch());
    for (const watch of watches) await watch.next();
    const ends = watches.map((watch) => watch.next().catch((error) => error.code));
    await admin.removeUser("watcher");
    expect(await Promise.all(ends)).toEqual(watches.map(() => "UNAUTHENTICATED"));
  });

  test("an export is aborted when the token that started it is removed", async () => {
    const { admin } = cluster;
    const db = cluster.connect();
    await db.exec("CREATE TABLE large (data BLOB)");
    const insert = db.prepare("INSERT INTO large VALUES (randomblob(4000000))");
    for (let row = 0; row < 4; row += 1) await insert.run();
    const [endpoint = ""] = cluster.endpoints;
    const token = await admin.addToken("admin");
    const { ca } = certificateOf(join(cluster.dir, "certs"), "");
    const { signal } = new AbortController();
    let pieces = 0;
    const options = {
      endpoint,
      tls: openCredentials({ tls: { ca }, token }),
      stale: false,
      silenceMs: 30_000,
      signal,
    };
    const ended = exportDatabase(options, async () => {
      pieces += 1;
      if (pieces > 1) return;
      await admin.removeUser("admin");
      // Wait until the node logs that it has disconnected the user.
      await vi.waitFor(
        () =>
          expect(cluster.node(1).logTail(10_000)).toMatch(
            /"user":"admin".*disconnected: the token/,
          ),
        { timeout: 30_000, interval: 50 },
      );
    });
    await expect(ended).rejects.toMatchObject({ code: "UNAUTHENTICATED" });
    expect((await cluster.status()).nodes.every(({ status }) => status !== null)).toBe(true);
  });

  test("calling a procedure requires the write role, on the leader and through a follower", async () => {
    await cluster.admin.addUser("onlooker", "read");
    await cluster.admin.addUser("caller", "write");
    const reader = await cluster.admin.addToken("onlooker");
    const writer = await cluster.admin.addToken("caller");
    for (const id of [(await cluster.ready()).id, await follower()]) {
      const codeFor = (token: string) =>
        as(token, id)
          .procedures<{ run(): void }>()
          .run()
          .catch(({ code }) => code);
      // The tokens reach a follower with a delay. This cluster has no procedures.
      await expect.poll(() => codeFor(writer), { timeout: 30_000 }).toBe("NO_SUCH_PROCEDURE");
      expect(await codeFor(reader)).toBe("PERMISSION_DENIED");
    }
  });

  test("a read-only user can describe a write statement without executing it", async () => {
    const { admin } = cluster;
    await admin.addUser("viewer", "read");
    const db = cluster.connect();
    await db.exec("CREATE TABLE viewed (at DATE); INSERT INTO viewed VALUES (1)");
    const { ca } = certificateOf(join(cluster.dir, "certs"), "");
    const token = await admin.addToken("viewer");
    const fetch = clusterFetch({ endpoints: cluster.endpoints, tls: { ca }, token });
    const described = ["DELETE FROM viewed RETURNING at", "PRAGMA user_version = 7"];
    const describes = described.map((sql) => ({ type: "describe", sql }));
    const begin = { type: "execute", stmt: { sql: "BEGIN READONLY" } };
    const body = JSON.stringify({
      requests: [...describes, begin, ...describes, { type: "close" }],
    });
    const answer = await fetch("http://balsa/v3/pipeline", { method: "POST", body });
    await fetch.close();
    const [deletion, pragma] = [[{ name: "at", decltype: "DATE" }], []].map((cols) => ({
      response: { result: { cols, is_readonly: false } },
    }));
    const ok = { type: "ok" };
    expect(await answer.json()).toMatchObject({
      results: [deletion, pragma, ok, deletion, pragma, ok],
    });
    expect(await db.prepare("SELECT at FROM viewed").all()).toEqual([{ at: 1 }]);
    expect(await db.prepare("PRAGMA user_version").get()).toEqual({ user_version: 0 });
  });

  test("a client keeps working with the new permissions when its user's role changes", async () => {
    const { admin } = cluster;
    await admin.addUser("report", "write");
    const db = as(await admin.addToken("report"), await follower());
    await db.exec("CREATE TABLE reports (id INTEGER PRIMARY KEY)");
    await admin.addUser("report", "read");
    await vi.waitFor(
      () =>
        expect(db.exec("INSERT INTO reports DEFAULT VALUES")).rejects.toMatchObject({
          code: "PERMISSION_DENIED",
        }),
      { timeout: 30_000, interval: 50 },
    );
    await db.prepare("SELECT count(*) FROM reports").get();
  });

  // The tests in this group continue from each other.
  describe("the certificate of a removed node", () => {
    const REVOKED = /was removed from the cluster/;
    const WAIT = { timeout: 30_000, interval: 300 };

    /** Returns node 1's response to a peer connection that uses node 4's certificate. */
    const askAsNode4 = () => {
      const tls = certificateOf(join(cluster.dir, "certs"), "node-4");
      return askPeer(cluster.node(1).endpoint, { tls }, 4);
    };
    const change = (kind: "add" | "remove") => {
      const address = cluster.node(4).endpoint;
      return cluster.admin.changeMembers({ steps: [{ kind, id: 4, address }] });
    };
    const count = (id: number) =>
      cluster.connectTo(id).prepare("SELECT count(*) AS n FROM t").get();

    test("a removed node stops serving clients, and its certificate no longer grants access", async () => {
      const { admin } = cluster;
      await admin.addUser("late", "write");
      const certificates = join(cluster.dir, "certs");
      const late = {
        tls: { ca: certificateOf(certificates, "").ca },
        token: await admin.addToken("late"),
      };
      if ((await cluster.leader()).id === 4) await admin.transferLeadership(1);
      await cluster.caughtUp();
      const removed = { tls: certificateOf(certificates, "node-4") };
      const [own, leader] = [cluster.node(4).endpoint, (await cluster.ready()).endpoint];
      expect(await askLibsql("SELECT 1")(own, late)).toBe(SERVED);
      expect(await askSetting(leader, removed)).toBe(SERVED);
      await change("remove");
      expect(await askSetting(leader, removed)).toMatch(/not a member/);
      const refused = async () =>
        expect(await askLibsql("SELECT 1")(own, late)).toMatch(/was removed/);
      await vi.waitFor(refused, WAIT);
      expect(await askUnaryWrite(own, late)).not.toBe(SERVED);
    });

    test("members close the connections of a removed node and refuse new ones, even after a restart", async () => {
      for (const id of [1, 2, 3]) {
        const refusal = /refused a peer's connection: .* node 4, which was removed/;
        await vi.waitFor(() => expect(cluster.node(id).logTail(100)).toMatch(refusal), WAIT);
      }
      await cluster.node(4).stop();
      await cluster.node(1).kill();
      cluster.node(1).start();
      await vi.waitFor(async () => expect(await askAsNode4()).toMatch(REVOKED), WAIT);
    });

    test("a node that was down while a removed node rejoined accepts that node as its leader", async () => {
      await cluster.node(1).stop();
      cluster.node(4).start();
      await change("add");
      await cluster.voter(4);
      await cluster.admin.transferLeadership(4);
      await cluster.connect().exec("INSERT INTO t VALUES (1)");
      cluster.node(1).start();
      await vi.waitFor(async () => expect(await count(1)).toEqual({ n: 1 }), WAIT);
    });

    test("a node that was removed while it was down learns of its removal and stops serving clients", async () => {
      await cluster.node(4).stop();
      await cluster.leader();
      await change("remove");
      await vi.waitFor(async () => expect(await askAsNode4()).toMatch(REVOKED), WAIT);
      cluster.node(4).start();
      const tls = certificateOf(join(cluster.dir, "certs"), "client-admin");
      const ask = () => askLibsql("SELECT 1")(cluster.node(4).endpoint, { tls });
      await vi.waitFor(async () => expect(await ask()).toMatch(/was removed/), WAIT);
    });
  });
});

test("a node that knows no running member follows a new one after the command that the status prints", async () => {
  const cluster = await TestCluster.start({ tls: true, directConnections: true });
  try {
    await cluster.ready();
    await cluster.node(3).stop();
    const [{ endpoint }] = [await cluster.add(), await cluster.add()];
    for (const id of [1, 2]) await cluster.remove(id);
    cluster.node(3).start();
    const command = await cluster.until("no command was printed", 30_000, async () => {
      const { problems } = await cluster.admin.status();
      return /balsa (member vouch .*)/.exec(problems.map(({ fix }) => fix).join("\n"))?.[1] ?? null;
    });
    const certs = join(cluster.dir, "certs");
    const run = (holder: string, text: string) =>
      balsa(...text.split(" "), "--endpoints", endpoint, ...tlsFlags(certs, holder));
    expect(await run("client-admin", "member vouch --id 9 --to 3")).toMatchObject({ code: 1 });
    const asRemovedNode = new ClusterAdmin({
      endpoints: [cluster.node(3).endpoint],
      tls: certificateOf(certs, "node-1"),
    });
    const refused = asRemovedNode.vouch({ id: 9, to: 3 }).finally(() => asRemovedNode.close());
    await expect(refused).rejects.toMatchObject({ code: "PERMISSION_DENIED" });
    expect(await run("client-admin", command)).toMatchObject({ code: 0 });
    await cluster.until("node 3 did not catch up", 30_000, async () => {
      const { members, lastIndex } = await cluster.admin.leader();
      return members.find(({ id }) => id === 3)?.matchIndex === lastIndex || null;
    });
  } finally {
    await cluster.stop();
  }
});
