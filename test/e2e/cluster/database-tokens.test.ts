/**
 * Tests on real nodes that a token for one database cannot see or change anything else, and how
 * such a token ends.
 */

import { readFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { request } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { ServiceError } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { openChannel } from "../../../src/client/connection/channel.ts";
import { connect, type Database } from "../../../src/client/index.ts";
import { openCredentials } from "../../../src/client/options/options.ts";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { outsideDatabase } from "../../../src/model/database-tokens.ts";
import type { Failure } from "../../../src/model/errors.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { tlsFlags } from "../../../src/tls/certificate-files.ts";
import { hashToken } from "../../../src/tls/token.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { isOutage } from "../../../src/toolkit/jobs/polling-loop.ts";
import { encodeCatalogChange } from "../../../src/wire/catalog-codec.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../../../src/wire/generated/methods.ts";
import {
  decodeServerFrame,
  encodeClientFrame,
  type RequestBody,
} from "../../../src/wire/sql-codec.ts";
import { encodeBatch, encodeStatement } from "../../../src/wire/statement-codec.ts";
import { fromGrpc, metadataFor, same } from "../../../src/wire/status.ts";
import { balsa } from "../../cli/in-process.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import { isSoak } from "../../support/runner/cases.ts";

const OUTSIDE = outsideDatabase("acme");
/** What a token for acme might try to name. */
const OTHERS = ["secret", "unknown", "main", undefined, "", "*", "ACME", "acme ", "acme\0"];
const INSERT = encodeBatch([{ sql: "INSERT INTO t VALUES ('intruder')" }]);
const ENDLESS = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n FROM c) SELECT max(n) FROM c";
const NO_SESSION = { session: 0, sequence: 0, acknowledgedThrough: 0 };
const READ = { consistency: "linearizable", atLeast: 0, maxStalenessMs: 0, timeoutMs: 0 } as const;
const LIBSQL_PATHS = ["/v1/execute", "/v1/batch", "/v2/pipeline", "/v3/pipeline", "/v3/cursor"];
const EVENTUALLY = { timeout: 20_000 };

let cluster: TestCluster;
let db: Database;
let ca = "";
const tokens = { acme: "", reading: "", secret: "" };

beforeAll(async () => {
  cluster = await TestCluster.start({ tls: true, directConnections: true });
  await cluster.ready();
  ca = join(cluster.dir, "certs/ca.pem");
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec("CREATE TABLE t (n)");
  tokens.acme = await tenant("acme");
  tokens.secret = await tenant("secret");
  tokens.reading = await cluster.admin.addDatabaseToken("acme", "read");
  await db.database("secret").exec("INSERT INTO t VALUES ('hidden')");
});
afterAll(() => cluster?.stop());

/** Creates a database with a table `t`. @returns a token that can write to it */
async function tenant(name: string): Promise<string> {
  await db.databases.create(name);
  await db.database(name).exec("CREATE TABLE t (n)");
  return cluster.admin.addDatabaseToken(name, "write");
}

function clientOf(token: string, database: string, endpoint?: string): Database {
  const only = endpoint === undefined ? {} : { endpoints: [endpoint], discover: false };
  return cluster.connect({ tls: { ca }, token, database, deadlineMs: 30_000, ...only });
}

const withoutBaton = (json: string) => json.replace(/"baton":"[^"]*"/, "");
const valuesIn = async (view: Database) => (await view.sql`SELECT n FROM t`.raw()).flat();

/** Returns every kind of request that names a database. */
function requestsFor(database: string | undefined): RequestBody[] {
  const writeOptions = database === undefined ? undefined : { database };
  const write = { ...NO_SESSION, timeoutMs: 0, noForward: false, writeOptions };
  const query = { ...READ, statement: encodeStatement({ sql: "SELECT * FROM t" }), window: 0 };
  const begin = { ...write, ...READ, idleMs: 0, totalMs: 0, batch: INSERT };
  return [
    { kind: "query", ...query, database },
    { kind: "execute", ...write, batch: INSERT },
    { kind: "openSession", ...write },
    { kind: "execute", ...write, batch: new Uint8Array(0), resolveTransaction: true },
    { kind: "execute", ...write, batch: encodeCatalogChange({ verb: "drop", name: "secret" }) },
    { kind: "query", ...query, database, watch: { tables: [], after: 0 } },
    { kind: "begin", ...begin, readOnly: false },
    { kind: "begin", ...begin, readOnly: true },
  ];
}

