/**
 * Runs the same careless transactions through the client and every adapter, and checks the rows
 * that they leave.
 */

import { inspect } from "node:util";
import { integer, sqliteTable } from "drizzle-orm/sqlite-core";
import knex from "knex";
import { Kysely, sql } from "kysely";
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { nextTurn } from "../../../src/std/timers.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { type DrizzleTransaction, drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { gate } from "../../support/runner/gate.ts";
import {
  fileOf,
  installOrms,
  knexOnSqlite3,
  MANUAL,
  ORMS,
  prismaClient,
  sequelizeOn,
  TOOLS,
} from "./tools.ts";

const ALL = Object.entries({ ...TOOLS, ...ORMS, ...MANUAL });
/** These send BEGIN and COMMIT as statements, and may queue others between them. */
const DRIVERS = ["Prisma", "sqlite3", "libSQL"];
/** In these, the outer handle is another connection. */
const OTHER_CONNECTION = [...DRIVERS, "Sequelize", "Knex on sqlite3", ...Object.keys(MANUAL)];
const TABLE = "CREATE TABLE item (id INTEGER PRIMARY KEY)";
const LARGE = 2n ** 53n + 1n;

const insert = (id: number | bigint) => `INSERT INTO item VALUES (${id})`;
const ids = (on = db) => on.prepare("SELECT id FROM item ORDER BY id").pluck().all();
/** Resolves once the leader has rolled back the idle transaction that has the lock. */
const timedOut = () => db.exec("DELETE FROM item WHERE 0");

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  [cluster] = await Promise.all([TestCluster.start({ directConnections: true }), installOrms()]);
  db = cluster.connect();
  await db.exec(TABLE);
}, 600_000);
afterAll(() => cluster.stop());
beforeEach(() => db.exec("DELETE FROM item").then(() => {}));

/** Makes the process survive these errors, like a server that only logs them. */
function survive(event: "unhandledRejection" | "uncaughtException"): void {
  const emitter: NodeJS.EventEmitter = process;
  const original = emitter.listeners(event) as (() => void)[];
  emitter.removeAllListeners(event).on(event, () => {});
  onTestFinished(() => {
    emitter.removeAllListeners(event);
    for (const listener of original) emitter.on(event, listener);
  });
}

