/** Runs the same nested transactions through Knex, TypeORM and Sequelize, and checks the rows. */

import { execFile } from "node:child_process";
import { createRequire } from "node:module";
import { promisify } from "node:util";
import { build } from "esbuild";
import knex, { type Knex } from "knex";
import type { EntityManager } from "typeorm";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { gate } from "../../support/runner/gate.ts";
import { fileOf, installOrms, sequelizeOn } from "./tools.ts";

/** A transaction at any depth. */
interface Level {
  add(id: number): Promise<unknown>;
  nest: Begin;
  /** Like `nest`, but with the tool's own calls to begin, commit and roll back. */
  manual: Begin;
}
type Begin = (run: (level: Level) => Promise<unknown>) => Promise<unknown>;

const insert = (id: number) => `INSERT INTO item VALUES (${id})`;
const ids = () => db.prepare("SELECT id FROM item ORDER BY id").pluck().all();
const undo = () => Promise.reject(new Error("undo"));
const end = (done: Promise<unknown>, commit: () => unknown, rollback: () => unknown) =>
  done.then(commit, async (error: unknown) => {
    await rollback();
    throw error;
  });

const TOOLS: Record<string, () => Promise<Begin>> = {
  async Knex() {
    const k = knex({ client: knexClient(cluster.url) });
    onTestFinished(() => k.destroy());
    const levelOf = (on: Knex): Level => ({
      add: async (id) => on.raw(insert(id)),
      nest: (run) => on.transaction((inner) => run(levelOf(inner))),
      async manual(run) {
        const inner = await on.transaction();
        await end(
          run(levelOf(inner)),
          () => inner.commit(),
          () => inner.rollback(),
        );
      },
    });
    return levelOf(k).nest;
  },
  async TypeORM() {
    const source = await new BalsaDataSource(cluster.url).initialize();
    onTestFinished(() => source.destroy());
    const levelOf = (on: EntityManager): Level => ({
      add: (id) => on.query(insert(id)),
      nest: (run) => on.transaction((inner) => run(levelOf(inner))),
      async manual(run) {
        const runner = source.createQueryRunner();
        await runner.startTransaction();
        await end(
          run(levelOf(runner.manager)),
          () => runner.commitTransaction(),
          () => runner.rollbackTransaction(),
        ).finally(() => runner.release());
      },
    });
    return levelOf(source.manager).nest;
  },
  async Sequelize() {
    const sequelize = await sequelizeOn(cluster.url);
    const levelOf = (transaction?: object): Level => ({
      add: (id) => sequelize.query(insert(id), { transaction }),
      nest: (run) => sequelize.transaction({ transaction }, (inner: object) => run(levelOf(inner))),
      async manual(run) {
        const inner = await sequelize.transaction({ transaction });
        await end(
          run(levelOf(inner)),
          () => inner.commit(),
          () => inner.rollback(),
        );
      },
    });
    return levelOf().nest;
  },
};

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  [cluster] = await Promise.all([TestCluster.start({ nodes: 1 }), installOrms()]);
  db = cluster.connect();
  await db.exec("CREATE TABLE item (id INTEGER PRIMARY KEY)");
}, 600_000);
afterAll(() => cluster.stop());
beforeEach(() => db.exec("DELETE FROM item").then(() => {}));

/** Starts a nested transaction that writes 1, and writes 2 once `finish` is called. */
function halfDone() {
  const [begun, resumed] = [gate(), gate()];
  let nested: Promise<unknown> = Promise.resolve();
  return {
    async start(begin: Begin) {
      nested = begin(async (inner) => {
        await inner.add(1);
        begun.open();
        await resumed.opened;
        await inner.add(2);
      }).catch(() => {});
      await begun.opened;
    },
    finish() {
      resumed.open();
      return nested;
    },
  };
}