const OWN_QUERY = {
  kind: "query",
  ...READ,
  statement: Buffer.of(),
  window: 0,
  database: "acme",
} as const;
/** These name the token's own database, but concern all of them. */
const ABOUT_ALL: RequestBody[] = [
  { ...OWN_QUERY, catalog: { subject: "names" } },
  { ...OWN_QUERY, watch: { tables: [], after: 0, allDatabases: true } },
];

const ROUTES = ["the leader", "a follower", "a follower that relays to the leader"];

describe.each(ROUTES)("through %s", (route) => {
  let endpoint = "";

  beforeAll(async () => {
    const leader = await cluster.leader();
    const follower = cluster.nodes.find(({ id }) => id !== leader.id);
    endpoint = (route === "the leader" ? leader : follower)?.endpoint ?? "";
  });

  /**
   * Sends one message. Resolves with the first response, or with the failure that ends the call.
   */
  function call(token: string, path: string, message: Uint8Array): Promise<Buffer | Failure> {
    const client = openChannel(endpoint, openCredentials({ tls: { ca }, token }), {});
    const metadata = metadataFor(route.includes("relays") ? "leader" : undefined);
    const stream = client.makeBidiStreamRequest(path, same, same, metadata, {});
    return new Promise<Buffer | Failure>((resolve) => {
      stream.on("data", (bytes: Buffer) => bytes.length > 0 && resolve(bytes));
      stream.on("error", (error: ServiceError) => resolve(fromGrpc(error, "unknown")));
      stream.on("end", () => setImmediate(resolve, Buffer.alloc(0)));
      stream.write(Buffer.from(message));
      if (path !== SQL_METHODS.connect.path) stream.end();
    }).finally(() => {
      stream.cancel();
      client.close();
    });
  }

  async function onStream(token: string, body: RequestBody) {
    const frame = encodeClientFrame([{ id: 1, body }]);
    const answer = await call(token, SQL_METHODS.connect.path, frame);
    if ("code" in answer) throw new Error(answer.message);
    const [response] = decodeServerFrame(answer);
    return response?.body.kind === "failure" ? response.body.failure : response?.body;
  }

  function unary(token: string, body: RequestBody): Promise<Buffer | Failure> | null {
    const { query, execute, openSession } = SQL_METHODS;
    if (body.kind === "query") return call(token, query.path, query.request.encode(body));
    if (body.kind === "execute") return call(token, execute.path, execute.request.encode(body));
    if (body.kind !== "openSession") return null;
    return call(token, openSession.path, openSession.request.encode(body));
  }

  async function http(token: string, path: string, body?: object) {
    const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
    const method = body === undefined ? "GET" : "POST";
    const options = { method, headers, ca: readFileSync(ca), agent: false };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(`https://${endpoint}${path}`, options, resolve)
        .on("error", reject)
        .end(JSON.stringify(body));
    });
    return { status: response.statusCode, text: await text(response) };
  }

  test("a token can ask for the term, with which its client confirms reads", async () => {
    const response = await onStream(tokens.reading, { kind: "term" });
    expect(response).toMatchObject({ kind: "term", term: expect.any(Number) });
  });

  test("a token can read and write its own database", async () => {
    const [query, execute, openSession] = requestsFor("acme") as [
      RequestBody,
      RequestBody,
      RequestBody,
    ];
    for (const body of [query, execute, openSession]) {
      expect(await onStream(tokens.acme, body)).toMatchObject({ kind: body.kind });
      expect(await unary(tokens.acme, body)).toBeInstanceOf(Buffer);
    }
    const own = clientOf(tokens.acme, "acme", endpoint);
    await own.exec("DELETE FROM t");
    for (const locking of ["database", "rows"] as const)
      await own.transaction((tx) => tx.exec(`INSERT INTO t VALUES ('${locking}')`), { locking });
    const rows = await own.transaction((tx) => tx.prepare("SELECT n FROM t").all(), {
      readOnly: true,
    });
    expect(rows).toEqual([{ n: "database" }, { n: "rows" }]);
  });

  test("every request for another database gets the same error, whether or not it exists", async () => {
    const names = isSoak || route === "the leader" ? OTHERS : OTHERS.slice(0, 2);
    for (const body of [...names.flatMap(requestsFor), ...ABOUT_ALL]) {
      expect(await onStream(tokens.acme, body)).toEqual(OUTSIDE);
      expect(await (unary(tokens.acme, body) ?? OUTSIDE)).toEqual(OUTSIDE);
    }
    expect(await valuesIn(db.database("secret"))).toEqual(["hidden"]);
    expect(await valuesIn(db)).toEqual([]);
  });

  test("a user's request with an invalid name is refused before it can wait in memory", async () => {
    const token = await cluster.admin.addToken("admin");
    for (const body of requestsFor("a".repeat(1_000)))
      expect(await onStream(token, body)).toMatchObject({ code: "INVALID_ARGUMENT" });
  });

  test("a token cannot change the catalog through its own database", async () => {
    for (const verb of ["create", "drop"] as const) {
      for (const name of ["secret", "unknown", "acme"]) {
        const write = { ...requestsFor("acme")[1], batch: encodeCatalogChange({ verb, name }) };
        expect(await onStream(tokens.acme, write as RequestBody)).toEqual(OUTSIDE);
      }
    }
  });

  test("a token with the role read cannot write", async () => {
    const isWrite = (body: RequestBody) =>
      body.kind !== "query" && !("readOnly" in body && body.readOnly);
    const denied = { code: "PERMISSION_DENIED", facts: { needed: "write" } };
    for (const body of requestsFor("acme").filter(isWrite)) {
      expect(await onStream(tokens.reading, body)).toMatchObject(denied);
      expect(await (unary(tokens.reading, body) ?? denied)).toMatchObject(denied);
    }
    await valuesIn(clientOf(tokens.reading, "acme", endpoint));
  });

  test("another tenant's session cannot be used", async () => {
    const opened = await onStream(tokens.secret, requestsFor("secret")[2] as RequestBody);
    if (opened === undefined || !("session" in opened)) throw new Error("no session");
    const inSession = (database: string) =>
      ({ ...requestsFor(database)[1], session: opened.session, sequence: 1 }) as RequestBody;
    expect(await onStream(tokens.acme, inSession("secret"))).toEqual(OUTSIDE);
    expect(await onStream(tokens.acme, inSession("acme"))).toMatchObject({
      code: "SESSION_EXPIRED",
    });
  });

  test("all methods of the cluster service except Status and Archive refuse the token", async () => {
    const { status: _status, archive, ...closed } = CLUSTER_METHODS;
    for (const { path } of Object.values(closed))
      expect(await call(tokens.acme, path, Buffer.alloc(0)), path).toEqual(OUTSIDE);
    expect(await call(tokens.acme, archive.path, Buffer.alloc(0))).toMatchObject({
      message: expect.stringContaining("no archive"),
    });
  });

  test("the status names the leader, but has no sizes or usage", async () => {
    const { path, request, response } = CLUSTER_METHODS.status;
    const answer = await call(tokens.acme, path, request.encode({ usage: true }));
    const status = response.decode(answer as Buffer);
    expect(status).toMatchObject({
      leader: (await cluster.leader()).id,
      databaseBytes: 0,
      caller: { user: "database:acme", role: "write", database: "acme" },
    });
    expect(status.usage).toBeUndefined();
  });

  if (route.includes("relays")) return;
  const limited = expect.stringContaining("the token is limited to the database");

  test("the metrics and the console refuse the token", async () => {
    for (const path of ["/", "/metrics"])
      expect(await http(tokens.acme, path)).toEqual({ status: 403, text: limited });
    for (const name of ["session", "cluster", "databases", "activity", "sql", "csv", "watch"]) {
      const answer = await http(tokens.acme, `/console/api/${name}`, { database: "acme" });
      expect(answer).toEqual({ status: 401, text: limited });
    }
  });

  test.each(LIBSQL_PATHS)("libSQL serves only the token's database at %s", async (path) => {
    for (const sql of ["SELECT n FROM t", "DELETE FROM t"]) {
      const stmt = { sql };
      const body = { stmt, batch: { steps: [{ stmt }] }, requests: [{ type: "execute", stmt }] };
      const post = async (prefix: string) => (await http(tokens.acme, prefix + path, body)).text;
      expect(await post("/db/acme")).toContain('"cols"');
      const expected = await post("");
      expect(expected).toEqual(limited);
      for (const name of ["secret", "unknown", "main"])
        expect(withoutBaton(await post(`/db/${name}`))).toBe(withoutBaton(expected));
    }
  });

  test("another tenant's libSQL stream cannot be continued", async () => {
    const send = (token: string, name: string, baton: string | null, ...texts: string[]) => {
      const requests = texts.map((sql) => ({ type: "execute", stmt: { sql } }));
      return http(token, `/db/${name}/v2/pipeline`, { baton, requests });
    };
    const read = "SELECT n FROM t";
    const opened = await send(tokens.secret, "secret", null, "BEGIN TRANSACTION READONLY", read);
    const { baton } = JSON.parse(opened.text);
    for (const name of ["secret", "acme"]) {
      for (const stolen of [baton, baton.replace("secret", name)])
        expect(await send(tokens.acme, name, stolen, read)).toMatchObject({ status: 400 });
    }
    expect((await send(tokens.secret, "secret", baton, read, "COMMIT")).text).toContain("hidden");
  });
});

