/**
 * Tests interactive transactions on a cluster: isolation, rollback and time limits.
 */

import { EventEmitter } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import type { BalsaError, Database, Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { gate } from "../../support/runner/gate.ts";

const ENDLESS = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)";

function caught(call: Promise<unknown>): Promise<BalsaError> {
  return call.then(
    () => Promise.reject(new Error("it should have failed")),
    (error: BalsaError) => error,
  );
}

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({
    args: ["--write-deadline-ms", "1500"],
    directConnections: true,
  });
  db = cluster.connect();
});
afterAll(() => cluster.stop());

describe("a transaction", () => {
  beforeAll(async () => {
    await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE, v)");
  });

  beforeEach(() => db.exec("DELETE FROM t; DELETE FROM sqlite_sequence"));

  const insertInto = (tx: Transaction, k: unknown) =>
    tx.prepare("INSERT INTO t(k) VALUES (?)").run(k as number);
  const keys = async () =>
    (await db.prepare("SELECT k FROM t ORDER BY id").all()).map(({ k }) => k);

  it("a transaction that is larger than a log entry reaches all nodes", async () => {
    await db.transaction(async (tx) => {
      const insert = tx.prepare("INSERT INTO t(k, v) VALUES (?, ?)");
      for (let k = 0; k < 100; k += 1) await insert.run(k, Buffer.alloc(100_000, k));
    });
    expect(await keys()).toHaveLength(100);
    await cluster.assertIdentical();
  });

  it("a transaction's writes are invisible to other clients until it commits", async () => {
    const outside = cluster.connect();
    const seen = await db.transaction(async (tx) => {
      await insertInto(tx, "a");
      const before = await outside.prepare("SELECT count(*) AS n FROM t").get();
      const own = await tx.prepare("SELECT k FROM t").all();
      return [before, own];
    });
    expect(seen).toEqual([{ n: 0 }, [{ k: "a" }]]);
    await expect(outside.prepare("SELECT count(*) AS n FROM t").get()).resolves.toEqual({ n: 1 });
  });

  it("a transaction is rolled back if its callback throws, and a nested one is rolled back on its own", async () => {
    const failure = new Error("changed my mind");
    const failed = db.transaction(async (tx) => {
      await insertInto(tx, "lost");
      throw failure;
    });
    await expect(failed).rejects.toBe(failure);
    await db.transaction(async (tx) => {
      await insertInto(tx, 1);
      await caught(
        tx.transaction(async (inner) => {
          await insertInto(inner, 2);
          await inner.transaction((third) => insertInto(third, 3));
          throw failure;
        }),
      );
      await tx.transaction((inner) => insertInto(inner, 4));
      await expect(insertInto(tx, 1)).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_UNIQUE" });
    });
    expect(await keys()).toEqual([1, 4]);
  });

  it("a transaction rejects calls after it has ended, and writes through db inside its callback", async () => {
    let kept: Transaction | null = null;
    await db.transaction(async (tx) => {
      kept = tx;
      const write = db.prepare("INSERT INTO t(k) VALUES (1)").run();
      await expect(write).rejects.toMatchObject({ code: "NESTED_CALL" });
      await expect(db.exec("DELETE FROM t")).rejects.toMatchObject({ code: "NESTED_CALL" });
      const nested = db.transaction(async () => {});
      await expect(nested).rejects.toMatchObject({ code: "NESTED_CALL" });
      // A read does not wait, and sees the state before the transaction.
      expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 0 });
    });
    const late = (kept as unknown as Transaction).exec("DELETE FROM t");
    await expect(late).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
    await db.prepare("INSERT INTO t(k) VALUES (1)").run();
  });

  it("writes through db are rejected in every function that a transaction's callback calls", async () => {
    const write = () => db.prepare("INSERT INTO t(k) VALUES (1)").run();
    const emitter = new EventEmitter();
    let written: Promise<unknown> = Promise.resolve();
    emitter.on("event", () => {
      written = write();
    });
    const ways: { readonly [name: string]: (tx: Transaction) => Promise<unknown> } = {
      all: (tx) => Promise.all([insertInto(tx, 2), write()]),
      timer: () => pause(5).then(write),
      immediate: () => new Promise((done, fail) => setImmediate(() => write().then(done, fail))),
      "a listener registered before": () => {
        emitter.emit("event");
        return written;
      },
      "another view of the client": () =>
        db.with({ deadlineMs: 500 }).exec("INSERT INTO t(k) VALUES (1)"),
      batch: () => db.batch([{ sql: "INSERT INTO t(k) VALUES (1)" }]),
      rows: () => db.prepare("INSERT INTO t(k) VALUES (1) RETURNING k").iterate().next(),
      blob: () => db.blob.write("x", Buffer.from("x")),
      "inside a nested one": (tx) => tx.transaction(() => write()),
    };
    for (const [name, way] of Object.entries(ways)) {
      const error = await caught(db.transaction(way));
      expect([name, error.code]).toEqual([name, "NESTED_CALL"]);
    }
    // Once the transaction has ended, work that its callback started may use db.
    let late: Promise<unknown> = Promise.resolve();
    const over = gate();
    await db.transaction(async () => {
      late = over.opened.then(write);
    });
    over.open();
    await late;
    expect(await keys()).toEqual([1]);
    // A read-only transaction blocks no writes, so db is allowed in it.
    await db.transaction(() => db.exec("DELETE FROM t"), { readOnly: true });
    expect(await db.transaction(() => db.transaction(() => keys(), { readOnly: true }))).toEqual(
      [],
    );
  });

  it("a transaction rejects options on individual steps", async () => {
    const list = [{ sql: "INSERT INTO t(k) VALUES (1)" }];
    const continuing = { onError: "continue" } as never;
    const steps: ((tx: Transaction) => Promise<unknown>)[] = [
      (tx) => tx.batch(list, continuing),
      (tx) => tx.exec("SELECT 1", continuing),
      (tx) => tx.transaction(async () => {}, continuing),
    ];
    for (const run of steps) {
      expect(await caught(db.transaction(run))).toMatchObject({ code: "INVALID_ARGUMENT" });
    }
    expect(await keys()).toEqual([]);
  });

  it("other writes run as soon as a transaction is cancelled", async () => {
    const giveUp = new AbortController();
    const begun = gate();
    const end = gate();
    const held = caught(
      db.transaction(
        async (tx) => {
          await insertInto(tx, "held");
          begun.open();
          await end.opened;
        },
        { signal: giveUp.signal },
      ),
    );
    await begun.opened;
    const waiting = db.prepare("INSERT INTO t(k) VALUES ('after')").run();
    giveUp.abort(new Error("enough"));
    await waiting;
    end.open();
    expect(await held).toMatchObject({ code: "CANCELLED", outcome: "not-applied" });
    expect(await keys()).toEqual(["after"]);
  });

  it("a transaction is rolled back when it has been idle or open for too long", async () => {
    for (const limit of [{ idleMs: 200 }, { totalMs: 300 }]) {
      const done = gate();
      const slow = caught(
        db.transaction(async (tx) => {
          await insertInto(tx, "slow");
          const until = performance.now() + ("idleMs" in limit ? 0 : 60_000);
          while (performance.now() < until) {
            await tx.prepare("SELECT 1").get();
            await pause(20);
          }
          await done.opened;
          await insertInto(tx, "late");
        }, limit),
      );
      // This write runs once the other transaction is rolled back.
      await db.prepare("INSERT INTO t(k) VALUES (?)").run(JSON.stringify(limit));
      done.open();
      const error = await slow;
      expect(error).toMatchObject({ code: "TRANSACTION_TIMEOUT", outcome: "not-applied" });
      expect(error.message).toContain(Object.keys(limit)[0]);
    }
    expect(await keys()).toEqual(['{"idleMs":200}', '{"totalMs":300}']);
  });

  it("a transaction with an endless statement is stopped", async () => {
    const error = await caught(
      db.transaction(async (tx) => {
        await insertInto(tx, 1);
        await tx.exec(`INSERT INTO t(k) ${ENDLESS} SELECT -n FROM c WHERE n < 0`);
      }),
    );
    expect(error).toMatchObject({ outcome: "not-applied" });
    expect(error.code).toMatch(/^(DEADLINE_EXCEEDED|TRANSACTION_ABORTED)$/);
    expect(await keys()).toEqual([]);
  });

  it("transactions run in the order in which they were started", async () => {
    const other = cluster.connect();
    await other.prepare("INSERT INTO t(k) VALUES ('warm')").run();
    const begun = gate();
    const held = gate();
    const first = db.transaction(async (tx) => {
      await insertInto(tx, "first");
      begun.open();
      await held.opened;
    });
    await begun.opened;
    const rest: Promise<unknown>[] = [];
    for (let n = 0; n < 10; n += 1) {
      rest.push(other.prepare("INSERT INTO t(k) VALUES (?)").run(`write ${n}`));
      rest.push(other.transaction((tx) => insertInto(tx, `transaction ${n}`)));
    }
    held.open();
    await Promise.all([first, ...rest]);
    const expected = Array.from({ length: 10 }, (_, n) => [`write ${n}`, `transaction ${n}`]);
    expect(await keys()).toEqual(["warm", "first", ...expected.flat()]);
  });

  it("concurrent transactions that increment a counter do not lose any updates", async () => {
    await db.prepare("INSERT INTO t(k, v) VALUES ('counter', 0)").run();
    const clients = [db, cluster.connect(), cluster.connect()];
    // The last transaction waits for all others.
    const increment = (client: Database) =>
      client.with({ deadlineMs: 60_000 }).transaction(async (tx) => {
        const row = await tx.prepare("SELECT v FROM t WHERE k = 'counter'").get();
        await tx.prepare("UPDATE t SET v = ? WHERE k = 'counter'").run(Number(row?.["v"]) + 1);
      });
    const all = clients.flatMap((client) => Array.from({ length: 30 }, () => increment(client)));
    await Promise.all(all);
    expect(await db.prepare("SELECT v FROM t").get()).toEqual({ v: 90 });
  });

  it("transactions with failures, nested rollbacks and new tables leave the same content on all nodes", async () => {
    await db.transaction(async (tx) => {
      await tx.exec(
        "CREATE TABLE made (x, r DEFAULT (random())); CREATE VIRTUAL TABLE f USING fts5(t)",
      );
      await tx.exec("INSERT INTO f VALUES ('one'); INSERT INTO made(x) VALUES (1)");
      await caught(tx.exec("INSERT INTO f VALUES ('two'); INSERT INTO nosuch VALUES (1)"));
    });
    await db.transaction(async (tx) => {
      await caught(
        tx.transaction(async (inner) => {
          await inner.exec("INSERT INTO f VALUES ('three')");
          throw new Error("undone");
        }),
      );
      await tx.exec("INSERT INTO f VALUES ('four'); INSERT INTO made(x) VALUES (2)");
    });
    await db.transaction(async (tx) => {
      await caught(
        tx.transaction(async (inner) => {
          await inner.exec("CREATE TABLE never (x); ALTER TABLE made ADD COLUMN y; ANALYZE");
          throw new Error("undone");
        }),
      );
      await tx.exec("INSERT INTO made VALUES (2.5, 0)");
    });
    const undone = db.transaction(async (tx) => {
      await tx.exec("CREATE TABLE never (x); ANALYZE");
      throw new Error("undone");
    });
    await expect(undone).rejects.toThrow("undone");
    const results = await db.batch(
      [
        { sql: "INSERT INTO made(x) VALUES (3) RETURNING x" },
        { sql: "INSERT INTO never VALUES (1)" },
        { sql: "SELECT count(*) AS n FROM made" },
      ],
      { onError: "continue" },
    );
    expect(results.map(({ rows, error }) => error?.code ?? rows)).toEqual([
      [{ x: 3 }],
      "SQLITE_ERROR",
      [{ n: 4 }],
    ]);
    await cluster.caughtUp(30_000);
    const states = (await cluster.status()).nodes.map(
      ({ status }) => status && !status.unavailableReason,
    );
    expect(states).toEqual([true, true, true]);
    const texts: unknown[] = [];
    for (const endpoint of cluster.endpoints) {
      const one = cluster.connect({ endpoints: [endpoint], discover: false });
      const all = one.with({ consistency: "stale" }).prepare("SELECT x, r FROM made ORDER BY x");
      texts.push(await all.all());
    }
    expect(texts[1]).toEqual(texts[0]);
    expect(texts[2]).toEqual(texts[0]);
  });
});