describe.each(ALL)("with %s", (name, open) => {
  if (!DRIVERS.includes(name)) {
    test.each([
      ["a failing statement", [1]],
      ["a valid statement", [2]],
      ["two valid statements", [2, 3]],
    ])("nothing commits if the callback does not await %s", async (_, values) => {
      survive("unhandledRejection");
      const tool = await open(cluster.url);
      const ended = gate();
      const transaction = tool.transaction(async (send) => {
        await send(insert(1));
        void (async () => {
          for (const id of values) await send(insert(id));
        })().finally(ended.open);
      });
      await expect(transaction).rejects.toThrow("still pending");
      await ended.opened;
      await tool.send(insert(9));
      expect(await ids()).toEqual([9]);
    });

    test("nothing commits if a statement has failed unseen before the callback returns", async () => {
      survive("unhandledRejection");
      const tool = await open(cluster.url);
      const transaction = tool.transaction(async (send) => {
        const failed = gate();
        await send(insert(1));
        void send(insert(1)).finally(failed.open);
        await failed.opened;
        await send(insert(2));
      });
      await expect(transaction).rejects.toThrow("not handled");
      expect(await ids()).toEqual([]);
    });

    // A query runner is a connection, which TypeORM lets its owner use again.
    const ends = name === "TypeORM without a callback" ? ["rollback"] : ["commit", "rollback"];
    test.each(ends)("a statement that starts after the %s fails", async (end) => {
      const tool = await open(cluster.url);
      const ended = gate();
      let late: Promise<unknown> = Promise.resolve();
      const transaction = tool.transaction(async (send) => {
        await send(insert(1));
        late = ended.opened.then(() => send(insert(2)));
        if (end === "rollback") throw new Error("undo");
      });
      await transaction.catch(() => {}).finally(ended.open);
      await expect(late).rejects.toThrow();
      expect(await ids()).toEqual(end === "commit" ? [1] : []);
    });
  }

  if (name === "libSQL" || !DRIVERS.includes(name)) {
    test("nothing commits if work that the callback has started throws unseen", async () => {
      survive("unhandledRejection");
      const tool = await open(cluster.url);
      const transaction = tool.transaction(async (send) => {
        await send(insert(1));
        void Promise.reject(new Error("invalid item"));
        await send(insert(2));
      });
      await expect(transaction).rejects.toThrow("not handled");
      expect(await ids()).toEqual([]);
    });

    test("the transaction commits despite an unhandled error of another request", async () => {
      survive("unhandledRejection");
      const tool = await open(cluster.url);
      const written = gate();
      void written.opened.then(() => Promise.reject(new Error("unrelated")));
      await tool.transaction(async (send) => {
        await send(insert(1));
        await send(insert(1)).catch(written.open);
        await send(insert(2));
      });
      expect(await ids()).toEqual([1, 2]);
    });

    test("the transaction commits despite an unhandled error of a request that starts with it", async () => {
      survive("unhandledRejection");
      const tool = await open(cluster.url);
      const written = gate();
      const transaction = tool.transaction(async (send) => {
        await send(insert(1));
        await Promise.all([send(insert(2)), nextTurn().then(written.open)]);
      });
      void written.opened.then(() => Promise.reject(new Error("unrelated")));
      await transaction;
      expect(await ids()).toEqual([1, 2]);
    });
  }

  if (["Knex without a callback", "Kysely without a callback"].includes(name)) {
    test("a read that forgets the transaction fails once the transaction has written", async () => {
      const tool = await open(cluster.url);
      const transaction = tool.transaction(async (send) => {
        await tool.send("SELECT count(*) FROM item");
        await send(insert(1));
        await tool.send("SELECT count(*) FROM item");
      });
      await expect(transaction).rejects.toMatchObject({ code: "NESTED_CALL" });
      expect(await ids()).toEqual([]);
    });

    test("another request can read, and an outer write waits for the transaction", async () => {
      const tool = await open(cluster.url);
      const written = gate();
      const other = written.opened.then(() => tool.send("SELECT count(*) FROM item"));
      let outer: Promise<unknown> = Promise.resolve();
      await tool.transaction(async (send) => {
        await send(insert(1));
        written.open();
        await other;
        outer = Promise.resolve(tool.send(insert(2)));
      });
      await outer;
      expect(await ids()).toEqual([1, 2]);
    });
  }

  if (!OTHER_CONNECTION.includes(name)) {
    test("a read through the outer handle sees the transaction's write, or fails", async () => {
      const tool = await open(cluster.url);
      const transaction = tool.transaction(async (send) => {
        await send(insert(1));
        return tool.send("SELECT count(*) AS n FROM item");
      });
      if (name === "TypeORM") expect(await transaction).toEqual([{ n: 1 }]);
      else await expect(transaction).rejects.toMatchObject({ code: "NESTED_CALL" });
      expect(await ids()).toEqual(name === "TypeORM" ? [1] : []);
    });

    test("a write through the outer handle does not outlive a rollback, even if it is not awaited", async () => {
      const tool = await open(cluster.url);
      let outer: Promise<unknown> = Promise.resolve();
      const transaction = tool.transaction(async (send) => {
        outer = tool.send(insert(2)).catch(() => {});
        await send(insert(1));
        throw new Error("undo");
      });
      await expect(transaction).rejects.toThrow("undo");
      await outer;
      expect(await ids()).toEqual([]);
    });
  }

  test("the transaction commits if it catches a statement's error and continues", async () => {
    const tool = await open(cluster.url);
    await tool.transaction(async (send) => {
      await send(insert(1));
      await send(insert(1)).catch(() => {});
      await Promise.all([send(insert(2)), send(insert(3))]);
    });
    expect(await ids()).toEqual([1, 2, 3]);
  });

  test("nothing commits if a swallowed error has ended the transaction", async () => {
    const tool = await open(cluster.url);
    const transaction = tool.transaction(async (send) => {
      await send(insert(1));
      await send("INSERT OR ROLLBACK INTO item VALUES (1)").catch(() => {});
      await send(insert(2)).catch(() => {});
    });
    await expect(transaction).rejects.toThrow();
    expect(await ids()).toEqual([]);
  });

  test("an integer beyond 2^53 is returned exactly", async () => {
    const tool = await open(cluster.url);
    await tool.transaction((send) => send(insert(LARGE)));
    expect(inspect(await tool.send("SELECT id FROM item"), { depth: 9 })).toContain(`${LARGE}`);
  });
});