test("a libSQL client reaches only the token's database", async () => {
  const answers: string[] = [];
  for (const database of ["secret", "acme"]) {
    const fetch = clusterFetch({
      endpoints: cluster.endpoints,
      tls: { ca },
      token: tokens.secret,
      database,
    });
    const body = JSON.stringify({ stmt: { sql: "SELECT n FROM t" } });
    answers.push(await (await fetch("http://balsa/v1/execute", { method: "POST", body })).text());
    await fetch.close();
  }
  expect(answers).toEqual([
    expect.stringContaining("hidden"),
    expect.stringContaining("PERMISSION_DENIED"),
  ]);
});

test("a user's token can list and read all databases, but a database's token cannot list them", async () => {
  await cluster.admin.addUser("reports", "read");
  const user = clientOf(await cluster.admin.addToken("reports"), "secret");
  expect(await valuesIn(user)).toEqual(["hidden"]);
  expect(await user.databases.list()).toEqual(["acme", "secret"]);
  await expect(clientOf(tokens.acme, "acme").databases.list()).rejects.toMatchObject({
    code: "PERMISSION_DENIED",
  });
});

test("a write that times out behind another user learns nothing about it", async () => {
  const own = clientOf(await tenant("waiting"), "waiting");
  onTestFinished(() => db.databases.drop("waiting"));
  const stop = new AbortController();
  const holding = db
    .database("waiting")
    .with({ signal: stop.signal })
    .transaction((tx) => tx.exec(`INSERT INTO t ${ENDLESS}`))
    .catch(() => {});
  await expect
    .poll(() => clientRequests(cluster))
    .toMatchObject([{ state: "running", ageMs: expect.toSatisfy((ms) => ms > 200) }]);
  const error = await own
    .with({ deadlineMs: 1_000 })
    .exec("DELETE FROM t")
    .catch((thrown) => thrown);
  stop.abort();
  await holding;
  expect(error).toMatchObject({ code: "DEADLINE_EXCEEDED" });
  expect(JSON.stringify([error.message, error.facts])).not.toMatch(/INSERT|admin|blockedBy/);
});

