/**
 * Tests transaction membership and schema changes in balsa/typeorm, with TypeORM on better-sqlite3
 * as the control.
 */

import { DataSource, EntitySchema, type QueryRunner } from "typeorm";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { withRowLocks } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { clear } from "../../compat/clear.ts";
import { gate } from "../../support/runner/gate.ts";

const id = { type: Number, primary: true, generated: true } as const;
const townOf = (name: object) => {
  return new EntitySchema<{ id: number; name: string }>({
    name: "town",
    columns: { id, name: { type: String, unique: true, ...name } },
  });
};
const Street = new EntitySchema<{ id: number; town: object }>({
  name: "street",
  columns: { id },
  relations: { town: { type: "many-to-one", target: "town", onDelete: "CASCADE" } },
});
const options = () => ({ entities: [townOf({}), Street], synchronize: true });

const add = (source: DataSource, name: string) => source.manager.save("town", { name });
const names = async (source: DataSource) => source.query("SELECT name FROM town ORDER BY name");
const failure = (error: Error) => error.name;

const PROGRAMS: Record<string, (source: DataSource) => Promise<unknown>> = {
  async "data source calls join a manually started transaction"(source) {
    const runner = source.createQueryRunner();
    await runner.connect();
    await runner.startTransaction();
    await runner.manager.save("town", { name: "Faro" });
    await add(source, "Beja");
    const inside = await names(source);
    await runner.rollbackTransaction();
    await runner.release();
    return inside;
  },
  async "data source calls join a transaction started with raw SQL"(source) {
    await source.query("BEGIN");
    await source.manager.insert("town", { name: "Faro" });
    const inside = await names(source);
    await source.query("ROLLBACK");
    return inside;
  },
  "a nested transaction is a savepoint": (source) =>
    source.transaction("SERIALIZABLE", async () => {
      await add(source, "Faro");
      const nested = source.transaction(async () => [
        await add(source, "Beja"),
        await add(source, "Faro"),
      ]);
      return nested.catch(failure);
    }),
  async "a runner can be used again after its commit and release"(source) {
    const runner = source.createQueryRunner();
    for (const name of ["Faro", "Beja"]) {
      await runner.startTransaction();
      await source.transaction((manager) => manager.save("town", { name }));
      await runner.commitTransaction();
      await runner.release();
      await runner.manager.insert("town", { name: `${name} 2` });
      await runner.manager.transaction((manager) => manager.save("town", { name: `${name} 3` }));
      await runner.release();
    }
  },
  async "inserted rows get their ids"(source) {
    const { identifiers } = await source.manager.insert("town", [
      { name: "Faro" },
      { name: "Beja" },
    ]);
    return [identifiers, await source.query("SELECT :a + 1 AS n", [{ a: 1 }])];
  },
  async "synchronize rebuilds a table without losing its child rows"(source) {
    await source.manager.save("street", { town: await add(source, "Faro") });
    await source
      .setOptions({ entities: [townOf({ default: "none" }), Street] })
      ["buildMetadatas"]();
    await source.synchronize();
    const kept = await source.query(
      "SELECT * FROM street, (SELECT sql FROM sqlite_schema WHERE name = 'town')",
    );
    await source.manager.delete("town", 1);
    return [kept, await source.query("SELECT * FROM street")];
  },
  async "the schema can be dropped and created again"(source) {
    await source.manager.save("street", { town: await add(source, "Faro") });
    await source.synchronize(true);
  },
};

let cluster: TestCluster;
let balsa: DataSource;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  await cluster.ready();
});
beforeEach(async () => {
  await clear(cluster.connect());
  balsa = await new BalsaDataSource({ endpoints: cluster.endpoints }, options()).initialize();
  return () => balsa.destroy();
});
afterAll(() => cluster?.stop());

test.each(Object.entries(PROGRAMS))("as on better-sqlite3, %s", async (_, program) => {
  const file = await new DataSource({
    type: "better-sqlite3",
    database: ":memory:",
    ...options(),
  }).initialize();
  expect([await program(balsa), await names(balsa)]).toEqual([
    await program(file),
    await names(file),
  ]);
  await file.destroy();
});

