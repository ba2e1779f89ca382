/**
 * Tests the spans of the client and its adapters, and the SQL attached to errors, against a real
 * node.
 */

import { trace } from "@opentelemetry/api";
import {
  InMemorySpanExporter,
  NodeTracerProvider,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-node";
import { sql as drizzleSql } from "drizzle-orm";
import knex from "knex";
import { Kysely, sql as kyselySql } from "kysely";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test } from "vitest";
import type { Database, Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { BalsaInstrumentation } from "../../../src/toolkit/adapters/opentelemetry/index.ts";
import * as sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const instrumentation = new BalsaInstrumentation();

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec("CREATE TABLE t (n UNIQUE); INSERT INTO t VALUES ('secret')");
});
afterAll(() => cluster.stop());
beforeEach(() => exporter.reset());

function inSpan(name: string, run: () => PromiseLike<unknown>): Promise<void> {
  return trace.getTracer("app").startActiveSpan(name, async (span) => {
    await run();
    span.end();
  });
}

/** Returns the path of span names from the root to each Balsa span. */
function paths(): string[] {
  const spans = exporter.getFinishedSpans();
  const pathOf = (id: string | undefined): string[] => {
    const span = spans.find((each) => each.spanContext().spanId === id);
    return span === undefined ? [] : [...pathOf(span.parentSpanContext?.spanId), span.name];
  };
  const own = spans.filter((span) => span.instrumentationScope.name === "balsa");
  return own.map((span) => pathOf(span.spanContext().spanId).join(" > "));
}

type Send = (sql: string) => PromiseLike<unknown>;

/** How each client sends a statement, both on its own and in a transaction. */
const CLIENTS: Record<string, () => Promise<readonly [alone: Send, inside?: Send]>> = {
  client: async () => [
    (sql) => db.prepare(sql).query(),
    (sql) => db.transaction((tx) => tx.exec(sql)),
  ],
  async Drizzle() {
    const orm = drizzle(db);
    return [
      (sql) => orm.run(drizzleSql.raw(sql)),
      (sql) => orm.transaction(async (tx) => tx.run(drizzleSql.raw(sql))),
    ];
  },
  async Knex() {
    const k = knex({ client: knexClient(db) });
    return [(sql) => k.raw(sql), (sql) => k.transaction((trx) => trx.raw(sql))];
  },
  async Kysely() {
    const orm = new Kysely({ dialect: new BalsaDialect({ database: db }) });
    return [
      (sql) => kyselySql.raw(sql).execute(orm),
      (sql) => orm.transaction().execute((trx) => kyselySql.raw(sql).execute(trx)),
    ];
  },
  async TypeORM() {
    const source = await new BalsaDataSource({ endpoints: cluster.endpoints }).initialize();
    onTestFinished(() => source.destroy());
    return [
      (sql) => source.query(sql),
      (sql) => source.transaction((manager) => manager.query(sql)),
    ];
  },
  async sqlite3() {
    sqlite3.useCluster("traced.db", { endpoints: cluster.endpoints });
    const file = new sqlite3.Database("traced.db");
    onTestFinished(() => new Promise<void>((resolve) => file.close(() => resolve())));
    file.serialize();
    return [(sql) => new Promise((resolve) => file.all(sql, resolve))];
  },
};

test.each(Object.entries(CLIENTS))(
  "the spans of concurrent calls through %s are children of their own request's span",
  async (_name, open) => {
    const [alone, inside] = await open();
    exporter.reset();
    const requests = [
      inSpan("a", () => alone("DELETE FROM t WHERE 0")),
      inSpan("b", () => alone("SELECT * FROM t")),
      inSpan("c", () => alone("UPDATE t SET n = n")),
    ];
    const expected = ["a > DELETE t", "b > SELECT t", "c > UPDATE t"];
    if (inside !== undefined) {
      requests.push(
        inSpan("d", () => inside("SELECT * FROM t")),
        inSpan("e", () => inside("UPDATE t SET n = n")),
      );
      expected.push(
        "d > TRANSACTION",
        "d > TRANSACTION > SELECT t",
        "e > TRANSACTION",
        "e > TRANSACTION > UPDATE t",
      );
    }
    await Promise.all(requests);
    expect(paths().sort()).toEqual(expected);
  },
);

