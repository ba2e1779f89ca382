/**
 * Everything that is built on the client uses the database that it is given, and keeps no state
 * across databases.
 */

import { join } from "node:path";
import { createClient } from "@libsql/client";
import knex from "knex";
import { Kysely } from "kysely";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { type AnyTransaction, type Database, subscribe } from "../../../src/client/index.ts";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { foundCluster } from "../../../src/server/founding.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { record, TestCluster } from "../../../src/testing/index.ts";
import { recordingOf } from "../../../src/testing/recorded-database.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { callAttributes } from "../../../src/toolkit/adapters/opentelemetry/attributes.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { ConsoleClient } from "../../console/console-client.ts";
import { PAIRS } from "./drivers.ts";

let cluster: TestCluster;
let db: Database;
let acme: Database;

beforeAll(async () => {
  cluster = await TestCluster.start();
  db = cluster.connect({ deadlineMs: 60_000 });
  acme = db.database("acme");
});
// `acme` outlives its database, as a service's client would.
beforeEach(async () => {
  await cluster.reset();
  await db.databases.create("acme");
  for (const each of [db, acme]) await each.exec("CREATE TABLE t (n INTEGER)");
});
afterAll(() => cluster.stop());

const valuesIn = async (view: Database) =>
  (await view.sql`SELECT n FROM t ORDER BY n`.raw()).flat();

async function expectOnlyInAcme(...values: number[]): Promise<void> {
  expect([await valuesIn(acme), await valuesIn(db)]).toEqual([values, []]);
}

test.for(PAIRS)("$name reads and writes a named database", async (pair) => {
  const driver = await pair.balsa(cluster.endpoints, "acme");
  await driver.run("INSERT INTO t VALUES (?)", [1]);
  await driver.transaction(["INSERT INTO t VALUES (2)"]);
  expect(JSON.stringify(await driver.all("SELECT 'sum ' || sum(n) AS s FROM t"))).toContain(
    "sum 3",
  );
  await driver.close();
  await expectOnlyInAcme(1, 2);
});

test("a transaction of another database cannot publish a blob, or add or complete a job", async () => {
  const refusal = {
    code: "INVALID_ARGUMENT",
    message: expect.stringContaining("cannot span databases"),
  };
  // Both uploads have the same id.
  const [staged] = await Promise.all(
    [acme, db].map((each) => each.blob.stage("logo", Buffer.from(each.databaseName))),
  );
  await expect(db.transaction(async (tx) => staged?.publish(tx))).rejects.toMatchObject(refusal);
  expect(await db.blob.stat("logo")).toBeUndefined();
  await acme.transaction(async (tx) => staged?.publish(tx));
  const jobs = new Jobs(acme);
  onTestFinished(() => jobs.stop());
  await expect(db.transaction((tx) => jobs.add("mail", null, { tx }))).rejects.toMatchObject(
    refusal,
  );
  await acme.transaction((tx) => jobs.add("mail", null, { tx }));
  const completed = new Promise((resolve) => {
    jobs.work("mail", {}, (_job, { complete }) => db.transaction(complete).then(resolve, resolve));
  });
  expect(await completed).toMatchObject(refusal);
});

type InTransaction = (run: (tx: AnyTransaction) => Promise<unknown>) => Promise<unknown>;

const kyselyOf = (database: Database) => new Kysely({ dialect: new BalsaDialect({ database }) });

const TRANSACTIONS: Record<string, InTransaction> = {
  "Balsa, with raw rows": (run) => acme.transaction(run, { raw: true }),
  Drizzle: (run) => drizzle(acme).transaction(run),
  "Drizzle, nested": (run) => drizzle(acme).transaction((tx) => tx.transaction(run)),
  Kysely: (run) => kyselyOf(acme).transaction().execute(run),
  Knex: (run) => knex({ client: knexClient(acme) }).transaction(run),
  TypeORM: async (run) => {
    const source = await new BalsaDataSource(`${cluster.url}/acme`).initialize();
    return await source.transaction(run).finally(() => source.destroy());
  },
};