test.for([
  ["", "UPDATE town SET name = name || '!'"],
  ["", "ALTER TABLE town ADD size; UPDATE town SET name = name || '!'"],
  ["?locking=rows", "UPDATE town SET name = name || '!'"],
] as const)(
  "instances that start together apply a migration once: %s %s",
  async ([query, script]) => {
    class Shout1700000000000 {
      async up(runner: QueryRunner) {
        for (const sql of script.split(";")) await runner.query(sql);
      }
    }
    await add(balsa, "Faro");
    const own = { migrations: [Shout1700000000000], migrationsRun: true };
    const started = [1, 2, 3].map(() => new BalsaDataSource(cluster.url + query, own).initialize());
    for (const instance of await Promise.all(started)) {
      await expect(instance.query("INSERT INTO street VALUES (1, 99)")).rejects.toThrow(
        "FOREIGN KEY",
      );
      await instance.destroy();
    }
    expect(await names(balsa)).toEqual([{ name: "Faro!" }]);
    expect(await balsa.query("SELECT name FROM migrations")).toHaveLength(1);
  },
);

test("a migration that fails by itself fails the start", async () => {
  class Broken1700000000000 {
    up = (runner: QueryRunner) => runner.query("DELETE FROM missing");
  }
  const own = { migrations: [Broken1700000000000], migrationsRun: true };
  await expect(new BalsaDataSource(cluster.url, own).initialize()).rejects.toThrow("no such table");
});

test("concurrent requests do not join each other's transactions", async () => {
  const byHand = async (name: string, isKept: boolean) => {
    const runner = balsa.createQueryRunner();
    await runner.startTransaction();
    await add(balsa, name);
    await (isKept ? runner.commitTransaction() : runner.rollbackTransaction());
  };
  const requests = [
    () => byHand("a", false),
    () => add(balsa, "b"),
    () => byHand("c", true),
    () => byHand("d", false),
  ];
  await Promise.all(
    requests.map((request) => new Promise((resolve) => setImmediate(() => resolve(request())))),
  );
  expect(await names(balsa)).toEqual([{ name: "b" }, { name: "c" }]);
});

test("a caller that does not await its transaction does not join it", async () => {
  let signal = () => {};
  const isOpen = new Promise<void>((resolve) => {
    signal = resolve;
  });
  const failed = balsa
    .transaction(async () => {
      await add(balsa, "Faro");
      signal();
      await add(balsa, "Faro");
    })
    .catch(failure);
  await isOpen;
  await balsa.query("INSERT INTO town (name) VALUES ('Beja')");
  expect([await failed, await names(balsa)]).toEqual(["QueryFailedError", [{ name: "Beja" }]]);
});

test("a lost transaction's late calls through its manager fail, as do its late writes through the data source", async () => {
  const ended = gate();
  let late: Promise<unknown>[] = [];
  let unrelated: Promise<unknown> = Promise.resolve();
  const other = cluster.connect();
  const lost = withRowLocks(
    balsa,
    async (manager) => {
      const calls: (() => Promise<unknown>)[] = [
        () => manager.save("town", { name: "Faro" }),
        () => manager.insert("town", { name: "Lagos" }),
        () => add(balsa, "Tavira"),
      ];
      late = calls.map((call) => ended.opened.then(call));
      unrelated = ended.opened.then(() => names(balsa));
      await manager.count("town");
      // This waits until the idle transaction has been rolled back.
      await other.exec("INSERT INTO town (name) VALUES ('Beja')");
      await manager.count("town");
    },
    { idleMs: 400 },
  );
  await expect(lost).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
  ended.open();
  const refused = { reason: { code: "TRANSACTION_ABORTED" } };
  expect(await Promise.allSettled(late)).toMatchObject([refused, refused, refused]);
  expect(await unrelated).toEqual([{ name: "Beja" }]);
  expect(await names(balsa)).toEqual([{ name: "Beja" }]);
});