test("a token's write or transaction is stopped at its own time limit", async () => {
  const own = clientOf(tokens.acme, "acme");
  const facts = { limit: "writeMs", value: "1000" };
  await own.exec("DELETE FROM t");
  await expect(own.exec(`INSERT INTO t ${ENDLESS}`)).rejects.toMatchObject({
    code: "DEADLINE_EXCEEDED",
    outcome: "not-applied",
    facts,
  });
  await expect(own.transaction((tx) => tx.exec(`INSERT INTO t ${ENDLESS}`))).rejects.toMatchObject({
    facts,
  });
  const busy = own.transaction(async (tx) => {
    for (let n = 0; n < 10_000; n += 1)
      await tx.exec("INSERT INTO t VALUES (length(hex(zeroblob(1e7))))");
  });
  await expect(busy).rejects.toMatchObject({ facts });
  expect(await valuesIn(own)).toEqual([]);
});

test("a tenant's trigger is stopped at the tenant's time limit in the writes of a worker for all databases", async () => {
  const token = await tenant("trap");
  const errors: unknown[] = [];
  const jobs = new Jobs(db, {
    databases: { prefix: "trap" },
    onError: (error) => errors.push(error),
  });
  await jobs.database("trap").createTables();
  await clientOf(
    token,
    "trap",
  ).exec(`CREATE VIEW endless AS ${ENDLESS}; INSERT INTO db_job (name) VALUES ('mail');
    CREATE TRIGGER slow AFTER UPDATE ON db_job BEGIN SELECT * FROM endless; END`);
  jobs.work("mail", {}, () => {});
  await vi
    .waitUntil(() => errors.length > 0, { timeout: 60_000 })
    .finally(() => jobs.stop({ graceMs: 0 }));
  expect(errors[0]).toMatchObject({ facts: { limit: "writeMs", value: "1000" } });
  expect(isOutage(errors[0])).toBe(false);
});

