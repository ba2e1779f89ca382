import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Client, credentials } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { connect, type Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { cases } from "../../support/runner/cases.ts";

/** The fields of BalsaError and SqlError. */
interface Caught extends Error {
  readonly code: string;
  readonly facts: object;
}

/** Returns the error with which a call fails. Throws if the call succeeds. */
async function failure(call: Promise<unknown>): Promise<Caught> {
  const outcome = await call.then(
    (value) => ({ value }),
    (error: unknown) => ({ error }),
  );
  if ("error" in outcome) return outcome.error as Caught;
  throw new Error(`it should have failed, but gave ${JSON.stringify(outcome.value)}`);
}

describe("bad input", () => {
  let cluster: TestCluster;
  let db: Database;

  beforeAll(async () => {
    cluster = await TestCluster.start({ directConnections: true });
    await cluster.ready();
    db = cluster.connect();
    await db.exec(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, n INTEGER CHECK (n > 0));
      CREATE TABLE parent (id INTEGER PRIMARY KEY);
      CREATE TABLE child (parent INTEGER REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
      CREATE TABLE big (id INTEGER PRIMARY KEY, data BLOB);
    `);
    await db.prepare("INSERT INTO t VALUES (1, 'one', 1)").run();
  });

  afterAll(() => cluster.stop());

  const rows = () => db.prepare("SELECT * FROM t ORDER BY id").all();
  const one = [{ id: 1, name: "one", n: 1 }];

  it("syntax errors and unknown tables produce SQLite's own errors", async () => {
    const syntax = await failure(db.prepare("INSRT INTO t VALUES (2)").run());
    expect(syntax).toMatchObject({ name: "SqlError", code: "SQLITE_ERROR" });
    expect(syntax.message).toContain("syntax error");
    const unknown = await failure(db.prepare("SELECT * FROM missing").all());
    expect(unknown).toMatchObject({ name: "SqlError", code: "SQLITE_ERROR" });
    expect(unknown.message).toContain("no such table: missing");
  });

  it.for([
    ["SELECT 'a' REGEXP 'b'", "no such function: REGEXP", "regular-expressions"],
    ["SELECT regexp_like('a', 'b')", "no such function: regexp_like", "regular-expressions"],
    ["INSERT INTO t (name) VALUES (uuid())", "no such function: uuid", "uuids"],
    ["UPDATE t SET name = gen_random_uuid()", "no such function: gen_random_uuid", "uuids"],
    [
      "SELECT * FROM generate_series(1, 2)",
      "no such table: generate_series",
      "a-series-of-numbers",
    ],
  ] as const)("the error for %s links to a recipe", async ([sql, message, section]) => {
    const errors = [
      await failure(db.prepare(sql).query()),
      await failure(db.exec(sql)),
      await failure(db.transaction((tx) => tx.prepare(sql).run())),
      (await db.batch([{ sql }], { onError: "continue" }))[0]?.error,
    ];
    const link = `docs/guides/recipes.md#${section}`;
    const advice = `it is not built into SQLite: see ${link} in the balsa package`;
    for (const error of errors)
      expect(error).toMatchObject({ code: "SQLITE_ERROR", message: `${message}; ${advice}` });
    const page = readFileSync(new URL("../../../docs/guides/recipes.md", import.meta.url), "utf8");
    expect(page.toLowerCase()).toContain(`\n## ${section.replaceAll("-", " ")}\n`);
  });

  it("the error for a missing function in a default links to a recipe, unlike others", async () => {
    const script = "CREATE TABLE u (id DEFAULT (uuid())); INSERT INTO u DEFAULT VALUES";
    expect((await failure(db.exec(script))).message).toContain("recipes.md#uuids");
    expect((await failure(db.exec("SELECT * FROM uuid"))).message).toBe("no such table: uuid");
    expect((await failure(db.exec("SELECT other()"))).message).toBe("no such function: other");
  });

  it("an empty query from a third-party client is rejected immediately", async () => {
    const client = new Client(cluster.node(1).endpoint, credentials.createInsecure());
    const bytes = (message: Buffer) => message;
    const empty = Buffer.alloc(0);
    const call = client.makeServerStreamRequest("/balsa.v1.Sql/Query", bytes, bytes, empty);
    call.on("data", () => {});
    const error = await new Promise<Error>((resolve) => call.once("error", resolve));
    expect(error.message).toContain("the statement is empty");
    client.close();
  });

  it("a constraint violation reports SQLite's extended code and rolls back its batch", async () => {
    const error = await failure(
      db.batch([
        { sql: "INSERT INTO t VALUES (2, 'two', 2)" },
        { sql: "INSERT INTO t VALUES (3, 'one', 3)" },
      ]),
    );
    expect(error).toMatchObject({ code: "SQLITE_CONSTRAINT_UNIQUE", statementIndex: 1 });
    const check = await failure(db.prepare("INSERT INTO t VALUES (4, 'four', -4)").run());
    expect(check.code).toBe("SQLITE_CONSTRAINT_CHECK");
    expect(await rows()).toEqual(one);
  });

  it("a parameter error states the expected number of parameters or the missing name", async () => {
    const insert = db.prepare("INSERT INTO t VALUES (?, ?, ?)");
    for (const args of [[5], [5, "five", 5, 6]]) {
      const error = await failure(insert.run(...args));
      expect(error).toMatchObject({ code: "INVALID_ARGUMENT", outcome: "not-applied" });
      expect(error.message).toMatch(/3/);
    }
    const named = await failure(db.prepare("SELECT :id").get({ ID: 1 }));
    expect(named.code).toBe("INVALID_ARGUMENT");
    expect(named.message).toContain("id");
  });

  it("the client rejects a value of an unsupported type without sending it", async () => {
    for (const value of [undefined, () => 1, Symbol("x"), {}, [1], 2n ** 64n]) {
      const error = await failure(db.prepare("SELECT ?").get([1, value as never].slice(1)));
      expect(error).toMatchObject({ code: "INVALID_ARGUMENT", outcome: "not-applied" });
    }
  });

  it("errors for oversized statements, blobs and results name the limit and its value", async () => {
    const comment = `SELECT 1 -- ${"x".repeat(10 * 1024 * 1024)}`;
    const statement = await failure(db.prepare(comment).get());
    expect(statement).toMatchObject({ code: "LIMIT_EXCEEDED" });
    expect(statement.facts).toMatchObject({ limit: "statementBytes" });
    const insert = db.prepare("INSERT INTO big(data) VALUES (?)");
    const blob = await failure(insert.run(new Uint8Array(100 * 1024 * 1024)));
    expect(blob).toMatchObject({ code: "LIMIT_EXCEEDED", outcome: "not-applied" });
    expect(blob.facts).toMatchObject({ limit: "valueBytes" });
    expect(await insert.run(new Uint8Array(5 * 1024 * 1024))).toMatchObject({ changes: 1 });
    const made = "INSERT INTO big(data) VALUES (zeroblob(1000000)) RETURNING data";
    expect(((await db.prepare(made).get()) as { data: Uint8Array }).data).toHaveLength(1_000_000);
  });

  it("iterate() returns 80 MB of rows, while all() fails with an error that recommends iterate()", async () => {
    const rows = cases(1_000_000);
    const sql = `WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < ${rows})
      SELECT n, printf('%0${80_000_000 / rows}d', n) AS text FROM c`;
    let count = 0;
    for await (const row of db.prepare<{ n: number }>(sql).with({ deadlineMs: 60_000 }).iterate()) {
      count += 1;
      if (row.n !== count) throw new Error(`row ${count} is ${row.n}`);
    }
    expect(count).toBe(rows);
    const error = await failure(db.prepare(sql).with({ deadlineMs: 60_000 }).all());
    expect(error.code).toBe("LIMIT_EXCEEDED");
    expect(error.message).toContain("iterate");
  });

  const refused = [
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT s",
    "ATTACH 'x.db' AS x",
    "DETACH x",
    "VACUUM INTO 'x.db'",
    "PRAGMA locking_mode=EXCLUSIVE",
    "DELETE FROM balsa_session",
  ];
  for (const sql of refused) {
    it(`${sql} is refused, both on its own and in a script`, async () => {
      const alone = await failure(db.prepare(sql).run());
      expect(alone).toMatchObject({ code: "REFUSED", outcome: "not-applied" });
      expect(alone.message.length).toBeGreaterThan(20);
      const script = await failure(db.exec(`INSERT INTO t VALUES (9, 'nine', 9); ${sql}`));
      expect(script.code).toBe("REFUSED");
      expect(await rows()).toEqual(one);
    });
  }

  it("a failed INSERT OR ROLLBACK rolls back only its own request", async () => {
    const neighbours = Array.from({ length: 50 }, (_, at) =>
      db.prepare("INSERT INTO big(id) VALUES (?)").run(1_000 + at),
    );
    const error = await failure(db.prepare("INSERT OR ROLLBACK INTO t VALUES (1, 'x', 1)").run());
    expect(error.code).toContain("SQLITE_CONSTRAINT");
    await Promise.all(neighbours);
    const kept = await db.prepare("SELECT count(*) AS n FROM big WHERE id >= 1000").get();
    expect(kept).toEqual({ n: 50 });
    expect(await rows()).toEqual(one);
  });

  it("a request fails if a deferred foreign key is still violated when it ends", async () => {
    const error = await failure(db.exec("INSERT INTO child VALUES (77)"));
    expect(error.code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    await db.exec("INSERT INTO child VALUES (78); INSERT INTO parent VALUES (78);");
    expect(await db.prepare("SELECT parent FROM child").all()).toEqual([{ parent: 78 }]);
  });

  it("get() accepts a write only with RETURNING", async () => {
    const error = await failure(db.prepare("INSERT INTO big(id) VALUES (5000)").get());
    expect(error.message).toContain("run()");
    const row = await db.prepare("INSERT INTO big(id) VALUES (5000) RETURNING id").get();
    expect(row).toEqual({ id: 5000 });
  });

  it("prepare() rejects SQL that contains multiple statements or no statement", async () => {
    expect((await failure(db.prepare("SELECT 1; SELECT 2").all())).code).toBe("INVALID_ARGUMENT");
    expect((await failure(db.prepare("  -- nothing").run())).code).toBe("INVALID_ARGUMENT");
  });

  it("calls on a closed client fail with CLOSED", async () => {
    const closed = cluster.connect();
    await closed.close();
    expect((await failure(closed.prepare("SELECT 1").get())).code).toBe("CLOSED");
  });

  it("if an endpoint is not a Balsa node, the error names that endpoint", async () => {
    const server = createServer((_, response) => response.end("hello"));
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    const stray = connect({ endpoints: [endpoint], deadlineMs: 3_000 });
    const error = await failure(stray.prepare("SELECT 1").get());
    expect(["PROTOCOL", "UNAVAILABLE", "DEADLINE_EXCEEDED"]).toContain(error.code);
    expect(error.message).toContain(endpoint);
    await stray.close();
    const both = connect({ endpoints: [endpoint, ...cluster.endpoints] });
    expect(await both.prepare("SELECT 1 AS one").get()).toEqual({ one: 1 });
    await both.close();
    await new Promise((resolve) => server.close(resolve));
  });

  it("invalid input does not trigger an election or make the nodes diverge", async () => {
    await cluster.caughtUp();
    const { nodes } = await cluster.status();
    expect(nodes.map(({ status }) => status && !status.unavailableReason)).toEqual([
      true,
      true,
      true,
    ]);
    expect(new Set(nodes.map(({ status }) => status?.term)).size).toBe(1);
  });
});