test.for(Object.entries(TRANSACTIONS))(
  "jobs and blobs commit and roll back with a transaction of %s",
  async ([, inTransaction]) => {
    const jobs = new Jobs(db, { databases: {} });
    onTestFinished(() => jobs.stop({ graceMs: 0 }));
    const staged = await acme.blob.stage("logo", Buffer.of(1));
    const addAndPublish = async (tx: AnyTransaction) => {
      expect(await jobs.add("mail", "it's ?", { tx })).toEqual({ id: 1, added: true });
      await staged.publish(tx);
    };
    const undone = inTransaction((tx) =>
      addAndPublish(tx).then(() => Promise.reject(new Error("undo"))),
    );
    await expect(undone).rejects.toThrow("undo");
    await inTransaction(addAndPublish);
    expect(await acme.blob.read("logo")).toEqual(Buffer.of(1));
    const complete = await new Promise<Parameters<InTransaction>[0]>((resolve) => {
      jobs.work("mail", {}, (_job, context) => new Promise(() => resolve(context.complete)));
    });
    await inTransaction(complete);
    await expect(inTransaction(complete)).rejects.toMatchObject({ code: "CANCELLED" });
    expect(await jobs.database("acme").list()).toMatchObject([
      { database: "acme", payload: "it's ?", state: "completed" },
    ]);
  },
);

test("a queue for many databases refuses a job without a transaction in one of them", async () => {
  const jobs = new Jobs(db, { databases: { prefix: "m" } });
  const add = (tx?: AnyTransaction) => jobs.add("mail", null, { tx });
  await expect(add()).rejects.toThrow("jobs.database(name)");
  await expect(add(kyselyOf(acme))).rejects.toThrow("must be an open transaction");
  for (const each of [db, acme])
    await expect(drizzle(each).transaction(add)).rejects.toThrow("serves only");
});

test("a running job is aborted when its database is dropped", async () => {
  const jobs = new Jobs(acme, { onError: () => {} });
  onTestFinished(() => jobs.stop({ graceMs: 0 }));
  await jobs.add("mail", null);
  const signal = await new Promise<AbortSignal>((resolve) => {
    jobs.work("mail", { leaseMs: 2_000 }, (_job, context) => {
      resolve(context.signal);
      return new Promise(() => {});
    });
  });
  await db.databases.drop("acme");
  await expect.poll(() => signal.reason).toMatchObject({ code: "NO_SUCH_DATABASE" });
});

test("inside a transaction, another database can be read without a warning, but not written", async () => {
  const warn = vi.spyOn(process, "emitWarning");
  onTestFinished(() => warn.mockRestore());
  await acme.transaction(async (tx) => {
    await tx.exec("INSERT INTO t VALUES (1)");
    await valuesIn(db);
    await expect(db.exec("INSERT INTO t VALUES (2)")).rejects.toMatchObject({
      code: "NESTED_CALL",
      message: expect.stringContaining("another database's"),
    });
  });
  expect(warn).not.toHaveBeenCalled();
  await expectOnlyInAcme(1);
});

test("a span names its database, unless that is main", async () => {
  const found: unknown[] = [];
  const unsubscribe = subscribe("balsa:call:end", (call) =>
    found.push(callAttributes(call, false).attributes["db.namespace"]),
  );
  await acme.transaction((tx) => tx.exec("DELETE FROM t"));
  await valuesIn(db);
  // This runs no SQL, so it has no span.
  await acme.databases.list();
  unsubscribe();
  expect(found).toEqual(["acme", "acme", undefined]);
});

test("the test kit's clients keep recording and repeating in a named database", async () => {
  const recorded = record(cluster.connect({ repeatTransactions: true }));
  const run = vi.fn(async () => {});
  await recorded.database("acme").transaction(run, { retries: 1 });
  expect(run).toHaveBeenCalledTimes(2);
  expect(recordingOf(recorded)?.operations).toHaveLength(1);
  await cluster.connect({ database: "acme" }).exec("INSERT INTO t VALUES (1)");
  await expectOnlyInAcme(1);
});

test("an embedded node's client uses a named database, while its local reads use main", async () => {
  const built = new URL("../../../dist/embedded/index.js", import.meta.url);
  const { openNode } = (await import(
    built.href
  )) as typeof import("../../../src/embedded/index.ts");
  const listen = `127.0.0.1:${await freePorts(1)}`;
  const dir = join(cluster.dir, "embedded");
  foundCluster(dir);
  const node = await openNode({ id: 1, dir, listen, peers: { 1: listen }, logLevel: "silent" });
  onTestFinished(() => node.close());
  await node.db.databases.create("own");
  await node.db.database("own").exec("CREATE TABLE t AS SELECT 7 AS n");
  expect(await valuesIn(node.db.database("own"))).toEqual([7]);
  expect(node.local.prepare("SELECT name FROM sqlite_schema").all()).toEqual([]);
  expect(node.local.database("own").prepare("SELECT n FROM t").all()).toEqual([{ n: 7 }]);
});

