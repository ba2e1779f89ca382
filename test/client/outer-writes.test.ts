/**
 * Tests writes through the outer Kysely or Prisma client while a transaction is open. The real
 * Prisma client is exercised by docs/guides/prisma.md.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { Kysely, sql } from "kysely";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { connect } from "../../src/client/index.ts";
import { nextTurn, performance } from "../../src/std/timers.ts";
import { BalsaDialect } from "../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../src/toolkit/adapters/prisma/index.ts";
import { gate } from "../support/runner/gate.ts";
import { TransactionCluster } from "./transaction-cluster.ts";

const WRITE = "DELETE FROM t";

let cluster: TransactionCluster;
/** The clock that measures how long a transaction has been idle. */
let now: number;

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(1);
  now = Math.ceil(performance.now());
  const clock = vi.spyOn(performance, "now").mockImplementation(() => now);
  return () => clock.mockRestore();
});
afterEach(() => cluster.stop());

interface Orm {
  send(text: string): Promise<unknown>;
  transaction(run: () => Promise<void>): Promise<void>;
}

const emptyContext = AsyncLocalStorage.snapshot();

/** Runs a function as another request would: in its own turn and async context. */
async function asOtherRequest<T>(run: () => T): Promise<Awaited<T>> {
  await nextTurn();
  return await emptyContext(run);
}

/**
 * Hides the awaiting code from V8's async stack trace, which stops at a promise with two reactions.
 */
function indirectly<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {});
  return promise;
}

async function kysely(): Promise<Orm> {
  const database = connect({ endpoints: cluster.endpoints });
  const db = new Kysely({ dialect: new BalsaDialect({ database }) });
  onTestFinished(() => database.close());
  return {
    send: (text) => sql.raw(text).execute(db),
    transaction: (run) => db.transaction().execute(() => run()),
  };
}

/** Calls the adapter as Prisma's client does. */
async function prisma() {
  const adapter = await new PrismaBalsa({ endpoints: cluster.endpoints }).connect();
  onTestFinished(() => adapter.dispose());
  const start = async () => {
    await null;
    return await adapter.startTransaction();
  };
  const engine = { transaction: async () => await start() };
  async function _transactionWithCallback(run: Parameters<Orm["transaction"]>[0]) {
    const started = await engine.transaction();
    try {
      await run();
    } finally {
      await started.commit();
    }
  }
  async function send(text: string) {
    await null;
    return await adapter.executeRaw({ sql: text, args: [], argTypes: [] });
  }
  return { send, transaction: _transactionWithCallback, startWithoutCallback: start };
}

const ORMS = [
  ["Kysely", kysely],
  ["Prisma", prisma],
] as const;

test.each(ORMS)(
  "a write or transaction through the outer %s client fails inside the transaction callback",
  async (_name, open) => {
    const orm = await open();
    const nested = { code: "NESTED_CALL", message: expect.stringContaining("use the tx") };
    await orm.transaction(async () => {
      expect(await orm.send(WRITE).catch((error) => error)).toMatchObject(nested);
      expect(await orm.transaction(async () => {}).catch((error) => error)).toMatchObject(nested);
    });
    expect(cluster.executed).toEqual([]);
  },
);

test.each(ORMS)(
  "%s accepts writes and transactions from unrelated code during a transaction",
  async (_name, open) => {
    const orm = await open();
    const [entered, written] = [gate(), gate()];
    const request = async () => {
      await orm.transaction(async () => {
        entered.open();
        await written.opened;
      });
      await orm.send(WRITE);
    };
    const first = request();
    await entered.opened;
    const second = request();
    await orm.send(WRITE);
    written.open();
    await Promise.all([first, second]);
    expect(cluster.executed).toEqual([WRITE, WRITE, WRITE]);
  },
);

test.each(ORMS)(
  "%s accepts a write from another client's transaction while its own transaction is open",
  async (_name, open) => {
    const [orm, other] = [await open(), await open()];
    const [entered, written] = [gate(), gate()];
    const request = async (on: Orm, run: () => Promise<void>) => void (await on.transaction(run));
    const own = request(orm, async () => {
      entered.open();
      await written.opened;
    });
    await entered.opened;
    // With two reactions, the asynchronous stack ends at `request`, as it does for the first
    // transaction.
    const second = request(other, async () => void (await orm.send(WRITE)));
    second.then(written.open, written.open);
    await second;
    await own;
  },
);