describe.each(Object.entries(TOOLS))("with %s", (name, open) => {
  test("the error of a lost transaction names the loss, although a nested one hid it", async () => {
    await db.exec(`CREATE TRIGGER lose BEFORE INSERT ON item WHEN new.id = 2
      BEGIN SELECT RAISE(ROLLBACK, 'lost'); END`);
    onTestFinished(() => db.exec("DROP TRIGGER lose").then(() => {}));
    const transaction = (await open())(async (outer) => {
      for (const id of [1, 2, 3]) await outer.nest((inner) => inner.add(id)).catch(() => {});
    });
    await expect(transaction).rejects.toThrow("the transaction was rolled back");
    expect(await ids()).toEqual([]);
  });

  describe.each(["nest", "manual"] as const)("and %s", (how) => {
    test("a rollback undoes its own writes, through any handle and at any depth", async () => {
      await (await open())(async (outer) => {
        await outer.add(1);
        const nested = outer[how](async (inner) => {
          await inner.add(2);
          await inner[how]((innermost) => innermost.add(3));
          await outer.add(4);
          await undo();
        });
        await expect(nested).rejects.toThrow("undo");
        await outer.add(5);
      });
      expect(await ids()).toEqual([1, 5]);
    });

    test("concurrent nested transactions commit if none fails", async () => {
      await (await open())((outer) =>
        Promise.all([1, 2, 3].map((id) => outer[how]((inner) => inner.add(id)))),
      );
      expect(await ids()).toEqual([1, 2, 3]);
    });

    test("one of several concurrent nested transactions does not undo the others", async () => {
      const transaction = (await open())((outer) =>
        Promise.allSettled(
          [1, 2, 3].map((id) => outer[how]((inner) => inner.add(id).then(id === 2 ? undo : null))),
        ),
      );
      const takesTurns = name !== "Sequelize" || how === "nest";
      await (takesTurns ? transaction : expect(transaction).rejects.toThrow("alongside"));
      expect(await ids()).toEqual(takesTurns ? [1, 3] : []);
    });

    test("nothing commits if a rollback at depth 2 undoes a concurrent write", async () => {
      const [begun, written] = [gate(), gate()];
      const fail = async (inner: Level) => {
        await inner.add(1);
        begun.open();
        await written.opened;
        await undo();
      };
      const transaction = (await open())((outer) =>
        outer.manual((parent) =>
          Promise.allSettled([
            parent[how](fail),
            begun.opened.then(() => parent.add(2)).then(written.open),
          ]),
        ),
      );
      await expect(transaction).rejects.toThrow("alongside");
      expect(await ids()).toEqual([]);
    });

    test("nothing commits if a rollback undoes a concurrent write of the parent", async () => {
      const [begun, written] = [gate(), gate()];
      const transaction = (await open())(async (outer) => {
        await outer.add(1);
        await Promise.allSettled([
          outer[how]((inner) =>
            inner
              .add(2)
              .then(begun.open)
              .then(() => written.opened)
              .then(undo),
          ),
          begun.opened.then(() => outer.add(3)).then(written.open),
        ]);
      });
      await expect(transaction).rejects.toThrow("alongside");
      expect(await ids()).toEqual([]);
    });
  });
});

// TypeORM's rollback would wait for the nested callback.
test.each([
  ["Knex", 1],
  ["Knex", 2],
  ["Sequelize", 1],
  ["Sequelize", 2],
])("%s writes nothing of an unfinished nested transaction at depth %i", async (name, depth) => {
  const half = halfDone();
  const body = (level: Level) => half.start(level.nest);
  const transaction = await (TOOLS[name] as () => Promise<Begin>)();
  const ended = transaction(depth === 1 ? body : (outer) => outer.nest(body));
  await expect(ended).rejects.toThrow("still pending");
  await half.finish();
  expect(await ids()).toEqual([]);
});

test("Knex does not commit while a manual nested transaction is open", async () => {
  const half = halfDone();
  const transaction = await (TOOLS["Knex"] as () => Promise<Begin>)();
  await expect(transaction((outer) => half.start(outer.manual))).rejects.toThrow("still pending");
  await half.finish();
  expect(await ids()).toEqual([]);
});

test.each([1, 2])(
  "Sequelize does not commit while a manual nested transaction at depth %i is open",
  async (depth) => {
    const half = halfDone();
    const body = (level: Level) => half.start(level.manual);
    const transaction = await (TOOLS["Sequelize"] as () => Promise<Begin>)();
    const ended = transaction(depth === 1 ? body : (outer) => outer.nest(body).catch(() => {}));
    await expect(ended).rejects.toThrow("still open");
    await half.finish();
    expect(await ids()).toEqual([]);
  },
);

test("Sequelize commits after findOrCreate, which leaves its nested transaction open", async () => {
  const sequelize = await sequelizeOn(cluster.url);
  const items = sequelize.define("item", {}, { tableName: "item", timestamps: false });
  const add = (id: number) => (transaction: object) =>
    items.findOrCreate({ where: { id }, transaction });
  await sequelize.transaction(async (transaction: object) => {
    await add(1)(transaction);
    await sequelize.transaction({ transaction }, add(2));
  });
  expect(await ids()).toEqual([1, 2]);
});

test("Sequelize rejects the commit of a nested transaction whose parent has been rolled back", async () => {
  const sequelize = await sequelizeOn(cluster.url);
  const transaction = await sequelize.transaction();
  const nested = await sequelize.transaction({ transaction });
  await sequelize.query(insert(1), { transaction: nested });
  await transaction.rollback();
  await expect(nested.commit()).rejects.toMatchObject({ code: "TRANSACTION_ABORTED" });
});

test("Sequelize refuses the writes of a transaction whose parent has been rolled back", async () => {
  const half = halfDone();
  await (await (TOOLS["Sequelize"] as () => Promise<Begin>)())(async (outer) => {
    await outer.nest((inner) => half.start(inner.nest).then(undo)).catch(() => {});
    await half.finish();
    await outer.add(3);
  });
  expect(await ids()).toEqual([3]);
});

test("Sequelize closes the connection of a transaction whose commit has failed", async () => {
  const sequelize = await sequelizeOn(cluster.url);
  const transaction = await sequelize.transaction();
  sequelize.query(insert(1), { transaction }).catch(() => {});
  await expect(transaction.commit()).rejects.toThrow("still pending");
  expect(Object.values(sequelize.connectionManager.connections)).not.toContain(
    transaction.connection,
  );
});

