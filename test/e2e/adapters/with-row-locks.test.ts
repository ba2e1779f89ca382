/**
 * Tests `withRowLocks` with each tool on a cluster. The test of docs/guides/prisma.md uses the
 * real Prisma client.
 */

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import Sqlite from "better-sqlite3";
import knex, { type Knex } from "knex";
import { Kysely, type Transaction as KyselyTransaction, SqliteDialect, sql } from "kysely";
import type { EntityManager } from "typeorm";
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  expectTypeOf,
  it,
  onTestFinished,
  vi,
} from "vitest";
import {
  BalsaError,
  type Database,
  type RowLockOptions,
  type Transaction,
  withRowLocks,
} from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { endFallback, untilBlocked } from "../../support/clusters/blocked.ts";
import { gate } from "../../support/runner/gate.ts";

let cluster: TestCluster;
/** An unrelated client. */
let other: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  other = cluster.connect();
  await other.exec("CREATE TABLE counter (n INTEGER); CREATE TABLE note (id INTEGER PRIMARY KEY)");
});
afterAll(() => cluster.stop());
beforeEach(async () => {
  await other.exec("DELETE FROM counter; DELETE FROM note; INSERT INTO counter VALUES (0)");
  await endFallback(cluster, other);
});

/** Executes a statement and returns its rows. */
type Send = (text: string) => Promise<unknown>;

interface Tool {
  withRowLocks<T>(run: (send: Send) => Promise<T>, options?: RowLockOptions): Promise<T>;
  /** Runs the tool's own transaction. */
  transaction(run: (send: Send) => Promise<unknown>): Promise<unknown>;
  /** Sends a statement through the outer client. */
  readonly send: Send;
}

function openKysely(database = cluster.connect()) {
  const db = new Kysely<{ note: { id?: number } }>({ dialect: new BalsaDialect({ database }) });
  onTestFinished(() => db.destroy());
  return db;
}

function openKnex() {
  const k = knex({ client: knexClient(cluster.connect()) });
  onTestFinished(() => k.destroy());
  return k;
}

function kysely(database?: Database): Tool {
  const db = openKysely(database);
  const on = (target: typeof db) => async (text: string) =>
    (await sql.raw(text).execute(target)).rows;
  return {
    withRowLocks: (run, options) => withRowLocks(db, (trx) => run(on(trx)), options),
    transaction: (run) => db.transaction().execute((trx) => run(on(trx))),
    send: on(db),
  };
}

function onKnex(): Tool {
  const k = openKnex();
  const on = (target: Knex) => async (text: string) => target.raw(text);
  return {
    withRowLocks: (run, options) => withRowLocks(k, (trx) => run(on(trx)), options),
    transaction: (run) => k.transaction((trx) => run(on(trx))),
    send: on(k),
  };
}

async function typeorm(): Promise<Tool> {
  const source = await new BalsaDataSource({ endpoints: cluster.endpoints }).initialize();
  onTestFinished(() => source.destroy());
  const on = (manager: EntityManager) => (text: string) => manager.query(text);
  return {
    withRowLocks: (run, options) => withRowLocks(source, (tx) => run(on(tx)), options),
    transaction: (run) => source.transaction((tx) => run(on(tx))),
    send: on(source.manager),
  };
}

/** Calls the adapter as Prisma's client does. */
async function prisma(): Promise<Tool> {
  const adapter = await new PrismaBalsa({ endpoints: cluster.endpoints }).connect();
  onTestFinished(() => adapter.dispose());
  const on = (target: Pick<typeof adapter, "queryRaw">) => async (text: string) => {
    await null;
    const { rows } = await target.queryRaw({ sql: text, args: [], argTypes: [] });
    return rows.map(([n]) => ({ n: Number(n) }));
  };
  const start = async () => {
    await null;
    return await adapter.startTransaction();
  };
  const engine = { transaction: async () => await start() };
  async function _transactionWithCallback(run: (send: Send) => Promise<unknown>) {
    const tx = await engine.transaction();
    try {
      const result = await run(on(tx));
      await tx.commit();
      return result;
    } catch (error) {
      await tx.rollback().catch(() => {});
      throw error;
    }
  }
  const client = { $transaction: _transactionWithCallback };
  return {
    withRowLocks: (run, options) => withRowLocks(client, run, options),
    transaction: client.$transaction,
    send: on(adapter),
  };
}