test.each(["commit", "rollback"])("a timer from a callback writes after the %s", async (end) => {
  const source = await new BalsaDataSource(`${cluster.url}?totalMs=1000`, options()).initialize();
  onTestFinished(() => source.destroy());
  const flushed = gate();
  const errors: string[] = [];
  const transaction = source.transaction(async () => {
    const timer = setInterval(async () => {
      await transaction.catch(() => {});
      await source
        .query("INSERT OR IGNORE INTO town (name) VALUES ('Faro')")
        .then(flushed.open, ({ message }) => errors.push(message));
    }, 50);
    void flushed.opened.then(() => clearInterval(timer));
    if (end === "rollback") throw new Error("undo");
  });
  await transaction.catch(() => {});
  await expect.poll(() => names(source), { timeout: 10_000 }).toEqual([{ name: "Faro" }]);
  expect(errors.filter((message) => end === "commit" || !/timer/.test(message))).toEqual([]);
});

describe.each(["", "?locking=rows"])("concurrent nested transactions%s", (query) => {
  let source: DataSource;
  beforeEach(async () => {
    source = await new BalsaDataSource(cluster.url + query, options()).initialize();
    return () => source.destroy();
  });
  const nested = (on: Pick<DataSource, "transaction">, ...towns: string[]) =>
    on.transaction(async (manager) => {
      for (const name of towns) await manager.insert("town", { name });
    });
  const stored = async () => (await names(source)).map(({ name }: { name: string }) => name);

  test("commit or roll back each on their own", async () => {
    await source.transaction((manager) =>
      Promise.allSettled([
        nested(manager, "a", "b"),
        nested(source, "c", "a"),
        manager.transaction((inner) => Promise.all([nested(inner, "d"), nested(source, "e")])),
      ]),
    );
    expect(await stored()).toEqual(["a", "b", "d", "e"]);
  });

  test("are all undone if one of them fails their parent", async () => {
    const transaction = source.transaction(async (manager) => {
      await add(source, "a");
      await Promise.all([nested(manager, "a"), nested(manager, "b", "c")]);
    });
    await expect(transaction).rejects.toThrow("UNIQUE");
    await add(source, "z");
    expect(await stored()).toEqual(["z"]);
  });

  test("leave the data source usable if one of them ends the whole transaction", async () => {
    const transaction = source.transaction(async (manager) => {
      await add(source, "a");
      await manager.transaction(() =>
        source.query("INSERT OR ROLLBACK INTO town (name) VALUES ('a')"),
      );
    });
    await expect(transaction).rejects.toThrow("UNIQUE");
    await add(source, "z");
    expect(await stored()).toEqual(["z"]);
  });

  test("fail their parent if a rollback undoes one of its writes", async () => {
    const [begun, written] = [gate(), gate()];
    const transaction = source.transaction((manager) =>
      Promise.allSettled([
        manager.transaction(async () => {
          begun.open();
          await written.opened;
          throw new Error("undo");
        }),
        begun.opened.then(() => add(source, "a")).then(written.open),
      ]),
    );
    await expect(transaction).rejects.toThrow("alongside");
    await add(source, "z");
    expect(await stored()).toEqual(["z"]);
  });

  test("keep their parent from committing if it does not await them", async () => {
    const transaction = source.transaction(async (manager) => {
      void nested(manager, "b", "c", "d");
      await manager.insert("town", { name: "a" });
    });
    await expect(transaction).rejects.toThrow("still pending");
    expect(await stored()).toEqual([]);
  });
});

test("a runner can be reused after a lost transaction until it is released", async () => {
  const source = await new BalsaDataSource(`${cluster.url}?idleMs=400`, options()).initialize();
  const [runner, other] = [source.createQueryRunner(), cluster.connect()];
  for (const name of ["Faro", "Lagos"]) {
    await runner.startTransaction();
    await runner.manager.insert("town", { name });
    // This write runs once the transaction has timed out.
    await other.exec("DELETE FROM town WHERE 0");
    await expect(runner.commitTransaction()).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
    await runner.rollbackTransaction();
  }
  await runner.release();
  await expect(runner.manager.save("town", { name: "Beja" })).rejects.toThrow("rolled back");
  expect(await names(source)).toEqual([]);
  await source.destroy();
});

test("a call that deadlocks with another caller's transaction fails and has no effect", async () => {
  const runner = balsa.createQueryRunner();
  // Begin the transaction in a separate async context, as a test framework's hook would.
  await new Promise((resolve) => setImmediate(() => resolve(runner.startTransaction())));
  await expect(add(balsa, "Faro")).rejects.toMatchObject({ code: "NESTED_CALL" });
  await runner.rollbackTransaction();
  expect(await names(balsa)).toEqual([]);
});
