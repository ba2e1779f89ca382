/**
 * Tests every request limit through the client's methods, batches, transactions, unary gRPC methods
 * and the CLI. Each error must name the limit and its value, and the request must change nothing.
 */

import { Client, credentials, type ServiceError } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import type { BalsaError, Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { ExecuteRequestCodec, QueryRequestCodec } from "../../../src/wire/generated/codecs.ts";
import { encodeBatch, encodeStatement } from "../../../src/wire/statement-codec.ts";
import { fromGrpc } from "../../../src/wire/status.ts";
import { RunningCommand } from "../../cli/command.ts";

const LIMITS = {
  requestBytes: 200_000,
  transactionBytes: 400_000,
  valueBytes: 100_000,
  statementBytes: 5_000,
  statements: 10,
  parameters: 20,
  resultBytes: 300_000,
};
type Limit = keyof typeof LIMITS;

const flagOf = (limit: string) =>
  `--max-${limit.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`;
const FLAGS = Object.entries(LIMITS).flatMap(([limit, value]) => [flagOf(limit), String(value)]);

/** Statements that exceed one limit each. */
const BEYOND: readonly (readonly [Limit, string, readonly (number | Buffer)[]])[] = [
  ["statementBytes", `SELECT '${"x".repeat(6_000)}'`, []],
  ["parameters", `SELECT ${Array(21).fill("?").join()}`, Array(21).fill(1)],
  ["valueBytes", "SELECT length(?)", [Buffer.alloc(150_000)]],
  [
    "requestBytes",
    "SELECT length(?), length(?), length(?)",
    [1, 2, 3].map(() => Buffer.alloc(90_000)),
  ],
  ["resultBytes", "SELECT zeroblob(400000)", []],
];

type Args = readonly (number | Buffer)[];
type Entry = (db: Database, sql: string, args: Args) => Promise<unknown>;
const FIRST = { sql: "INSERT INTO t VALUES (1)" };

/** Ways to execute a statement. */
const ENTRIES: { readonly [name: string]: Entry } = {
  get: (db, sql, args) => db.prepare(sql).get(...args),
  all: (db, sql, args) => db.prepare(sql).all(...args),
  query: (db, sql, args) => db.prepare(sql).query(...args),
  iterate: (db, sql, args) =>
    db
      .prepare(sql)
      .iterate(...args)
      .next(),
  run: (db, sql, args) => db.prepare(sql).run(...args),
  batch: (db, sql, args) => db.batch([FIRST, { sql, args }]),
  "tx.all": (db, sql, args) => db.transaction((tx) => tx.prepare(sql).all(...args)),
  "tx.batch": (db, sql, args) => db.transaction((tx) => tx.batch([FIRST, { sql, args }])),
  "a read-only tx": (db, sql, args) =>
    db.transaction((tx) => tx.prepare(sql).all(...args), { readOnly: true }),
};

describe("request limits", () => {
  let cluster: TestCluster;
  let db: Database;
  let unary: Client;

  beforeAll(async () => {
    cluster = await TestCluster.start({ args: FLAGS, directConnections: true });
    await cluster.ready();
    db = cluster.connect();
    await db.exec("CREATE TABLE t (n)");
    unary = new Client((await cluster.leader()).endpoint, credentials.createInsecure());
  });

  afterAll(async () => {
    unary.close();
    await cluster.stop();
  });

  const refused = (limit: Limit) => ({
    code: "LIMIT_EXCEEDED",
    outcome: "not-applied",
    facts: { limit, value: String(LIMITS[limit]) },
  });
  const named = (limit: Limit) =>
    new RegExp(`${limit}.*\\b${LIMITS[limit]}\\b.*${flagOf(limit)}\\b`);
  const failureOf = (call: Promise<unknown>): Promise<BalsaError> =>
    call.then(
      (value) => Promise.reject(new Error(`it should have failed: ${JSON.stringify(value)}`)),
      (error: BalsaError) => error,
    );

  for (const [limit, sql, args] of BEYOND) {
    for (const [name, entry] of Object.entries(ENTRIES)) {
      it(`${name} refuses a statement that exceeds ${limit}`, async () => {
        const error = await failureOf(entry(db, sql, args));
        expect(error).toMatchObject(refused(limit));
        const isPart = limit !== "requestBytes" && name.endsWith("batch");
        expect(error.statementIndex).toBe(isPart ? 1 : 0);
      });
    }

    it(`a batch that continues after errors reports a statement that exceeds ${limit}`, async () => {
      const batch = db.batch([FIRST, { sql, args }, FIRST], { onError: "continue" });
      if (limit === "statementBytes" || limit === "valueBytes" || limit === "requestBytes") {
        // The request as a whole is rejected.
        return expect(await failureOf(batch)).toMatchObject(refused(limit));
      }
      const results = await batch;
      expect(results.map(({ error }) => error?.code)).toEqual([
        undefined,
        "LIMIT_EXCEEDED",
        undefined,
      ]);
      expect(results[1]?.error).toMatchObject({ statementIndex: 1 });
      expect(results[1]?.error?.message).toMatch(named(limit));
    });

    it(`the unary gRPC methods refuse a statement that exceeds ${limit}`, async () => {
      const same = (bytes: Buffer) => bytes;
      const numbers = {
        session: 0,
        sequence: 0,
        acknowledgedThrough: 0,
        user: "",
        timeoutMs: 5_000,
      };
      const batch = encodeBatch([{ sql, args }], { ...HUGE });
      const request = ExecuteRequestCodec.encode({ batch, ...numbers, noForward: true });
      const written = await new Promise<ServiceError | null>((resolve) => {
        unary.makeUnaryRequest("/balsa.v1.Sql/Execute", same, same, request, resolve);
      });
      expect(written && fromGrpc(written, "unknown")).toMatchObject(refused(limit));
      const statement = encodeStatement({ sql, args }, { ...HUGE });
      const read = QueryRequestCodec.encode({
        ...{ statement, consistency: "linearizable", atLeast: 0, maxStalenessMs: 0 },
        ...{ timeoutMs: 5_000, window: 1 },
      });
      const call = unary.makeServerStreamRequest("/balsa.v1.Sql/Query", same, same, read);
      const error = await new Promise<ServiceError>((resolve) => {
        call.on("data", () => {}).once("error", (reason) => resolve(reason as ServiceError));
      });
      expect(fromGrpc(error, "unknown")).toMatchObject(refused(limit));
    });
  }

  it("batches, scripts and transactions with too many statements are rejected", async () => {
    const list = Array(11).fill({ sql: "SELECT 1" });
    const script = list.map(({ sql }) => sql).join(";");
    for (const call of [
      () => db.batch(list),
      () => db.batch(list, { onError: "continue" }),
      () => db.exec(script),
      () => db.transaction((tx) => tx.batch(list)),
      () => db.transaction((tx) => tx.exec(script)),
      () => db.transaction((tx) => tx.batch(list), { readOnly: true }),
      () => db.transaction((tx) => tx.exec(script), { readOnly: true }),
    ]) {
      expect(await failureOf(call())).toMatchObject(refused("statements"));
    }
  });

  it("a transaction fails at the step that exceeds its maximum size", async () => {
    let steps = 0;
    const grown = db.transaction(async (tx) => {
      for (; steps < 5; steps += 1) {
        await tx.prepare("INSERT INTO t VALUES (?)").run(Buffer.alloc(90_000));
      }
    });
    expect(await failureOf(grown)).toMatchObject(refused("transactionBytes"));
    expect(steps).toBe(4);
  });

  it("writes wait when their results exceed the session's capacity, and each is applied once", async () => {
    await db.exec("CREATE TABLE wide (id INTEGER PRIMARY KEY)");
    const insert = db.prepare("INSERT INTO wide DEFAULT VALUES RETURNING id, zeroblob(290000)");
    const rows = await Promise.all(Array.from({ length: 100 }, () => insert.get()));
    expect(new Set(rows.map((row) => row?.["id"])).size).toBe(100);
    expect(await db.prepare("SELECT count(*) AS n FROM wide").get()).toEqual({ n: 100 });
  });

  it("balsa sql reports which statement of a script failed", async () => {
    const endpoints = ["--endpoints", cluster.endpoints.join(",")];
    const balsa = async (sql: string) => {
      const command = new RunningCommand(["sql", sql, ...endpoints]);
      expect((await command.ended).code).toBe(1);
      return command.err;
    };
    for (const [limit, sql, args] of BEYOND) {
      if (args.length === 0) expect(await balsa(sql)).toMatch(named(limit));
    }
    expect(await balsa(Array(11).fill("SELECT 1").join(";"))).toMatch(named("statements"));
    expect(await balsa("INSERT INTO t VALUES (7); SELECT nosuch")).toContain(
      "SQLITE_ERROR: statement 2: no such column: nosuch",
    );
    expect(await balsa("INSERT INTO t VALUES (7); DETACH x")).toContain(
      "REFUSED: statement 2: DETA",
    );
  });

  it("requests that exceed a limit change nothing, and all nodes have the same content", async () => {
    // Only the batches that continue after errors have written anything.
    const goOn = BEYOND.length - 3;
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 2 * goOn });
    await cluster.caughtUp();
    const serving = (await cluster.status()).nodes.map(
      ({ status }) => status && !status.unavailableReason,
    );
    expect(serving).toEqual([true, true, true]);
  });
});

/** Limits that are high enough to encode oversized requests without the client library's checks. */
const HUGE = {
  ...{ requestBytes: 1e9, valueBytes: 1e9, statementBytes: 1e9, statements: 1e9 },
  ...{ parameters: 1e9, resultBytes: 1e9, pendingWrites: 1, pendingReads: 1, pendingBytes: 1 },
  ...{ memoryBytes: 1e9, transactionBytes: 1e9 },
};