const RETRIES = { retries: 3 };
const LOCK_NOTE = "DELETE FROM note WHERE id = 99";
const outside = AsyncLocalStorage.snapshot();
const counter = async () => (await other.prepare("SELECT n FROM counter").get())?.["n"];

/**
 * Adds 100 to the counter, and aborts the open transaction that has read it. A cancellation would
 * not be retried, so this causes a deadlock: it locks a note, and takes the counter once
 * that transaction waits for the note.
 */
async function interfere(): Promise<{ readonly done: Promise<unknown> }> {
  const isLocked = gate();
  const run = async (tx: Transaction) => {
    await tx.exec(LOCK_NOTE);
    isLocked.open();
    await untilBlocked(cluster);
    await tx.exec("UPDATE counter SET n = n + 100 WHERE rowid = 1");
  };
  const done = outside(() => other.transaction(run, { locking: "rows" }));
  await isLocked.opened;
  return { done };
}

async function read(send: Send): Promise<number> {
  const [{ n }] = (await send("SELECT n FROM counter WHERE rowid = 1")) as [{ n: number }];
  return n;
}

/**
 * Returns a callback that increments the counter, and whose first run has a deadlock between its
 * read and `afterRead`.
 */
function conflicting(
  afterRead = (send: Send, n: number) => send(`UPDATE counter SET n = ${n + 1}`),
) {
  return vi.fn(async (send: Send) => {
    const n = await read(send);
    if (n === 0) {
      const { done } = await interfere();
      await send(LOCK_NOTE).catch(() => {});
      await done;
    }
    await afterRead(send, n);
    return n;
  });
}

describe.each([
  ["Kysely", kysely],
  ["Knex", onKnex],
  ["Prisma", prisma],
  ["TypeORM", typeorm],
])("with %s", (_name, open) => {
  it("a deadlock reruns the callback", async () => {
    const tool = await open();
    expect(await tool.withRowLocks(conflicting(), RETRIES)).toBe(100);
    expect(await counter()).toBe(101);
  });

  it("a conflict settles all statements that were sent together", async () => {
    const tool = await open();
    const sent: Promise<unknown>[] = [];
    const together = conflicting((send) => {
      const three = [1, 2, 3].map(() => send("UPDATE counter SET n = n + 1"));
      sent.push(...three);
      return Promise.all(three);
    });
    await tool.withRowLocks(together, RETRIES);
    const failed = (await Promise.allSettled(sent)).filter(({ status }) => status === "rejected");
    expect([failed.length, await read(tool.send)]).toEqual([3, 103]);
  });

  it("a job is completed in the tool's transaction, and completing it again rolls back", async () => {
    const tool = await open();
    const jobs = new Jobs(other);
    onTestFinished(() => jobs.stop());
    const { id } = await jobs.add("count", null);
    jobs.work("count", {}, async (_job, { complete }) => {
      const count = async (send: Send) => {
        await send("UPDATE counter SET n = n + 1");
        await complete(send);
      };
      await tool.withRowLocks(count, RETRIES);
      await tool.transaction(count);
    });
    await expect.poll(async () => (await jobs.get(id))?.error).toContain("no longer holds");
    expect([await counter(), (await jobs.get(id))?.state]).toEqual([1, "completed"]);
  });

  it("a conflict is reported if no retries are allowed", async () => {
    const run = conflicting();
    await expect((await open()).withRowLocks(run)).rejects.toThrow(/rolled back/);
    expect(run).toHaveBeenCalledOnce();
    expect(await counter()).toBe(100);
  });

  it.each([
    ["swallows", () => {}],
    ["replaces", () => Promise.reject(new Error("could not save"))],
  ])("a callback that %s the conflict error is rerun", async (_verb, onError) => {
    const run = conflicting((send, n) => send(`UPDATE counter SET n = ${n + 1}`).catch(onError));
    await (await open()).withRowLocks(run, RETRIES);
    expect(await counter()).toBe(101);
  });

  it("the callback's error is thrown only if it is based on current data", async () => {
    const run = conflicting((_send, n) => Promise.reject(new Error(`saw ${n}`)));
    await expect((await open()).withRowLocks(run, RETRIES)).rejects.toThrow("saw 100");
    expect(run).toHaveBeenCalledTimes(2);
  });

  it("an abort of some other transaction does not rerun the callback", async () => {
    const run = vi.fn(() => kysely().withRowLocks(conflicting()));
    await expect((await open()).withRowLocks(run, RETRIES)).rejects.toThrow(/rolled back/);
    expect(run).toHaveBeenCalledOnce();
  });

  it("concurrent increments of one row all commit exactly once", async () => {
    const tool = await open();
    const increment = async (send: Send) =>
      send(`UPDATE counter SET n = ${(await read(send)) + 1}`);
    await Promise.all(
      Array.from({ length: 20 }, () => tool.withRowLocks(increment, { retries: 1 })),
    );
    expect(await counter()).toBe(20);
  });

  it("a transaction that changes the schema runs once", async () => {
    const run = vi.fn((send: Send) => send("CREATE TABLE extra (a)"));
    await (await open()).withRowLocks(run, RETRIES);
    expect(run).toHaveBeenCalledOnce();
    await other.exec("DROP TABLE extra");
  });

  it("a later transaction that inherits the callback's async context locks the database", async () => {
    const tool = await open();
    let later: () => Promise<unknown> = async () => {};
    let write: Promise<unknown> = Promise.resolve();
    const run = async (send: Send) => {
      await read(send);
      write = outside(() => other.exec("INSERT INTO note DEFAULT VALUES"));
      await untilBlocked(cluster);
    };
    await tool.withRowLocks(async () => {
      later = AsyncResource.bind(() => tool.transaction(run));
    });
    await later();
    await write;
  });
});