describe.each([
  ["Knex", (url: string) => knex({ client: knexClient(url) })],
  ["Knex on sqlite3", knexOnSqlite3],
])("with %s", (_, create) => {
  const open = (url = cluster.url) => {
    const k = create(url);
    onTestFinished(() => k.destroy());
    return k;
  };

  test("trx.commit() rejects if the transaction was lost", async () => {
    const k = open(`${cluster.url}?idleMs=500`);
    const trx = await k.transaction();
    await trx("item").insert({ id: 1 });
    await timedOut();
    await expect(trx.commit()).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
    expect(await k("item").insert({ id: LARGE })).toEqual([LARGE]);
    expect(await ids()).toEqual([LARGE]);
  });

  test("a nested transaction that does not await a query is rolled back", async () => {
    await open().transaction(async (trx) => {
      const nested = trx.transaction(async (inner) => {
        await inner("item").insert({ id: 1 });
        inner("item")
          .insert({ id: 2 })
          .catch(() => {});
      });
      await expect(nested).rejects.toThrow("still pending");
      await trx.transaction((inner) => inner("item").insert({ id: 3 }));
    });
    expect(await ids()).toEqual([3]);
  });

  test("a nested transaction can run alongside the queries of its parent", async () => {
    await open().transaction((trx) =>
      Promise.all([
        trx.transaction((inner) => inner("item").insert({ id: 1 })),
        (async () => {
          for (const id of [2, 3, 4, 5]) await trx("item").insert({ id });
        })(),
        trx.transaction((inner) => inner("item").insert({ id: 6 })),
      ]),
    );
    expect(await ids()).toEqual([1, 2, 3, 4, 5, 6]);
  });

  test("nothing commits if a nested transaction's rollback undoes a write of its parent", async () => {
    const [begun, written] = [gate(), gate()];
    const transaction = open().transaction(async (trx) => {
      await trx("item").insert({ id: 1 });
      await Promise.allSettled([
        trx.transaction(async () => {
          begun.open();
          await written.opened;
          throw new Error("undo");
        }),
        begun.opened.then(() => trx("item").insert({ id: 2 })).then(written.open),
      ]);
    });
    await expect(transaction).rejects.toThrow("alongside");
    expect(await ids()).toEqual([]);
  });

  test("a nested transaction undoes its own writes through the parent's handle", async () => {
    await open().transaction(async (trx) => {
      const nested = trx.transaction(async () => {
        await trx("item").insert({ id: 1 });
        throw new Error("undo");
      });
      await expect(nested).rejects.toThrow("undo");
      const manual = await trx.transaction();
      await trx("item").insert({ id: 2 });
      await manual.rollback();
      await trx("item").insert({ id: 3 });
    });
    expect(await ids()).toEqual([3]);
  });

  test.each<[string, (trx: knex.Knex.Transaction, k: knex.Knex) => unknown]>([
    ["an insert", (trx) => trx("item").insert({ id: 2 })],
    ["an increment", (trx) => trx("item").increment("id")],
    ["a cloned delete", (trx) => trx("item").clone().del()],
    ["a raw write", (trx) => trx.raw(insert(2))],
    ["a raw write after WITH", (trx) => trx.raw(`WITH x AS (SELECT 1) ${insert(2)}`)],
    ["a table", (trx) => trx.schema.createTable("other", (table) => table.integer("id"))],
    ["a write for transacting()", (trx, k) => k("item").insert({ id: 2 }).transacting(trx)],
  ])("nothing commits if %s is built and never run", async (_, build) => {
    const k = open();
    const transaction = k.transaction(async (trx) => {
      await trx("item").insert({ id: 1 });
      build(trx, k);
    });
    await expect(transaction).rejects.toThrow("never ran it");
    expect(await ids()).toEqual([]);
  });

  test("a builder need not run if it only reads, or is embedded, cloned or printed", async () => {
    const k = open();
    await k.transaction(async (trx) => {
      void [trx("item").where({ id: 1 }), trx.raw("id + 1"), trx.raw(insert(7)).toString()];
      void [trx.schema.hasTable("item"), trx.raw("WITH x AS (SELECT 1) SELECT * FROM x")];
      expect(() => trx("item").del().where(JSON.parse("{"))).toThrow();
      trx("item").del().toString();
      await trx("item").insert({ id: 1 }).clone();
      await trx.raw("? on conflict do nothing", [trx("item").insert({ id: 2 })]);
      await trx.raw(k.raw("?", [trx("item").insert({ id: 3 })]).toString());
    });
    expect(await ids()).toEqual([1, 2, 3]);
  });

  test("a read-only transaction cannot write, nor can it be nested in one that can", async () => {
    const k = open();
    const write = (trx: knex.Knex) => trx("item").insert({ id: 1 });
    await expect(k.transaction(write, { readOnly: true })).rejects.toThrow(/read-?only/i);
    const nested = k.transaction((trx) => trx.transaction(write, { readOnly: true }));
    await expect(nested).rejects.toThrow("cannot be read-only");
    expect(await ids()).toEqual([]);
  });
});

