/**
 * Tests that common shapes of transactions are serializable with row locks, and fail only in a
 * deadlock between writes. The soak also shows that none fails with the database's lock.
 */

import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import {
  LOCKINGS,
  replay,
  runShape,
  type ShapeRunOptions,
} from "../../support/histories/shape-runs.ts";
import { CONTENT, SCHEMA, SHAPES, type Shape } from "../../support/histories/transaction-shapes.ts";
import { cases, isSoak, seed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";

const CALLERS = cases(64, 16);
/** Hundreds of clients in one process are slow, which must not look like a failure of the node. */
const PATIENT = { deadlineMs: 40_000, totalMs: 40_000, idleMs: 30_000, silenceMs: 30_000 };
const ARGS = ["--write-deadline-ms", "--transaction-total-ms", "--transaction-idle-ms"].flatMap(
  (flag) => [flag, "40000"],
);

let cluster: TestCluster;
const clients: Database[] = [];
let databases = 0;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1, directConnections: true, args: ARGS });
});
afterAll(() => cluster?.stop());

/** Runs a shape in a new database, with a client for each caller. */
async function runInNewDatabase(shape: Shape, locking: ShapeRunOptions["locking"]) {
  databases += 1;
  const name = `shape-${databases}`;
  const client = (at: number) => (clients[at] ??= cluster.connect(PATIENT));
  await client(0).databases.create(name);
  const plain = client(0).database(name);
  await plain.exec(SCHEMA);
  const length = shape.callers ?? CALLERS;
  const callers = Array.from({ length }, (_, at) => client(at + 1).database(name));
  await Promise.all(callers.map((db) => db.ready()));
  const total = Math.max(length, shape.isLong ? cases(160) : cases(1_600));
  const hasMore = (begun: number) => begun < total;
  const run = await runShape(shape, { locking, callers, plain, random: randomOf(seed), hasMore });
  return { ...run, content: await Promise.all(CONTENT.map((sql) => plain.prepare(sql).all())) };
}

describe.each(isSoak ? LOCKINGS : (["rows"] as const))("with locking: %s", (locking) => {
  test.each(Object.entries(SHAPES))(
    "the shape %s has the results of a serial run, and no avoidable failure",
    async (_, shape) => {
      const { transactions, failures, history, content } = await runInNewDatabase(shape, locking);
      const allowed = locking === "rows" && shape.mayDeadlock ? ["deadlock", "conflict"] : [];
      expect.soft(Object.entries(failures).filter(([kind]) => !allowed.includes(kind))).toEqual([]);
      expect(content).toEqual(replay(history));
      expect(transactions).toBeGreaterThan(0);
    },
  );
});

test("the serial run rejects a history whose commits are in the wrong order", async () => {
  const { history } = await runInNewDatabase(SHAPES["counter"] as Shape, "rows");
  const reversed = history.map((commit) => ({ ...commit, index: -commit.index }));
  expect(() => replay(reversed)).toThrow("strictly deep-equal");
});