test("a span that the application starts inside a transaction is the parent of its statements", async () => {
  await inSpan("a", () => db.transaction((tx) => inSpan("b", () => tx.exec("SELECT 1"))));
  expect(paths()).toEqual(["a > b > SELECT", "a > TRANSACTION"]);
});

test("each blob store call creates one span, which omits the blob name", async () => {
  await db.blob.write("secret", Buffer.alloc(600_000));
  await (await db.blob.stage("secret", Buffer.of(1))).publish();
  await (await db.blob.stage("secret", Buffer.of(1))).discard();
  await db.blob.stat("secret");
  await db.blob.read("secret");
  await db.blob.createReadStream("secret").toArray();
  for await (const _ of db.blob.list());
  await db.blob.delete("secret");
  await db.blob.sweep();
  await expect(db.blob.createReadStream("secret").toArray()).rejects.toThrow("secret");
  const methods =
    "write stage publish stage discard stat read createReadStream list delete sweep createReadStream";
  expect(paths()).toEqual(methods.split(" ").map((method) => `blob.${method}`));
  expect(exporter.getFinishedSpans().at(-1)?.attributes["error.type"]).toBe("NO_SUCH_BLOB");
  expect(recorded()).not.toContain("secret");
});

function recorded(): string {
  const spans = exporter.getFinishedSpans();
  return JSON.stringify(
    spans.map(({ name, attributes, events, status }) => [name, attributes, events, status]),
  );
}

test("the span of a failed batch follows the semantic conventions", async () => {
  const statement = { sql: "INSERT INTO t VALUES ('secret')" };
  await expect(db.batch([statement, statement])).rejects.toThrow();
  const [span] = exporter.getFinishedSpans();
  expect(span?.attributes).toEqual({
    "db.system.name": "sqlite",
    "db.operation.name": "BATCH",
    "db.operation.batch.size": 2,
    "db.query.summary": "BATCH INSERT t",
    "db.query.text": "INSERT INTO t VALUES (?)",
    "db.response.status_code": "SQLITE_CONSTRAINT_UNIQUE",
    "error.type": "SQLITE_CONSTRAINT_UNIQUE",
    "server.address": "127.0.0.1",
    "server.port": Number(cluster.endpoints[0]?.split(":")[1]),
  });
  expect(span).toMatchObject({
    status: { code: 2, message: "UNIQUE constraint failed: t.n" },
    events: [{ name: "exception" }],
  });
});

test("spans contain values only if captureValues is set", async () => {
  const fail = () =>
    expect(db.prepare("SELECT json_extract('1', ?)").get("secret")).rejects.toThrow("secret");
  await fail();
  expect(recorded()).not.toContain("secret");
  instrumentation.setConfig({ captureValues: true });
  onTestFinished(() => instrumentation.setConfig({}));
  await fail();
  expect(exporter.getFinishedSpans()[1]).toMatchObject({
    attributes: {
      "db.query.text": "SELECT json_extract('1', ?)",
      "db.query.parameter.0": "secret",
    },
    status: { message: expect.stringContaining("secret") },
  });
});

test("a SqlError includes the SQL of the failed statement", async () => {
  const sql = "SELECT * FROM missing";
  const both = [{ sql: "SELECT 1" }, { sql }];
  const calls: ((on: Database | Transaction) => Promise<unknown>)[] = [
    (on) => on.prepare(sql).run(),
    (on) => on.prepare(sql).get(),
    (on) => on.prepare(sql).iterate().next(),
    (on) => on.exec(`SELECT 1;; ${sql}; SELECT 2`),
    (on) => on.batch(both),
  ];
  for (const call of calls) {
    await expect(call(db)).rejects.toMatchObject({ sql });
    for (const options of [{}, { locking: "rows" }, { readOnly: true }] as const) {
      await expect(db.transaction(call, options)).rejects.toMatchObject({ sql });
    }
  }
  await expect(db.exec(`BEGIN; ${sql}; COMMIT`)).rejects.toMatchObject({ sql });
  expect((await db.batch(both, { onError: "continue" }))[1]?.error).toMatchObject({ sql });
});