test("with clusterFetch, nothing commits if libSQL's commit() cuts off a forEach(async …)", async () => {
  survive("unhandledRejection");
  const tool = await TOOLS["libSQL"]?.(cluster.url);
  const transaction = tool?.transaction(async (send) => {
    await send(insert(1));
    for (const id of [2, 3]) void send(insert(id)).then(() => send(insert(id + 10)));
  });
  await expect(transaction).rejects.toThrow("not handled");
  expect(await ids()).toEqual([]);
});

test("Kysely's read-only transactions can read, and cannot write", async () => {
  const k = new Kysely({ dialect: new BalsaDialect({ database: cluster.url }) });
  onTestFinished(() => k.destroy());
  const readOnly = k.transaction().setAccessMode("read only");
  expect((await readOnly.execute((trx) => sql`SELECT 1 AS n`.execute(trx))).rows).toEqual([
    { n: 1 },
  ]);
  await expect(readOnly.execute((trx) => sql.raw(insert(1)).execute(trx))).rejects.toThrow(
    /read-?only/i,
  );
  const trx = await k.startTransaction().setAccessMode("read only").execute();
  await expect(sql.raw(insert(1)).execute(trx)).rejects.toThrow(/read-?only/i);
  await trx.rollback().execute();
  expect(await ids()).toEqual([]);
});

test("a read sees the writes and transactions before it in a Promise.all, and no later ones", async () => {
  const results = await Promise.all([
    db.exec(insert(1)),
    ids(),
    db.transaction((tx) => nextTurn().then(() => tx.exec(insert(2)))),
    ids(),
    db.transaction((tx) => tx.sql`SELECT id FROM item`.pluck().all(), { readOnly: true }),
  ]);
  expect([results[1], results[3], results[4]]).toEqual([[1], [1, 2], [1, 2]]);
  expect((await Promise.all([ids(), db.exec(insert(3))]))[0]).toEqual([1, 2]);
});

describe("Drizzle's raw write", () => {
  test("runs once and in order, whether or not it is awaited", async () => {
    const orm = drizzle(db);
    const first = orm.run(insert(1));
    orm.get(`${insert(2)} RETURNING id`);
    expect(await ids()).toEqual([1, 2]);
    expect(await first).toMatchObject({ changes: 1 });
    orm.run(insert(3));
    await nextTurn();
    await expect.poll(() => ids()).toEqual([1, 2, 3]);
  });

  test("keeps its place after a builder in a Promise.all", async () => {
    const [orm, item] = [drizzle(db), sqliteTable("item", { id: integer() })];
    await Promise.all([orm.insert(item).values({ id: 1 }), orm.run("UPDATE item SET id = 2")]);
    expect(await ids()).toEqual([2]);
  });

  test("runs only as part of its batch, or else the batch is refused", async () => {
    const orm = drizzle(db);
    await expect(orm.batch([orm.run(insert(1)), orm.run(insert(1))])).rejects.toThrow();
    const early = orm.run(insert(2));
    await nextTurn();
    await expect(orm.batch([early, orm.run(insert(3))])).rejects.toThrow("already run");
    await early;
    expect(await ids()).toEqual([2]);
  });

  test("throws at once for BEGIN", () => {
    expect(() => drizzle(db).run("BEGIN")).toThrow("use orm.transaction()");
  });

  test("prevents the commit if it forgets tx and is not awaited", async () => {
    survive("unhandledRejection");
    const orm = drizzle(db);
    const transaction = orm.transaction(async (tx) => {
      await tx.run(insert(1));
      orm.run(insert(2));
    });
    await expect(transaction).rejects.toThrow("not handled");
    expect(await ids()).toEqual([]);
  });
});