test("Prisma refuses an outer write even if the transaction is only awaited later", async () => {
  const orm = await prisma();
  const [entered, awaited] = [gate(), gate()];
  const transaction = orm.transaction(async () => {
    entered.open();
    await awaited.opened;
    await orm.send(WRITE);
  });
  await entered.opened;
  awaited.open();
  const error = await (async () => await transaction)().catch((error) => error);
  expect(error).toMatchObject({ code: "NESTED_CALL" });
});

test("Prisma refuses an outer write or transaction that the callback does not await", async () => {
  const orm = await prisma();
  let outcomes: Promise<PromiseSettledResult<unknown>[]> | undefined;
  await orm.transaction(async () => {
    outcomes = Promise.allSettled([orm.send(WRITE), orm.transaction(async () => {})]);
    await nextTurn();
  });
  expect(await outcomes).toMatchObject(Array(2).fill({ reason: { code: "NESTED_CALL" } }));
  expect(cluster.executed).toEqual([]);
});

/**
 * Holds all writes, as an open transaction would, until `release` is called. `order` lists the
 * reads and the released writes.
 */
function holdWrites() {
  const released = gate();
  const order: string[] = [];
  cluster.node(0).script = (request, stream) => {
    const { kind } = request.body;
    if (kind === "query") order.push("read");
    if (kind !== "execute") return cluster.serveTransactions(request, stream);
    void released.opened.then(nextTurn).then(() => {
      order.push("write");
      stream.fail(request.id, "REFUSED");
    });
    return true;
  };
  return { order, release: released.open };
}

/**
 * Issues another request's write and, in a later turn, a read, as Prisma's batching does. The
 * callback is not seen to await the read.
 */
async function writeThenRead(orm: Orm) {
  const write = indirectly(asOtherRequest(() => orm.send(WRITE)));
  await nextTurn();
  await nextTurn();
  const read = indirectly(orm.send("SELECT 1"));
  await nextTurn();
  return { read, done: Promise.allSettled([write, read]) };
}

const ORIGINS = [
  ["another request", (orm: Orm) => asOtherRequest(() => writeThenRead(orm)), 4000],
  ["a task that the callback started", writeThenRead, 1000],
] as const;

test.each(ORIGINS)(
  "a Prisma read from %s waits for an earlier write that a transaction blocks",
  async (_origin, issue) => {
    const orm = await prisma();
    // The adapter reads the schema when it first meets a table.
    await orm.send("SELECT * FROM t");
    const { order, release } = holdWrites();
    let done: Promise<unknown> | undefined;
    await orm.transaction(async () => {
      ({ done } = await issue(orm));
      // This read is awaited, so it overtakes the write. If the first read had not waited, it would
      // have arrived by now.
      await orm.send("SELECT 2");
    });
    release();
    await done;
    expect(order).toEqual(["read", "write", "read"]);
  },
);

test.each(ORIGINS)(
  "a waiting Prisma read from %s fails if the transaction stays idle",
  async (_origin, issue, idleMs) => {
    const orm = await prisma();
    const { release } = holdWrites();
    await orm.transaction(async () => {
      const { read, done } = await issue(orm);
      now += idleMs;
      const stalled = { code: "NESTED_CALL", message: expect.stringContaining("idle") };
      await expect(read).rejects.toMatchObject(stalled);
      release();
      await done;
    });
  },
);

test("a Prisma read waits for an earlier transaction that has no callback", async () => {
  const orm = await prisma();
  const other = await prisma();
  const { order } = holdWrites();
  const transaction = await orm.startWithoutCallback();
  const read = orm.send("SELECT 1");
  await other.send("SELECT 2");
  expect(order).toEqual(["read"]);
  await transaction.commit();
  await read;
});

test.each(ORMS)(
  "%s rejects an outer write even if another client's transaction is nested in between",
  async (_name, open) => {
    const [orm, other] = [await open(), await open()];
    const transaction = orm.transaction(async () => {
      await other.transaction(async () => void (await orm.send(WRITE)));
    });
    await expect(transaction).rejects.toMatchObject({ code: "NESTED_CALL" });
  },
);

test("a read through Prisma does not wait for a transaction that is queued behind another", async () => {
  const orm = await prisma();
  const read = gate();
  let queued: Promise<void> | undefined;
  await orm.transaction(async () => {
    // Issue both calls from outside the callback's async context, as Prisma's batching may.
    await asOtherRequest(() => {
      queued = orm.transaction(() => read.opened);
      return indirectly(Promise.resolve().then(() => orm.send("SELECT 1")));
    });
    read.open();
  });
  await queued;
});