test("a TypeORM runner waits for another one that is committing", async () => {
  const source = await new BalsaDataSource(cluster.url).initialize();
  onTestFinished(() => source.destroy());
  const committing = gate();
  source.subscribers.push({ beforeTransactionCommit: () => committing.open() });
  const attempt = async (id: number, how: "commitTransaction" | "rollbackTransaction") => {
    const runner = source.createQueryRunner();
    await runner.startTransaction();
    await runner.query(insert(id));
    await runner[how]().finally(() => runner.release());
  };
  await source.transaction(() =>
    Promise.all([
      attempt(1, "commitTransaction"),
      committing.opened.then(() => attempt(2, "rollbackTransaction")),
    ]),
  );
  expect(await ids()).toEqual([1]);
});

test("TypeORM stays usable if a callback ends before its runners", async () => {
  const transaction = await (TOOLS["TypeORM"] as () => Promise<Begin>)();
  let runners: Promise<unknown>[] = [];
  const failed = transaction((outer) => {
    runners = [1, 1, 2, 3].map((id) => outer.manual((inner) => inner.add(id)));
    return Promise.all(runners);
  });
  await expect(failed).rejects.toThrow("UNIQUE");
  await Promise.allSettled(runners);
  const [begun, ended] = [gate(), gate()];
  const left = transaction(async (outer) => {
    runners = [
      outer.manual((inner) =>
        inner
          .add(4)
          .then(begun.open)
          .then(() => ended.opened),
      ),
    ];
    await begun.opened;
  });
  await expect(left).rejects.toThrow("still pending");
  ended.open();
  await expect(runners[0]).rejects.toThrow();
  await transaction((outer) => outer.add(9));
  expect(await ids()).toEqual([9]);
});

test("Sequelize's first call is patched although it is loaded after useCluster", async () => {
  const program = `
    const sqlite3 = require("balsa/sqlite3");
    sqlite3.useCluster("app.db", process.argv[1]);
    const { Sequelize } = require(process.argv[2]);
    const sequelize = new Sequelize({ dialect: "sqlite", dialectModule: sqlite3, storage: "app.db", logging: false });
    const items = sequelize.define("item", {}, { tableName: "item" });
    items.max("id").then((id) => console.log(String(id))).finally(() => sequelize.close());`;
  await db.exec("INSERT INTO item VALUES (9007199254740993)");
  const args = ["-e", program, cluster.url, (await installOrms()).resolve("sequelize")];
  const { stdout } = await promisify(execFile)(process.execPath, args);
  expect(stdout).toBe("9007199254740993\n");
});

test("a bundled Sequelize runs transactions and large aggregates only after guardSequelize", async () => {
  const { outputFiles } = await build({
    entryPoints: [(await installOrms()).resolve("sequelize")],
    external: ["pg-hstore"],
    ...{ bundle: true, minify: true, platform: "node", write: false },
  });
  const bundle = { exports: Object() };
  new Function("module", "require", `${outputFiles?.[0]?.text}`)(
    bundle,
    createRequire(import.meta.url),
  );
  const options = { dialect: "sqlite", dialectModule: sqlite3, logging: false };
  const sequelize = new bundle.exports.Sequelize({ ...options, storage: fileOf(cluster.url) });
  onTestFinished(() => sequelize.close());
  const add = (id: number) => (transaction: object) => sequelize.query(insert(id), { transaction });
  await expect(sequelize.transaction(add(1))).rejects.toThrow("call sqlite3.guardSequelize");
  const items = sequelize.define("item", {}, { tableName: "item", timestamps: false });
  await db.exec("INSERT INTO item VALUES (1), (9007199254740993)");
  for (const name of ["sum", "max"])
    await expect(items[name]("id")).rejects.toThrow("call sqlite3.guardSequelize");
  await expect(
    items.sum("id", { distinct: true, group: ["id"], where: { id: 9007199254740993n } }),
  ).rejects.toThrow("would round");
  const same = items.belongsTo(items, { as: "same", foreignKey: "id", constraints: false });
  await expect(items.sum("item.id", { include: [same] })).rejects.toThrow("would round");
  expect([await items.min("id"), await items.count()]).toEqual([1, 2]);
  expect(await items.findAll({ raw: true })).toEqual([{ id: 1 }, { id: 9007199254740993n }]);
  await db.exec("DELETE FROM item");
  expect(() => sqlite3.guardSequelize(bundle.exports.Sequelize)).toThrow("expects an instance");
  sqlite3.guardSequelize(sequelize);
  const careless = async (transaction: object) => void add(2)(transaction).catch(() => {});
  await expect(sequelize.transaction(careless)).rejects.toThrow("still pending");
  await sequelize.transaction(add(3));
  expect(await ids()).toEqual([3]);
  await db.exec("INSERT INTO item VALUES (9007199254740993)");
  expect(await items.max("id")).toBe(9007199254740993n);
});
