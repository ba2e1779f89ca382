/** Tests nested transactions, batched reads and unhandled errors with Prisma's own client. */

import { beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { nextTurn } from "../../../src/std/timers.ts";
import { gate } from "../../support/runner/gate.ts";
import { COUPON, cluster, db, VISIT } from "./orm-cluster.ts";
import { prismaClient } from "./tools.ts";

type Client = Awaited<ReturnType<typeof prismaClient>>;

describe("a nested $transaction that fails", () => {
  const add = (tx: Client, id: number) => tx.coupon.create({ data: { id } });
  const stored = async () => (await db.prepare("SELECT id FROM Coupon").pluck().all()).join("");
  beforeEach(() => db.exec(COUPON).then(() => {}));

  test("undoes only its own writes, including those of deeper levels", async () => {
    const prisma = await prismaClient(cluster.url);
    await prisma.$transaction(async (tx: Client) => {
      await add(tx, 1);
      const nested = tx.$transaction(async (inner: Client) => {
        await Promise.all([add(inner, 2), add(tx, 3)]);
        await inner.$transaction((deepest: Client) => add(deepest, 4));
        await add(inner, 5);
        throw new Error("undo");
      });
      await expect(nested).rejects.toThrow("undo");
      await tx.$transaction((inner: Client) => add(inner, 6));
      await add(tx, 7);
    });
    expect(await stored()).toBe("167");
  });

  test("prevents the commit if it has undone another branch's write", async () => {
    const prisma = await prismaClient(cluster.url);
    const [begun, written] = [gate(), gate()];
    const outcome = prisma.$transaction(async (tx: Client) => {
      await add(tx, 1);
      await Promise.allSettled([
        tx.$transaction(async () => {
          begun.open();
          await written.opened;
          throw new Error("undo");
        }),
        begun.opened.then(() => add(tx, 2)).then(written.open),
      ]);
    });
    await expect(outcome).rejects.toThrow("has also undone a write");
    expect(await stored()).toBe("");
  });

  test.each([
    ["first", "a model"],
    ["last", "a model"],
    ["first", "raw SQL"],
  ])(
    "prevents the commit if it is %s in a batch with another branch's write to %s",
    async (place, kind) => {
      const prisma = await prismaClient(cluster.url);
      const [begun, go] = [gate(), gate()];
      const write = async (on: Client, id: number) => {
        await go.opened;
        await (kind === "a model"
          ? add(on, id)
          : on.$executeRaw`INSERT INTO Coupon (id) VALUES (${id})`);
      };
      const outcome = prisma.$transaction(async (tx: Client) => {
        const early = place === "last" ? write(tx, 2) : null;
        const nested = tx.$transaction(async (inner: Client) => {
          await Promise.all([write(inner, 1), nextTurn().then(begun.open)]);
          throw new Error("undo");
        });
        await begun.opened;
        await Promise.allSettled([nested, early ?? write(tx, 2), go.open()]);
      });
      await expect(outcome).rejects.toThrow("has also undone a write");
      expect(await stored()).toBe("");
    },
  );
});

describe.each(["first", "last"])("a callback that is %s in a batch of findUnique", (place) => {
  const where = { id: 1 };
  type Step = (tx: Client) => Promise<unknown>;

  beforeEach(async () => {
    await db.exec(`${COUPON}; ${VISIT}; INSERT INTO Coupon (id, price) VALUES (1, 0)`);
  });

  /** Runs `step` in a transaction, in the same tick as the `findUnique` of another request. */
  async function inOneTick(prisma: Client, before: Step, step: Step) {
    const [ready, go] = [gate(), gate()];
    const read = async () => {
      await go.opened;
      return `${(await prisma.coupon.findUnique({ where, include: { visits: true } })).price}`;
    };
    const early = place === "last" ? read() : null;
    const transaction = prisma.$transaction(
      async (tx: Client) => {
        await before(tx);
        ready.open();
        await go.opened;
        return await step(tx);
      },
      { timeout: 60_000 },
    );
    await ready.opened;
    const other = early ?? read();
    go.open();
    return Promise.allSettled([transaction, other]);
  }
  const write: Step = (tx) => tx.coupon.update({ where, data: { price: 5 } });
  const stored = () => db.prepare("SELECT price FROM Coupon").pluck().get();

  test("does not fail another request's read by using tx", async () => {
    const prisma = await prismaClient(cluster.url);
    const outcomes = await inOneTick(prisma, write, async (tx) => {
      await tx.coupon.findUnique({ where });
    });
    expect(outcomes).toMatchObject([{ status: "fulfilled" }, { status: "fulfilled" }]);
    expect(await stored()).toBe(5);
  });

  test.each([{}, { include: { visits: true } }])(
    "fails alone if it reads %j through the outer client after a write",
    async (shape) => {
      const prisma = await prismaClient(cluster.url);
      let seen: unknown;
      const outcomes = await inOneTick(prisma, write, async () => {
        seen = await prisma.coupon.findUnique({ where, ...shape });
      });
      expect(outcomes).toMatchObject([{ reason: { code: "NESTED_CALL" } }, { value: "0" }]);
      expect([seen, await stored()]).toEqual([undefined, 0]);
    },
  );

  test.each(["findUniqueOrThrow", "findFirst"])(
    "fails alone if its outer %s would miss a new row",
    async (method) => {
      const prisma = await prismaClient(cluster.url);
      const outcomes = await inOneTick(
        prisma,
        (tx) => tx.coupon.create({ data: { id: 2 } }),
        () => prisma.coupon[method]({ where: { id: 2 } }),
      );
      expect(outcomes).toMatchObject([{ reason: { code: "NESTED_CALL" } }, { value: "0" }]);
    },
  );

  test("may read through both clients at once before a write", async () => {
    const prisma = await prismaClient(cluster.url);
    const outcomes = await inOneTick(
      prisma,
      async () => {},
      async (tx) => {
        await Promise.all([tx.coupon.count(), prisma.coupon.findUnique({ where })]);
        await write(tx);
      },
    );
    expect(outcomes).toMatchObject([{ status: "fulfilled" }, { status: "fulfilled" }]);
  });

  test.each([{}, { include: { visits: true } }])(
    "loses no update if it reads %j through the outer client before a write",
    async (shape) => {
      const prisma = await prismaClient(cluster.url);
      const [locked, started] = [gate(), gate()];
      // This transaction has the lock, and commits once the callback is reading.
      const rival = db.transaction(async (tx) => {
        await tx.prepare("UPDATE Coupon SET price = price + 1").run();
        locked.open();
        await started.opened;
        await tx.prepare("SELECT count(*) FROM Coupon").get();
      });
      await locked.opened;
      const outcomes = await inOneTick(
        prisma,
        async () => {},
        async (tx) => {
          started.open();
          const { price } = await prisma.coupon.findUnique({ where, ...shape });
          await tx.coupon.update({ where, data: { price: price.add(1) } });
        },
      );
      await rival;
      expect(outcomes).toMatchObject([{ status: "fulfilled" }, { status: "fulfilled" }]);
      expect(await stored()).toBe(2);
    },
  );
});

describe("an unhandled rejection", () => {
  const count = () => db.prepare("SELECT count(*) FROM Coupon").pluck().get();
  const updateMissing = async (client: Client) => {
    await client.coupon.update({ where: { id: 9 }, data: { price: 1 } });
  };
  function nextUnhandled(): Promise<unknown> {
    const { open, opened } = gate();
    process.on("unhandledRejection", open);
    onTestFinished(() => void process.off("unhandledRejection", open));
    return opened;
  }

  beforeEach(async () => {
    await db.exec(COUPON);
  });

  test("rolls back the transaction whose callback has caused it", async () => {
    const prisma = await prismaClient(cluster.url);
    const rejected = nextUnhandled();
    const transaction = prisma.$transaction(async (tx: Client) => {
      await tx.coupon.create({ data: { id: 1 } });
      [tx].forEach(updateMissing);
      await rejected;
    });
    await expect(transaction).rejects.toThrow("not handled");
    expect(await count()).toBe(0);
  });

  test("of another request does not roll back a transaction that has caught errors", async () => {
    const prisma = await prismaClient(cluster.url);
    const [written, rejected] = [gate(), nextUnhandled()];
    const transaction = prisma.$transaction(async (tx: Client) => {
      await tx.coupon.create({ data: { id: 1 } });
      await tx.coupon.create({ data: { id: 1 } }).catch(() => {});
      await updateMissing(tx).catch(() => {});
      written.open();
      await rejected;
    });
    await written.opened;
    void (async () => await prisma.coupon.findUniqueOrThrow({ where: { id: 9 } }))();
    await transaction;
    expect(await count()).toBe(1);
  });
});
