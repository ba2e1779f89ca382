/**
 * The fast path for single writes (single-write-fast-path.ts) must produce the same result, digest,
 * stored responses and file as the full path. Requests with several statements, and statements that
 * have not been seen before, take the full path.
 */

import fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { ReplicatedDatabase } from "../../../../src/engine/writer/database/replicated-database.ts";
import { openWriterConnection } from "../../../../src/engine/writer/database/writer-connection.ts";
import { DeterministicFunctions } from "../../../../src/engine/writer/determinism/deterministic-functions.ts";
import { RequestExecutor } from "../../../../src/engine/writer/execution/request-executor.ts";
import { digestOfEffects } from "../../../../src/engine/writer/request/request-outcome.ts";
import { SpaceGuard } from "../../../../src/engine/writer/request/space-guard.ts";
import { DEFAULT_LIMITS, NO_SPACE_LIMIT } from "../../../../src/model/limits.ts";
import { DEFAULT_SETTINGS } from "../../../../src/model/settings.ts";
import type { StatementWithArgs } from "../../../../src/model/statement.ts";
import {
  BatchResultWriter,
  decodeBatchResult,
  encodePlainResult,
} from "../../../../src/wire/result-codec.ts";
import { decodeBatch, encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { cases } from "../../../support/runner/cases.ts";
import { writeSeed } from "../../../support/runner/random.ts";
import {
  expectSameOnFollowers,
  failureOf,
  freshPath,
  leaderWithSchema,
  NEW_CONNECTION,
  openCore,
  TestLeader,
} from "../../support/engine-harness.ts";
import { RowClient } from "../../support/row-client.ts";

/** The fields of an outcome that describe its path, rather than its effect. */
const BOOKKEEPING = { guarded: null, executed: null };

const SCHEMA = [
  "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE, v, at DEFAULT CURRENT_TIMESTAMP)",
  "CREATE TABLE b (x NOT NULL CHECK (x <> 3), r DEFAULT (random()))",
  "CREATE TABLE w (p, q, PRIMARY KEY (p, q)) WITHOUT ROWID",
  "CREATE TABLE s (i INTEGER PRIMARY KEY, t TEXT) STRICT",
  "CREATE INDEX ab ON a(v)",
  "CREATE TABLE child (r REAL, n NUMERIC, parent REFERENCES a ON DELETE CASCADE, rowid TEXT)",
];
const PLAIN = [
  "INSERT INTO a(k, v) VALUES (?, ?)",
  "INSERT OR REPLACE INTO a(k, v) VALUES (?, ?)",
  "INSERT OR IGNORE INTO a(k, v) VALUES (?, ?)",
  "INSERT INTO a(id, k) VALUES (?, ?)",
  "INSERT INTO b(x, r) VALUES (?, ?)",
  "INSERT INTO b(x) SELECT v FROM a WHERE k >= ? AND v < ?",
  "REPLACE INTO w VALUES (?, ?)",
  "INSERT INTO s VALUES (?, ?)",
  "UPDATE a SET v = ? WHERE k < ?",
  "UPDATE OR REPLACE a SET k = ? WHERE k = ?",
  "UPDATE a SET id = id + ? WHERE k = ?",
  "DELETE FROM a WHERE k = ? OR v = ?",
  "INSERT INTO a(k, v) VALUES (?, ?) RETURNING *",
  "INSERT OR IGNORE INTO a(id, k) VALUES (?, ?) RETURNING k, a.id AS rowid",
  "INSERT OR FAIL INTO b(x, r) VALUES (?, random() % ?) RETURNING r, oid",
  "INSERT INTO child(r, parent) VALUES (?, ?)",
  "INSERT INTO child(n, parent) VALUES (?, ?) RETURNING oid, parent, n",
];
const VALUE = fc.oneof(
  { weight: 20, arbitrary: fc.integer({ min: 0, max: 9 }) },
  { weight: 4, arbitrary: fc.constantFrom(null, "text", 1.5, -3, 2n ** 53n + 1n, 1n - 2n ** 60n) },
  { weight: 1, arbitrary: fc.constantFrom(2n ** 62n + 1n, 2n ** 63n - 1n) },
  { weight: 1, arbitrary: fc.uint8Array({ maxLength: 3 }) },
);
const statementOf = (sql: string) =>
  fc.tuple(VALUE, VALUE).map(([one, other]): StatementWithArgs => ({ sql, args: [one, other] }));
const STATEMENT = fc.oneof(
  { weight: 40, arbitrary: fc.constantFrom(...PLAIN).chain(statementOf) },
  // A conflict ends the transaction.
  { weight: 1, arbitrary: statementOf("INSERT OR ROLLBACK INTO a(k, v) VALUES (?, ?)") },
);

class Executor {
  readonly database = openWriterConnection(freshPath());
  readonly #functions = new DeterministicFunctions(this.database);
  readonly #requests: RequestExecutor;
  plain = 0;

  constructor(preparedStatements = 50) {
    this.#requests = new RequestExecutor(this.database, {
      withCommitted: (use) => use(this.database),
      functions: this.#functions,
      space: new SpaceGuard(this.database, {
        mainPath: ":memory:",
        path: ":memory:",
        minFreeBytes: 0,
        limit: () => NO_SPACE_LIMIT,
      }),
      flush: () => undefined,
      preparedStatements,
      undeclared: null,
      mayFollow: () => true,
      settings: { current: DEFAULT_SETTINGS, areKeysSuspended: false, epoch: 0 },
    });
    this.database.exec("BEGIN");
    for (const sql of SCHEMA) this.run(encodeBatch([{ sql }]), true);
  }

  run(batch: Buffer, isLong: boolean) {
    this.#functions.beginRequest(1_000, writeSeed(7));
    const { resultBytes } = DEFAULT_LIMITS;
    const plain = isLong ? null : this.#requests.runFast(batch, DEFAULT_LIMITS, resultBytes);
    if (plain !== null) {
      this.plain += 1;
      return plain;
    }
    const bounds = { limits: DEFAULT_LIMITS, resultBytesMax: resultBytes };
    return this.#requests.run(decodeBatch(batch), batch.length, bounds);
  }

  get content(): unknown {
    return ["a", "b", "w", "s", "child"].map((table) =>
      this.database.prepare(`SELECT * FROM ${table} ORDER BY 1, 2`).all(),
    );
  }

  close(): void {
    if (this.database.inTransaction) this.database.exec("ROLLBACK");
    this.database.close();
  }
}