test("a tenant's trigger and view get its limits in the service's requests, even in a fork and without the token", async () => {
  const token = await tenant("legacy");
  await clientOf(token, "legacy").exec(`CREATE VIEW endless AS ${ENDLESS};
    CREATE TRIGGER slow AFTER INSERT ON t BEGIN SELECT * FROM endless; END`);
  await cluster.admin.removeToken(hashToken(token));
  await db.databases.create("heir", { from: "legacy" });
  await cluster.admin.transferLeadership();
  for (const name of ["legacy", "heir"])
    await expect(db.database(name).exec("INSERT INTO t VALUES (1)")).rejects.toMatchObject({
      message: expect.stringContaining("the database is untrusted"),
      facts: { limit: "writeMs", value: "1000" },
    });
  const stop = new AbortController();
  const service = cluster.connect({
    endpoints: [(await cluster.leader()).endpoint],
    discover: false,
    deadlineMs: 60_000,
  });
  const endless = service.database("heir").with({ signal: stop.signal }).sql`SELECT * FROM endless`;
  const reads = Promise.allSettled(Array.from({ length: 8 }, () => endless.get()));
  const running = async () =>
    (await clientRequests(cluster)).filter(({ state }) => state === "running").length;
  await expect.poll(running, EVENTUALLY).toBeGreaterThanOrEqual(3);
  // Without a free reader, this would wait for as long as the endless reads may run.
  await valuesIn(service.database("acme").with({ deadlineMs: 10_000 }));
  stop.abort();
  await reads;
  for (const name of ["legacy", "heir"]) await db.databases.drop(name);
});

test("a tenant beyond its size limit can delete its blobs and indexed rows, and then write again", async () => {
  const token = await tenant("full");
  const own = connect({ endpoints: cluster.endpoints, tls: { ca }, token, database: "full" });
  onTestFinished(() => own.close());
  await db.database("full").exec(`CREATE VIRTUAL TABLE f USING fts5(body);
    WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n WHERE i < 19999)
    INSERT INTO f SELECT group_concat(hex(randomblob(16)), ' ') FROM n GROUP BY i / 200`);
  await own.blob.write("small", Buffer.alloc(100));
  await db.databases.setLimits("full", { maxBytes: 256 * 1024 });
  const insert = () => own.exec("INSERT INTO f VALUES ('hello')");
  await expect(insert()).rejects.toMatchObject({ facts: { limit: "maxBytes" } });
  expect(await own.blob.delete("small")).toBe(true);
  await own.transaction((tx) => tx.exec("DELETE FROM f"));
  await insert();
  await db.databases.drop("full");
});

test("a worker prunes in smaller batches if a whole one exceeds the database's time limit", async () => {
  await db.databases.create("pruned");
  const own = db.database("pruned");
  const jobs = new Jobs(own);
  await jobs.createTables();
  await own.exec(`CREATE VIEW numbers AS WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 20000)
    SELECT n FROM c;
    INSERT INTO db_job (name, state, finished_at) SELECT 'mail', 'completed', 0 FROM numbers LIMIT 400;
    CREATE TRIGGER slow AFTER DELETE ON db_job BEGIN SELECT count(*) FROM numbers; END`);
  await db.databases.setLimits("pruned", { writeMs: 100 });
  jobs.work("mail", {}, () => {});
  await expect
    .poll(() => jobs.list({ limit: 1 }), { timeout: 50_000 })
    .toEqual([])
    .finally(() => jobs.stop());
});

