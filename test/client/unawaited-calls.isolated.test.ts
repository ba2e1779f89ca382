/** Tests that a transaction commits only if its function has waited for every call. */

import { spawnSync } from "node:child_process";
import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import { gate } from "../support/runner/gate.ts";
import { insert, TransactionCluster } from "./transaction-cluster.ts";

let cluster: TransactionCluster;
let db: Database;
let listeners: number;
const ignore = () => {};

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(1);
  db = connect({ endpoints: cluster.endpoints });
  process.on("unhandledRejection", ignore);
  listeners = process.listenerCount("unhandledRejection");
});
afterEach(async () => {
  await db.close();
  cluster.stop();
  expect(process.listenerCount("unhandledRejection")).toBe(listeners);
  process.off("unhandledRejection", ignore);
});

/** Sends a statement that the node rejects. No other step may be on its way. */
function fail(tx: Transaction): Promise<unknown> {
  cluster.answerStep = (id, stream) => {
    cluster.answerStep = () => false;
    stream.fail(id, "SQLITE_CONSTRAINT_CHECK");
    return true;
  };
  return insert(tx);
}

const detach = (run: () => Promise<unknown>) => void (async () => await run())();

type Body = (tx: Transaction) => Promise<unknown>;

const CARELESS: [what: string, message: string, body: Body][] = [
  ["a statement is pending", "still pending", async (tx) => void insert(tx)],
  [
    "a nested statement begins late",
    "still pending",
    (tx) => tx.transaction(async (inner) => detach(() => insert(inner).then(() => insert(inner)))),
  ],
  [
    "a statement begins some microtasks after the return",
    "still pending",
    async (tx) => {
      await insert(tx);
      detach(async () => {
        for (let count = 0; count < 100; count += 1) await null;
        await insert(tx);
      });
    },
  ],
  [
    "a failure has no handler",
    "not handled",
    (tx) => {
      void fail(tx);
      return insert(tx);
    },
  ],
  [
    "a failure is wrapped by a detached function",
    "not handled",
    async (tx) => {
      detach(() => fail(tx).catch(() => Promise.reject(new Error("wrapped"))));
      await insert(tx);
      await insert(tx);
    },
  ],
  [
    "a detached function throws before it reaches the client",
    "not handled",
    async (tx) => {
      await insert(tx);
      detach(async () => JSON.parse("{"));
    },
  ],
  [
    "a detached function passes an invalid value",
    "not handled",
    async (tx) => {
      detach(async () => tx.sql`DELETE FROM t WHERE n = ${undefined as never}`);
      await insert(tx);
    },
  ],
  [
    "a refused write through the outer client has no handler",
    "not handled",
    async (tx) => {
      await insert(tx);
      void db.exec("DELETE FROM t");
    },
  ],
  [
    "a write is built and never run",
    'built "DELETE FROM t WHERE n = ?"',
    async (tx) => {
      await tx.sql`DELETE FROM t WHERE n = ${1}`;
      tx.sql`DELETE FROM t WHERE n = ${2}`;
    },
  ],
  [
    "a copy of a write is never run",
    "never ran it",
    async (tx) => {
      await insert(tx);
      tx.sql`DELETE FROM t RETURNING n`.pluck();
    },
  ],
];

test.each(CARELESS)("a transaction is rolled back if %s", async (_, message, body) => {
  await expect(db.transaction(body, { retries: 3 })).rejects.toMatchObject({
    code: "INVALID_ARGUMENT",
    outcome: "not-applied",
    message: expect.stringContaining(message),
  });
  expect([cluster.steps.at(-1), cluster.begins]).toEqual(["rollback", 1]);
});

const CAREFUL: [what: string, body: Body][] = [
  ["a failure is caught", (tx) => fail(tx).catch(ignore)],
  ["a failure is settled beside other calls", (tx) => Promise.allSettled([fail(tx), insert(tx)])],
  [
    "an earlier statement has succeeded without being awaited",
    (tx) => {
      void insert(tx);
      return tx.exec("DELETE FROM t");
    },
  ],
  [
    "a read or a fragment is built and never used",
    (tx) => {
      [
        tx.sql`SELECT 1`,
        tx.sql`AND n = 1`,
        tx.sql`replace(n, 1, 2)`,
        tx.prepare("DELETE FROM t"),
      ].forEach(ignore);
      return insert(tx);
    },
  ],
  [
    "writes run in a batch, as copies or inside other queries",
    async (tx) => {
      await tx.batch([tx.sql`DELETE FROM t`, { ...tx.sql`DELETE FROM u` }]);
      await tx.sql`DELETE FROM t RETURNING n`.raw().run();
      await tx.sql`${tx.sql`DELETE FROM t`} WHERE n = ${1}`;
    },
  ],
  [
    "a nested transaction that was rolled back has left work undone",
    async (tx) => {
      const nested = tx.transaction(async (inner) => {
        inner.sql`DELETE FROM t`;
        await Promise.all([
          fail(inner),
          insert(inner).then(() => insert(inner).then(() => insert(inner))),
        ]);
      });
      await expect(nested).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_CHECK" });
    },
  ],
];

test.each(CAREFUL)("a transaction commits if %s", async (_, body) => {
  await db.transaction(body);
  expect(cluster.steps.at(-1)).toBe("commit");
});

test("another request's unhandled rejection does not stop a transaction that has caught a failure", async () => {
  const [caught, rejected] = [gate(), gate()];
  const transaction = db.transaction(async (tx) => {
    await fail(tx).catch(caught.open);
    await rejected.opened;
  });
  await caught.opened;
  process.once("unhandledRejection", rejected.open);
  void Promise.reject(new Error("unrelated"));
  await transaction;
  expect(cluster.steps.at(-1)).toBe("commit");
});

test.each([
  ["throw", "", 1, ""],
  ["throw", 'process.on("uncaughtException", console.error);', 0, "lost"],
  ["warn", "", 0, "lost"],
])(
  "an unhandled rejection keeps its effect with --unhandled-rejections=%s %s",
  (mode, setup, status, out) => {
    const module = new URL("../../src/client/tracking/unseen-failure.ts", import.meta.url);
    const program = `
    ${setup}
    const { UnseenFailure: OfOtherCopy } = await import("${module}?copy");
    new OfOtherCopy().open(() => false);
    const unseen = new (await import("${module}")).UnseenFailure();
    let context = "";
    unseen.open(() => context === "own");
    Promise.reject(new Error("unrelated"));
    for (const _ of [1, 2]) await new Promise(setImmediate);
    context = "own";
    Promise.reject(new Error("lost"));
    setImmediate(() => process.stdout.write(unseen.found.reason.message));`;
    const flags = ["--import", "tsx", `--unhandled-rejections=${mode}`, "--input-type=module"];
    const child = spawnSync(process.execPath, [...flags, "-e", program], { encoding: "utf8" });
    expect(child).toMatchObject({
      status,
      stdout: out,
      stderr: expect.stringContaining("Error: unrelated"),
    });
  },
);