it.each([
  ["Kysely", kysely],
  ["Knex", onKnex],
  ["Prisma", prisma],
])("a write through the outer %s client fails inside the callback", async (_name, open) => {
  const tool = await open();
  const run = async () => await tool.send("INSERT INTO note DEFAULT VALUES");
  await expect(tool.withRowLocks(run, RETRIES)).rejects.toMatchObject({ code: "NESTED_CALL" });
});

it.each([
  ["Kysely", kysely],
  ["Knex", onKnex],
  ["Prisma", prisma],
])("a read through the outer %s client cannot lose an update", async (_name, open) => {
  const increment = async (tool: Tool, afterStatement: boolean) => {
    for (let round = 0; round < 10; round += 1) {
      await tool.transaction(async (send) => {
        if (afterStatement) await send("SELECT 1");
        await send(`UPDATE counter SET n = ${(await read(tool.send)) + 1}`);
      });
    }
  };
  await Promise.all([true, true, false].map(async (late) => increment(await open(), late)));
  expect(await counter()).toBe(30);
  const tool = await open();
  const withRows = tool.withRowLocks(async () => await read(tool.send), RETRIES);
  await expect(withRows).rejects.toMatchObject({ code: "NESTED_CALL" });
});

it("two transactions that share a read through the outer client do not deadlock", async () => {
  const db = cluster.connect({ retries: 1 });
  let cached: Promise<unknown> | undefined;
  const setting = () => (cached ??= db.prepare("SELECT 1").get());
  const [isLocked, isReading] = [gate(), gate()];
  const holder = db.transaction(
    async (tx) => {
      await tx.exec("UPDATE counter SET n = n + 1");
      isLocked.open();
      await isReading.opened;
      await setting();
    },
    { retries: 0 },
  );
  await isLocked.opened;
  await db.transaction(async (tx) => {
    const read = setting();
    isReading.open();
    await read;
    await tx.exec("UPDATE counter SET n = n + 1");
  });
  await holder;
  expect(await counter()).toBe(2);
});

it("a write through the outer Prisma client is refused in each run of a callback", async () => {
  const tool = await prisma();
  const writes: Promise<unknown>[] = [];
  const run = conflicting(async (send) => {
    writes.push(tool.send("INSERT INTO note DEFAULT VALUES").catch(({ code }) => code));
    await send("UPDATE counter SET n = 1");
  });
  await tool.withRowLocks(run, RETRIES);
  expect(new Set(await Promise.all(writes))).toEqual(new Set(["NESTED_CALL"]));
});