describe("the fast path and the full path", () => {
  test("the fast path has the same outcomes and rows as the full path", () => {
    let taken = 0;
    fc.assert(
      fc.property(fc.array(STATEMENT, { minLength: 20, maxLength: 60 }), (statements) => {
        const [short, long] = [new Executor(), new Executor()];
        let isBroken = false;
        for (const statement of statements) {
          const batch = encodeBatch([statement]);
          const [outcome, expected] = [short.run(batch, false), long.run(batch, true)];
          // The connection is no longer usable.
          isBroken = outcome.kind === "broken";
          if (isBroken) break;
          // Only the full path opens a savepoint.
          expect({ ...outcome, ...BOOKKEEPING }).toStrictEqual({ ...expected, ...BOOKKEEPING });
        }
        if (!isBroken) expect(short.content).toStrictEqual(long.content);
        taken += short.plain;
        short.close();
        long.close();
      }),
      { numRuns: cases(60) },
    );
    expect(taken).toBeGreaterThan(cases(200));
  }, 60_000);

  test.each([
    ["INSERT INTO s (i) VALUES (?)", 2n ** 63n - 1n],
    ["UPDATE s SET i = ? WHERE i = 2", 2n ** 63n - 1n],
  ])("the fast path refuses the largest rowid in %s", (sql, rowid) => {
    const executor = new Executor();
    executor.run(encodeBatch([{ sql: "INSERT INTO s (i) VALUES (2)" }]), false);
    executor.run(encodeBatch([{ sql, args: [sql.startsWith("UPDATE") ? 2 : 3] }]), false);
    const outcome = executor.run(encodeBatch([{ sql, args: [rowid] }]), false);
    expect(outcome).toMatchObject({ kind: "broken", failure: { code: "REFUSED" } });
    executor.close();
  });

  test("an update on the fast path reads the time of the request", () => {
    const executor = new Executor();
    executor.run(encodeBatch([{ sql: "INSERT INTO s (i) VALUES (1), (2)" }]), false);
    for (const i of [1, 2])
      executor.run(
        encodeBatch([{ sql: "UPDATE s SET t = datetime() WHERE i = ?", args: [i] }]),
        false,
      );
    const times = executor.database.prepare("SELECT DISTINCT t FROM s").pluck().all();
    expect([executor.plain, times]).toEqual([1, ["1970-01-01 00:00:01"]]);
    executor.close();
  });

  test("a default on the fast path reads the time of the request", () => {
    const executor = new Executor();
    for (const k of [1, 2])
      executor.run(encodeBatch([{ sql: "INSERT INTO a (k) VALUES (?)", args: [k] }]), false);
    expect(executor.plain).toBe(1);
    const times = executor.database.prepare("SELECT DISTINCT at FROM a").pluck().all();
    expect(times).toEqual(["1970-01-01 00:00:01"]);
    executor.close();
  });

  test("followers can use the full path where the leader used the fast path", () => {
    const leader = new TestLeader();
    for (const sql of SCHEMA) leader.run(sql);
    const session = leader.openSession();
    for (let i = 1; i <= 40; i += 1) {
      const request = { session, sequence: i, acknowledgedThrough: Math.max(0, i - 5) };
      const statement = { sql: "INSERT INTO a(k, v) VALUES (?, random())", args: [i] };
      leader.batch([statement], request);
      // A schema change evicts the statement from the cache.
      if (i % 7 === 0) leader.run(`CREATE TABLE t${i}(x)`);
      if (i % 9 === 0) leader.reopen();
    }
    leader.commit();
    const content = readFileContent(leader.path);
    for (const size of [1, 3, 100]) {
      expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
    }
  });

  test.each([
    ["a trigger", "CREATE TRIGGER tr AFTER INSERT ON a BEGIN INSERT INTO b(x) VALUES (9); END"],
    ["an FTS5 table", "CREATE VIRTUAL TABLE f USING fts5(text)"],
    ["a deferred foreign key", "CREATE TABLE c (a REFERENCES a DEFERRABLE INITIALLY DEFERRED)"],
    [
      "a default that depends on connection state",
      "CREATE TABLE d (x DEFAULT (last_insert_rowid()))",
    ],
  ])("%s disables the fast path until it is removed", (_what, sql) => {
    const executor = new Executor();
    const insert = (k: number) => encodeBatch([{ sql: PLAIN[0] as string, args: [k, k] }]);
    const drop = `DROP ${/(TRIGGER|TABLE) (\w+)/.exec(sql)?.slice(1).join(" ")}`;
    for (const k of [1, 2]) executor.run(insert(k), false);
    expect(executor.plain).toBe(1);
    executor.run(encodeBatch([{ sql }]), false);
    for (const k of [3, 4, 5]) executor.run(insert(k), false);
    expect(executor.plain).toBe(1);
    executor.run(encodeBatch([{ sql: drop }]), false);
    for (const k of [6, 7]) executor.run(insert(k), false);
    expect(executor.plain).toBe(2);
    executor.close();
  });

  test.each([
    "INSERT INTO a(k, v) VALUES (?, ?) RETURNING json(v)",
    "INSERT INTO a(k, v) VALUES (?, ?) RETURNING (SELECT k FROM a)",
    "INSERT INTO a(k, v) VALUES (?, ?) RETURNING v, v",
    "INSERT INTO a(k) VALUES (?), (?) RETURNING id",
    "INSERT INTO w VALUES (?, ?) RETURNING p",
    "UPDATE a SET v = ? WHERE id = ? RETURNING v",
    "DELETE FROM a WHERE id = ? + ?",
    "INSERT INTO a(k, v) VALUES (?, ?) ON CONFLICT DO UPDATE SET v = 1",
    "INSERT INTO a(k, v) VALUES (?1, ?2)",
    "INSERT INTO a(k, v) VALUES (? + changes(), ?)",
    "INSERT OR REPLACE INTO a(k, v) VALUES (?, ?)",
    "UPDATE a SET v = ? WHERE k < ?",
    "INSERT OR IGNORE INTO a(k, v) VALUES (?, 1), (?, 2)",
    "SELECT * FROM a WHERE k = ? OR v = ?",
    "EXPLAIN INSERT INTO a(k, v) VALUES (?, ?)",
  ])("%s never uses the fast path", (sql) => {
    const executor = new Executor();
    for (const k of [1, 2, 3]) executor.run(encodeBatch([{ sql, args: [k, k + 10] }]), false);
    expect(executor.plain).toBe(0);
    executor.close();
  });

  test.each(["", "STRICT"])(
    "RETURNING yields the same values on both paths for every type of column %s",
    (option) => {
      const types = [
        "REAL",
        "INT",
        "TEXT",
        "BLOB",
        "ANY",
        ...(option === "" ? ["", "NUMERIC"] : []),
      ];
      const numbers = [0, -0, 1, 1.5, 1e18, 1e300, Infinity, 2 ** 47, 2n ** 53n + 1n, -(2n ** 63n)];
      const texts = ["", "1", " 1.0", "1e3", "-0.0", "9007199254740993", "a\0b", "\ud800"];
      const [short, long] = [new Executor(), new Executor()];
      const run = (statement: StatementWithArgs) => {
        const batch = encodeBatch([statement]);
        const [outcome, expected] = [short.run(batch, false), long.run(batch, true)];
        expect({ ...outcome, ...BOOKKEEPING }).toStrictEqual({ ...expected, ...BOOKKEEPING });
      };
      for (const [at, type] of types.entries()) {
        const columns = `x ${type} CHECK (length(x) >= 0), id INTEGER PRIMARY KEY, y REAL DEFAULT 2, z ${type} UNIQUE`;
        run({ sql: `CREATE TABLE t${at} (${columns}) ${option}` });
        const sql = `INSERT INTO t${at} (x, z) VALUES (?, ?) RETURNING *`;
        const before = short.plain;
        for (const value of [null, Buffer.alloc(0), Buffer.of(49), ...numbers, ...texts]) {
          run({ sql, args: [value, null] });
          run({ sql, args: [null, value] });
        }
        expect(short.plain).toBeGreaterThan(before);
      }
      short.close();
      long.close();
    },
  );

  test("a foreign key or a trigger on another table does not disable the fast path", () => {
    const executor = new Executor();
    const run = (sql: string, ...args: number[]) =>
      executor.run(encodeBatch([{ sql, args }]), false);
    run("CREATE TRIGGER tr AFTER INSERT ON a BEGIN INSERT INTO b(x) VALUES (9); END");
    run("INSERT INTO a(id) VALUES (1)");
    const insert = "INSERT INTO child(parent) VALUES (?) RETURNING *";
    for (const parent of [1, 1, 1]) run(insert, parent);
    expect(executor.plain).toBe(2);
    expect(run(insert, 2)).toMatchObject({
      kind: "failure",
      failure: { code: "SQLITE_CONSTRAINT_FOREIGNKEY" },
    });
    executor.close();
  });

  test("a statement leaves the fast path when foreign keys are turned on and give it an action", () => {
    const leader = new TestLeader();
    for (const sql of SCHEMA) leader.run(sql);
    for (const id of [1, 2, 3]) leader.run("INSERT INTO a(id) VALUES (?)", [id]);
    leader.run("INSERT INTO child(parent) VALUES (3)");
    leader.set("foreign_keys", "off");
    for (const id of [1, 2]) leader.run("DELETE FROM a WHERE id = ?", [id]);
    leader.set("foreign_keys", "on");
    leader.run("DELETE FROM a WHERE id = ?", [3]);
    // This follower has not seen the statement before, and counts the deleted child row in its
    // digest.
    leader.reopen();
    expect(leader.all("SELECT * FROM child")).toStrictEqual([]);
  });

  test("an insert that is valid only with foreign keys off fails once they are on", () => {
    const leader = new TestLeader();
    leader.run("CREATE TABLE p (x)");
    leader.run("CREATE TABLE c (x REFERENCES p (x))");
    const inserts = ["INSERT INTO p VALUES (1) RETURNING x", "INSERT INTO c VALUES (1)"];
    leader.set("foreign_keys", "off");
    for (const sql of inserts) leader.run(sql);
    leader.set("foreign_keys", "on");
    for (const sql of inserts) expect(leader.fail(sql).message).toContain("foreign key mismatch");
  });

  test.each([
    ["a transaction", true],
    ["the cluster setting", false],
  ])(
    "a statement cached while %s disabled foreign keys fails as if it were new",
    (_what, isSuspended) => {
      const leader = leaderWithSchema("CREATE TABLE t (a REFERENCES missing); CREATE TABLE x (v)");
      const stale = "INSERT INTO t VALUES (1) RETURNING *";
      // The rollback keeps the statement out of the log, so only the leader caches it.
      if (!isSuspended) leader.set("foreign_keys", "off");
      leader.commit();
      leader.transact("begin", isSuspended ? { writeOptions: { foreignKeys: false } } : {});
      leader.step(stale);
      leader.transact("rollback");
      if (!isSuspended) leader.set("foreign_keys", "on");
      leader.commit();
      leader.transact("begin");
      leader.step("INSERT INTO x VALUES ('first')");
      expect(failureOf(leader.step(stale)).message).toContain("no such table: main.missing");
      leader.step("INSERT INTO x VALUES (changes())");
      expect(leader.transact("commit").kind).toBe("proposal");
      expectSameOnFollowers(leader);
    },
  );

  test('a new follower applies repeated inserts if the schema only mentions the word "deferred"', () => {
    const leader = leaderWithSchema("CREATE TABLE job (v, deferred)");
    for (const v of [1, 2, 3]) leader.run("INSERT INTO job (v) VALUES (?)", [v]);
    leader.commit();
    const path = freshPath();
    // Restart the follower for each entry, so that it never has the statement cached.
    for (const entry of leader.log) {
      const follower = openCore({ path });
      expect(follower.apply([entry]).mismatch).toBeNull();
      follower.close();
    }
    expect(readFileContent(path)).toStrictEqual(readFileContent(leader.path));
  });

  test("INSERT OR ROLLBACK in a transaction that locks rows reports the same rowid on both paths", () => {
    const sql = "INSERT OR ROLLBACK INTO t VALUES (?)";
    const [cold, warm] = ["INSERT INTO t VALUES (? + 0)", sql].map((first) => {
      const leader = leaderWithSchema("CREATE TABLE t (v UNIQUE)");
      leader.run(first, [5]);
      leader.connection = NEW_CONNECTION;
      const transaction = new RowClient(leader);
      transaction.run("INSERT INTO t VALUES (?)", 7);
      return failureOf(transaction.send(sql, 7));
    });
    expect(cold?.facts).toMatchObject({ lastInsertRowid: "2" });
    expect(warm).toStrictEqual(cold);
  });

  const INSERT_X = "INSERT INTO x VALUES (1)";
  const insertParent = (id: number) => ({ sql: "INSERT INTO p VALUES (?) RETURNING id", id });
  test.each([
    [
      "writes while the schema has no foreign keys",
      [
        "PRAGMA defer_foreign_keys = ON",
        "DROP TABLE p",
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "savepoint",
        "DROP TABLE c",
        INSERT_X,
        INSERT_X,
        "rollbackTo",
      ],
    ],
    [
      "inserts a parent after a rollback has restored a deferred violation",
      [
        "PRAGMA defer_foreign_keys = ON",
        "INSERT INTO c VALUES (3)",
        "savepoint",
        "PRAGMA defer_foreign_keys = OFF",
        "rollbackTo",
        insertParent(2),
        insertParent(3),
        "PRAGMA defer_foreign_keys = ON",
        "DELETE FROM c",
      ],
    ],
    [
      "defers foreign keys only after its writes",
      [
        "DROP TABLE p",
        "CREATE TABLE p (id INTEGER PRIMARY KEY)",
        "savepoint",
        "DROP TABLE c",
        INSERT_X,
        INSERT_X,
        "rollbackTo",
        "PRAGMA defer_foreign_keys = ON",
      ],
    ],
  ])("a follower can use the fast path to apply a transaction that %s", (_what, steps) => {
    const leader = new TestLeader();
    leader.run("CREATE TABLE p (id INTEGER PRIMARY KEY)");
    leader.run("CREATE TABLE c (p REFERENCES p)");
    leader.run("CREATE TABLE x (v)");
    // The child is an orphan from the start, so dropping its parent table adds none.
    leader.set("foreign_keys", "off");
    leader.run("INSERT INTO c VALUES (1)");
    leader.set("foreign_keys", "on");
    leader.commit();
    // The leader executes a held transaction on the full path.
    leader.transact("begin");
    for (const step of steps) {
      if (step === "savepoint" || step === "rollbackTo") leader.transact(step);
      else if (typeof step === "string") leader.step(step);
      else leader.step(step.sql, [step.id]);
    }
    expect(leader.transact("commit").kind).toBe("proposal");
    leader.commit();
    expect(readFileContent(leader.follower(() => 1))).toStrictEqual(readFileContent(leader.path));
  });

  test("RETURNING yields the new row if the rowid has no name and the key is not its alias", () => {
    const [short, long] = [new Executor(), new Executor()];
    const sql = "INSERT INTO t (id) VALUES (?) RETURNING id";
    for (const statement of [
      { sql: "CREATE TABLE t (id INTEGER PRIMARY KEY DESC, rowid, oid, _rowid_)" },
      ...[3, 10, 20].map((id) => ({ sql, args: [id] })),
    ]) {
      const batch = encodeBatch([statement]);
      const [outcome, expected] = [short.run(batch, false), long.run(batch, true)];
      expect({ ...outcome, ...BOOKKEEPING }).toStrictEqual({ ...expected, ...BOOKKEEPING });
    }
    short.close();
    long.close();
  });

  test("an insert whose RETURNING result is too large is undone", () => {
    const leader = new TestLeader({ limits: { ...DEFAULT_LIMITS, resultBytes: 500 } });
    leader.run("CREATE TABLE t (x)");
    const [given, generated] = ["?", "zeroblob(?)"].map(
      (value) => `INSERT INTO t VALUES (${value}) RETURNING x`,
    ) as [string, string];
    for (const sql of [given, generated, given, generated]) leader.run(sql, [1]);
    const failure = { code: "LIMIT_EXCEEDED" };
    expect(leader.batch([{ sql: given, args: ["x".repeat(600)] }])).toMatchObject({
      kind: "failure",
      failure,
    });
    expect(leader.batch([{ sql: generated, args: [600] }])).toMatchObject({
      kind: "broken",
      failure,
    });
    leader.reopen();
    expect(leader.all("SELECT count(*) AS n FROM t")).toStrictEqual([{ n: 4 }]);
  });

  test("a write throws if the open transaction was rolled back instead of committed", () => {
    const leader = new TestLeader();
    leader.run("CREATE TABLE t (x)");
    const execute = vi.spyOn(ReplicatedDatabase.prototype, "execute");
    for (const x of [1, 2, 3]) leader.run("INSERT INTO t VALUES (?)", [x]);
    const main = execute.mock.contexts[0] as ReplicatedDatabase;
    execute.mockRestore();
    main.rollback();
    expect(() => leader.run("INSERT INTO t VALUES (4)")).toThrow("must stay open");
  });

  test("a rowid outside the safe integer range is returned exactly, and the largest rowid is rejected", () => {
    const executor = new Executor();
    const insert = (id: number | bigint) =>
      executor.run(
        encodeBatch([{ sql: "INSERT INTO a(id, k) VALUES (?, ?)", args: [id, id] }]),
        false,
      );
    insert(1);
    const exact = 2n ** 53n + 1n;
    const outcome = insert(exact);
    if (outcome.kind !== "done") throw new Error(outcome.kind);
    expect(decodeBatchResult(outcome.result, "auto")).toMatchObject([{ lastInsertRowid: exact }]);
    expect(insert(2n ** 62n)).toMatchObject({ kind: "done" });
    expect(insert(2n ** 63n - 1n)).toMatchObject({ kind: "broken", failure: { code: "REFUSED" } });
    expect(executor.plain).toBe(3);
    executor.close();
  });

  test("a write that exceeds a limit is rejected by the full path", () => {
    const leader = new TestLeader({ limits: { ...DEFAULT_LIMITS, valueBytes: 50 } });
    leader.run("CREATE TABLE t (x)");
    for (const x of [1, 2]) leader.run("INSERT INTO t VALUES (?)", [x]);
    const { code, facts } = leader.fail("INSERT INTO t VALUES (?)", ["x".repeat(60)]);
    expect([code, facts["limit"]]).toStrictEqual(["LIMIT_EXCEEDED", "valueBytes"]);
    expect(leader.fail("INSERT INTO t VALUES (?)", [1, 2]).code).toBe("INVALID_ARGUMENT");
  });
});