describe("a read-only transaction", () => {
  beforeAll(async () => {
    await cluster.reset();
    await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, k UNIQUE)");
  });

  const readOnly = { readOnly: true } as const;
  const count = async (tx: Transaction) =>
    (await tx.prepare("SELECT count(*) AS n FROM t").get())?.["n"];

  it.each(["linearizable", "session", "stale"] as const)(
    "a read-only transaction with %s consistency sees one snapshot on every node while other clients are writing",
    async (consistency) => {
      await db.exec("DELETE FROM t; INSERT INTO t(k) VALUES (1)");
      await cluster.caughtUp();
      for (const endpoint of cluster.endpoints) {
        const one = cluster.connect({ endpoints: [endpoint], discover: false, consistency });
        const counts = await one.transaction(async (tx) => {
          const before = await count(tx);
          // The transaction does not block writes, even those of the same client.
          await db.prepare("INSERT INTO t(k) VALUES (?)").run(endpoint);
          const [nested] = await tx.transaction((inner) =>
            inner.batch([{ sql: "SELECT count(*) AS n FROM t" }]),
          );
          return [before, nested?.rows[0]?.["n"], await count(tx)];
        }, readOnly);
        expect(new Set(counts).size).toBe(1);
        await cluster.caughtUp();
      }
      const after = await db.transaction(count, readOnly);
      expect(after).toBe(1 + cluster.endpoints.length);
    },
  );

  it("a read-only transaction refuses writes, and continues after an error", async () => {
    await db.transaction(async (tx) => {
      const insert = tx.prepare("INSERT INTO t(k) VALUES ('no')").run();
      await expect(insert).rejects.toMatchObject({ code: "REFUSED" });
      const wrong = tx.prepare("SELECT nosuch FROM t").all();
      await expect(wrong).rejects.toMatchObject({ code: "SQLITE_ERROR" });
      expect(await tx.prepare("SELECT ? AS x").all(7)).toEqual([{ x: 7 }]);
    }, readOnly);
  });

  it("a read-only transaction is aborted when it has been idle for too long", async () => {
    const idle = db.transaction(
      async (tx) => {
        await pause(500);
        return count(tx);
      },
      { ...readOnly, idleMs: 100 },
    );
    expect(await caught(idle)).toMatchObject({ code: "TRANSACTION_TIMEOUT" });
  });

  it("a node can serve more read-only transactions than it has readers", async () => {
    const all = Array.from({ length: 30 }, () =>
      db.transaction(async (tx) => [await count(tx), await count(tx)], readOnly),
    );
    for (const [first, second] of await Promise.all(all)) expect(second).toBe(first);
  });
});