test.each([
  ["/db/acme", "final slash"],
  ["/acme/", "/db/NAME/"],
  ["/db/beta/", 'no database "beta"'],
  ["/db/Acme/", "not a database name"],
])("the libSQL path %s is an error that never reaches main", async (path, message) => {
  const fetch = clusterFetch(cluster.url);
  onTestFinished(() => fetch.close());
  const url = `http://${cluster.endpoints[0]}${path}`;
  for (const client of [createClient({ url }), createClient({ url, fetch })]) {
    await expect(client.execute("INSERT INTO t VALUES (1)")).rejects.toThrow(message);
    client.close();
  }
  await expectOnlyInAcme();
});

test.for([
  ["127.0.0.1", "", { "x-namespace": "acme" }, 400],
  ["acme.localhost", "", {}, 400],
  ["acmee.localhost", "", {}, 400],
  ["acme.localhost", "/db/main", {}, 400],
  ["acme.example.com", "", {}, 400],
  ["acmee.example.com", "", {}, 400],
  ["_acme.example.com", "", {}, 400],
  ["acme.localhost", "/db/acme", {}, 200],
  ["acme.example.com", "/db/main", {}, 200],
] as const)(
  "a libSQL request for %s%s with the headers %j gets the status %i",
  async ([host, path, headers, status]) => {
    const inProcess = clusterFetch(cluster.url);
    onTestFinished(() => inProcess.close());
    const request = { method: "POST", body: JSON.stringify({ stmt: { sql: "SELECT 1" } }) };
    const responses = [
      await inProcess(`http://${host}${path}/v1/execute`, { ...request, headers }),
      await fetch(`http://${cluster.endpoints[0]}${path}/v1/execute`, {
        ...request,
        headers: { ...headers, "x-forwarded-host": host },
      }),
    ];
    for (const response of responses)
      expect([response.status, await response.text()]).toEqual([
        status,
        expect.stringContaining(status === 400 ? "/db/" : "rows"),
      ]);
  },
);

test("clusterFetch uses the database in the request's path, or else that of its own URL", async () => {
  for (const [own, path] of [
    ["/acme", ""],
    ["", "/db/acme/"],
  ]) {
    const fetch = clusterFetch(cluster.url + own);
    await createClient({ url: `http://balsa${path}`, fetch }).execute("INSERT INTO t VALUES (1)");
    await fetch.close();
  }
  await expectOnlyInAcme(1, 1);
});

test("a libSQL transaction continues on any node, but only in its own database", async () => {
  const post = async (node: number, path: string, baton: string | null, ...texts: string[]) => {
    const requests = texts.map((sql) => ({ type: "execute", stmt: { sql } }));
    const body = JSON.stringify({ baton, requests });
    const response = await fetch(`http://${cluster.node(node).endpoint}${path}/v2/pipeline`, {
      method: "POST",
      body,
    });
    return { status: response.status, ...((await response.json()) as { baton: string }) };
  };
  const { baton } = await post(1, "/db/acme", null, "BEGIN", "INSERT INTO t VALUES (1)");
  for (const node of [1, 2])
    expect(await post(node, "", baton, "INSERT INTO t VALUES (2)")).toMatchObject({
      status: 400,
      code: "INVALID_ARGUMENT",
    });
  expect(await post(2, "/db/acme", baton, "COMMIT")).toMatchObject({ status: 200 });
  await expectOnlyInAcme(1);
});

test("the console writes to a named database once, even if two nodes receive the request", async () => {
  const clients = cluster.endpoints.map((endpoint) => ConsoleClient.of(endpoint));
  const [first] = clients as [ConsoleClient];
  const request = { database: "acme", sql: "INSERT INTO t VALUES (1)" };
  const prepared = await first.call("prepare", request);
  for (const client of clients) await client.call("sql", { ...request, ...prepared });
  await expectOnlyInAcme(1);
  expect(await first.call("databases", {})).toEqual({ names: ["acme"] });
  for (const database of ["", null, "beta"])
    expect((await first.post("sql", { ...request, database })).statusCode).not.toBe(200);
  await expectOnlyInAcme(1);
});