test.each([
  ["revoked", (_name: string, token: string) => cluster.admin.removeToken(hashToken(token))],
  ["dropped", (name: string) => db.databases.drop(name)],
])("the watches of a %s token end on every node, and other tenants' go on", async (name, end) => {
  const token = await tenant(name);
  const open = async (view: Database) => {
    const watch = view.with({ consistency: "stale" }).sql`SELECT count(*) FROM t`.raw().watch();
    await watch.next();
    return watch;
  };
  const clients = cluster.endpoints.map((endpoint) => clientOf(token, name, endpoint));
  for (const client of clients) await valuesIn(client);
  const watches = await Promise.all(clients.map(open));
  const ended = Promise.all(watches.map((watch) => watch.next().catch(({ code }) => code)));
  await clientOf(tokens.secret, "secret").transaction(
    async (tx) => {
      await tx.prepare("SELECT 1").get();
      await end(name, token);
      for (const code of await ended)
        expect(code).toMatch(
          name === "revoked" ? /UNAUTHENTICATED/ : /UNAUTHENTICATED|NO_SUCH_DATABASE/,
        );
      expect(await tx.prepare("SELECT n FROM t").get()).toEqual({ n: "hidden" });
    },
    { readOnly: true, retries: 0 },
  );
  if (name === "dropped") await tenant(name);
  for (const client of clients)
    await expect(valuesIn(client)).rejects.toMatchObject({ code: "UNAUTHENTICATED" });
});

test("a tenant cannot delay the revocation of its token by queueing slow writes", async () => {
  const token = await tenant("flood");
  const own = clientOf(token, "flood").with({ deadlineMs: 120_000 });
  const writes = Array.from({ length: 100 }, () =>
    own.exec(`INSERT INTO t ${ENDLESS}`).catch(({ code }) => code),
  );
  await writes[0];
  await cluster.admin.removeToken(hashToken(token));
  expect(await writes.at(-1)).toBe("UNAUTHENTICATED");
});

test("a token's watch ends when the token expires", async () => {
  const token = await cluster.admin.addDatabaseToken("acme", "read", new Date(Date.now() + 4_000));
  const watch = clientOf(token, "acme").sql`SELECT n FROM t`.watch();
  await watch.next();
  await expect(watch.next()).rejects.toMatchObject({ code: "UNAUTHENTICATED" });
});

test("balsa database token creates, lists and removes a token", async () => {
  const flags = [
    "--endpoints",
    cluster.endpoints.join(),
    ...tlsFlags(join(cluster.dir, "certs"), "client-admin"),
  ];
  const run = (...argv: string[]) => balsa("database", "token", "cli", ...argv, ...flags);
  await db.databases.create("cli");
  expect(await run()).toMatchObject({ code: 2 });
  const created = await run("--role", "read", "--days", "90");
  const token = created.out.trim();
  expect(await clientOf(token, "cli").sql`SELECT 1 AS n`).toEqual([{ n: 1 }]);
  const id = hashToken(token).slice(0, 12);
  expect(created.err).toContain(`the id ${id}\n`);
  expect((await run("--list")).out).toMatch(
    new RegExp(`^${id} +read +\\S+Z +\\d{4}-\\d\\d-\\d\\d$`, "m"),
  );
  expect(await run("--remove", hashToken(tokens.acme))).toMatchObject({ code: 1 });
  expect(await run("--remove", id)).toMatchObject({ code: 0, out: `removed token ${id} of cli\n` });
  expect(await cluster.admin.databaseTokens("cli")).toEqual([]);
});

test("a token works after a restart, and for stale reads without a leader", async () => {
  await cluster.caughtUp();
  await cluster.stopNodes();
  cluster.node(1).start();
  const { endpoint } = cluster.node(1);
  const options = { endpoints: [endpoint], tls: { ca }, token: tokens.secret, database: "secret" };
  await vi.waitFor(async () => {
    await using stale = connect({ ...options, discover: false, consistency: "stale" });
    expect(await valuesIn(stale)).toEqual(["hidden"]);
  }, EVENTUALLY);
});