test("the fast path and the full path encode a result to the same bytes", () => {
  const numbers = fc.oneof(fc.nat(300), fc.maxSafeNat(), fc.nat());
  const rowid = fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n });
  const writer = new BatchResultWriter();
  const made = (changes: number, id: number | bigint) => {
    writer.start();
    writer.beginResult();
    writer.endResult(changes, id);
    return writer.finish();
  };
  fc.assert(
    fc.property(fc.nat(), numbers, rowid, (changes, number, exact) => {
      expect(encodePlainResult(changes, number)).toStrictEqual(made(changes, number));
      expect(encodePlainResult(changes, exact)).toStrictEqual(made(changes, exact));
    }),
    { numRuns: cases(500) },
  );
});

test("the memory that holds a result is not reused for later results", () => {
  const results = Array.from({ length: 3_000 }, (_, at) => encodePlainResult(1, at + 2 ** 40));
  results.forEach((result, at) => {
    expect(decodeBatchResult(result, "auto")).toMatchObject([{ lastInsertRowid: at + 2 ** 40 }]);
  });
});

test("the digest of effects never changes between versions", () => {
  // The digest is the CRC-32 of the result followed by the changes (u64), the statements (u32) and
  // four reserved bytes.
  const cases: [Uint8Array, number, number][] = [
    [Buffer.from("0a041801203f", "hex"), 1, 1],
    [Buffer.alloc(0), 0, 1],
    [Buffer.alloc(95, 7), 2 ** 33 + 5, 3],
    [Buffer.alloc(96, 7), 12, 200],
    [Buffer.alloc(5_000, 9), 1, 1],
  ];
  const digests = cases.map((each) => digestOfEffects(...each).toString(16));
  expect(digests).toStrictEqual(["47c81679", "20114bcb", "3eba4cee", "16020cbd", "6fad1c14"]);
});

test("a statement that was evicted from the cache is executed on the full path", () => {
  const executor = new Executor(5);
  const insert = (r: number) => {
    const batch = encodeBatch([{ sql: `INSERT INTO b(x, r) VALUES (?, ${r})`, args: [10] }]);
    expect(executor.run(batch, false).kind).toBe("done");
  };
  for (let r = 1; r <= 20; r += 1) {
    insert(0);
    insert(r);
  }
  // The frequently used statement stays in the cache, which holds five statements.
  expect(executor.plain).toBe(19);
  insert(1);
  expect(executor.plain).toBe(19);
  expect(executor.database.prepare("SELECT count(*) AS n FROM b").get()).toStrictEqual({ n: 41n });
  executor.close();
});