it("a transaction that has committed is not rerun, whatever its callback throws afterwards", async () => {
  const db = openKysely();
  const run = vi.fn(async (trx: KyselyTransaction<{ note: { id?: number } }>) => {
    await sql`UPDATE counter SET n = n + 1`.execute(trx);
    await sql`COMMIT`.execute(trx);
    await sql`BEGIN`.execute(trx);
    throw new BalsaError("TRANSACTION_ABORTED", "lost", { facts: { reason: "conflict" } });
  });
  await expect(withRowLocks(db, run, RETRIES)).rejects.toThrow("lost");
  expect(await counter()).toBe(1);
});

it("a conflict inside a nested Knex transaction reruns the whole callback", async () => {
  const run = conflicting();
  const outer = async (trx: Knex.Transaction) => {
    await trx("note").insert({});
    await trx.transaction((inner) => run(async (text) => inner.raw(text))).catch(() => {});
  };
  await withRowLocks(openKnex(), outer, RETRIES);
  expect(await counter()).toBe(101);
  expect(await other.prepare("SELECT id FROM note").all()).toEqual([{ id: 1 }]);
});

it("concurrent Kysely inserts return the ids that their rows have after the commit", async () => {
  const db = openKysely();
  const insertId = async (trx: typeof db) =>
    (await trx.insertInto("note").defaultValues().executeTakeFirstOrThrow()).insertId;
  const insert = () => withRowLocks(db, insertId, RETRIES);
  expectTypeOf(insert).returns.resolves.toEqualTypeOf<bigint | undefined>();
  const ids = (await Promise.all(Array.from({ length: 20 }, insert)))
    .map(Number)
    .sort((a, b) => a - b);
  expect(ids).toEqual((await other.prepare("SELECT id FROM note").raw().all()).flat());
});

describe.each([
  [
    "Kysely",
    (use: (id: () => unknown) => Promise<unknown>) =>
      withRowLocks(openKysely(), async (trx) => {
        const result = await trx.insertInto("note").defaultValues().executeTakeFirstOrThrow();
        await use(() => Number(result.insertId));
        return result;
      }).then(({ insertId }) => Number(insertId)),
  ],
  [
    "Knex",
    (use: (id: () => unknown) => Promise<unknown>) =>
      withRowLocks(openKnex(), async (trx) => {
        const ids = await trx("note").insert({});
        await use(() => ids[0]);
        return ids;
      }).then((ids) => ids.pop()),
  ],
])("a %s insert that another client's insert overtakes", (_name, insert) => {
  const overtake = () => other.prepare("INSERT INTO note DEFAULT VALUES").run();

  it("keeps its id, whether or not the callback has read it", async () => {
    expect(await insert(overtake)).toBe(1);
    const read = async (id: () => unknown) => {
      expect(id()).toBe(3);
      await overtake();
    };
    expect(await insert(read)).toBe(3);
  });
});

it("the client's retries apply by default, and repeatTransactions runs the callback twice", async () => {
  const run = vi.fn((send: Send) => send("UPDATE counter SET n = n + 1"));
  await kysely(cluster.connect({ retries: 1, repeatTransactions: true })).withRowLocks(run);
  expect(run).toHaveBeenCalledTimes(2);
  expect(await counter()).toBe(1);
});

it("the callback does not run if the client or an option is invalid", async () => {
  const run = vi.fn(async () => {});
  const local = new Kysely({ dialect: new SqliteDialect({ database: new Sqlite(":memory:") }) });
  const k = openKnex();
  for (const call of [
    () => withRowLocks(local, run),
    () => withRowLocks(other, run),
    () => withRowLocks(undefined as never, run),
    () => k.transaction((trx) => withRowLocks(trx, run)),
    () => withRowLocks(k, run, { retries: -1 }),
    () => withRowLocks(k, run, { locking: "database" } as never),
  ]) {
    await expect(call()).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  }
  expect(run).not.toHaveBeenCalled();
});