describe("Drizzle's transaction", () => {
  const item = sqliteTable("item", { id: integer() });

  test.each<[string, (tx: DrizzleTransaction) => unknown]>([
    ["tx.run()", (tx) => tx.run(insert(2))],
    ["a write in tx.all()", (tx) => tx.all(`${insert(2)} RETURNING id`)],
    ["an insert", (tx) => tx.insert(item).values({ id: 2 }).returning()],
    ["an update", (tx) => tx.update(item).set({ id: 2 })],
    ["a delete", (tx) => tx.with().delete(item)],
  ])("does not commit if %s is never awaited", async (_, build) => {
    const transaction = drizzle(db).transaction(async (tx) => {
      await tx.run(insert(1));
      build(tx);
    });
    await expect(transaction).rejects.toThrow("never ran it");
    expect(await ids()).toEqual([]);
  });

  test("commits if a builder only reads, or is embedded, prepared or printed", async () => {
    await drizzle(db).transaction(async (tx) => {
      void [tx.select().from(item), tx.all("SELECT 1"), tx.delete(item).toSQL()];
      tx.delete(item).prepare();
      const into = tx.insert(item);
      await into.values({ id: 1 });
      await into.values({ id: 2 }).run();
      await tx.run(tx.insert(item).values({ id: 3 }));
    });
    expect(await ids()).toEqual([1, 2, 3]);
  });
});

test("a transaction does not commit if an adapter has rejected a parameter unseen", async () => {
  survive("unhandledRejection");
  const k = new Kysely({ dialect: new BalsaDialect({ database: cluster.url }) });
  onTestFinished(() => k.destroy());
  const transaction = k.transaction().execute(async (trx) => {
    await sql.raw(insert(1)).execute(trx);
    void sql`INSERT INTO item VALUES (${new Date()})`.execute(trx);
  });
  await expect(transaction).rejects.toThrow("not handled");
  expect(await ids()).toEqual([]);
});

test("a Prisma batch that deadlocks with its enclosing transaction fails with it", async () => {
  const prisma = await prismaClient(cluster.url);
  let batch: Promise<unknown> = Promise.resolve();
  const run = async (tx: typeof prisma) => {
    await tx.$executeRawUnsafe(insert(1));
    batch = prisma.$transaction([2, 3].map((id) => prisma.$executeRawUnsafe(insert(id))));
    await batch;
  };
  await expect(prisma.$transaction(run, { timeout: 1_000 })).rejects.toThrow("would deadlock");
  expect(await ids()).toEqual([]);
});

test("Sequelize runs its afterCommit hooks only if the transaction has committed", async () => {
  const sequelize = await sequelizeOn(`${cluster.url}?idleMs=500`);
  const hook = vi.fn();
  const run = (id: number, wait: () => unknown) =>
    sequelize.transaction(async (transaction: { afterCommit(run: unknown): void }) => {
      transaction.afterCommit(() => hook(id));
      await sequelize.query(insert(id), { transaction });
      await wait();
    });
  await expect(run(1, timedOut)).rejects.toThrow("idle");
  await run(2, () => {});
  expect([hook.mock.calls, await ids()]).toEqual([[[2]], [2]]);
});

test.each([
  ["commits if all of them succeed", 2, [1, 2]],
  ["does not commit if one without a callback fails", 1, []],
])("a transaction of queued sqlite3 calls %s", async (_, second, expected) => {
  survive("uncaughtException");
  const file = new sqlite3.Database(fileOf(cluster.url));
  const error = await new Promise((resolve) => {
    file.serialize(() =>
      file.run("BEGIN").run(insert(1)).run(insert(second)).run("COMMIT", resolve),
    );
  });
  await new Promise((resolve) => file.close(resolve));
  expect([error === null, await ids()]).toEqual([expected.length > 0, expected]);
});

test("each transaction that is open when the leader dies commits completely, or fails without effect", async () => {
  const killed = gate();
  const started = await Promise.all(
    ALL.map(async ([name, open], at) => {
      await db.databases.create(`tool-${at}`);
      const own = db.database(`tool-${at}`);
      await own.exec(TABLE);
      const tool = await open(`${cluster.url}/tool-${at}?idleMs=30000`);
      const opened = gate();
      const transaction = tool.transaction(async (send) => {
        await send(insert(1)).finally(opened.open);
        await killed.opened;
        await send(insert(2)).catch(() => {});
      });
      const expected = transaction.then(
        () => [1, 2],
        () => [],
      );
      await opened.opened;
      return { name, own, expected };
    }),
  );
  await cluster.killLeader().finally(killed.open);
  for (const { name, own, expected } of started)
    expect([name, await expected]).toEqual([name, await ids(own)]);
});
