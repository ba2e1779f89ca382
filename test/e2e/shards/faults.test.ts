/**
 * Moves a database under load between two real clusters, and kills the mover or a leader at each
 * step.
 */

import type { Database } from "balsa";
import { connectShards, type MoveProgress, ShardAdmin } from "balsa/shards";
import { TestCluster } from "balsa/testing";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { isSoak } from "../../support/runner/cases.ts";
import { killMoverAt, LEDGER, LedgerLoad, ownersOf } from "./shard-harness.ts";

const STEPS = [
  "copy",
  "freeze",
  "catch-up",
  "receive",
  "release",
  "activate",
  "record",
  "clean-up",
] as const;
const maxPauseMs = 50_000;

type Step = (typeof STEPS)[number];

/** Returns the given steps, or all steps under `make soak`. */
const stepsOr = (...some: Step[]): readonly Step[] => (isSoak ? STEPS : some);

const clusters = {} as Record<"a" | "b", TestCluster>;
let admin: ShardAdmin;
let db: Database;
let from: "a" | "b";
let to: "a" | "b";

beforeAll(async () => {
  for (const name of ["a", "b"] as const)
    clusters[name] = await TestCluster.start({ directConnections: true });
  admin = new ShardAdmin(clusters.a.url, { deadlineMs: 60_000 });
  for (const [name, { endpoints }] of Object.entries(clusters)) await admin.add(name, endpoints);
  db = connectShards(clusters.a.url, { deadlineMs: 60_000, database: "acme" });
  await db.databases.create("acme");
  await db.exec(`${LEDGER}; CREATE TABLE filler AS SELECT randomblob(1100000) AS data`);
}, 120_000);

beforeEach(async () => {
  [from, to] = (await admin.abort("acme")) === "a" ? ["a", "b"] : ["b", "a"];
  await db.exec("DELETE FROM ledger");
});

afterAll(async () => {
  await Promise.all([admin?.close(), db?.close()]);
  await Promise.all(Object.values(clusters).map((cluster) => cluster.stop()));
});

async function expectOwner(shard: string): Promise<void> {
  expect(await ownersOf(admin, "acme")).toEqual([shard]);
  expect(await admin.status()).toMatchObject({ moves: [], problems: [] });
}

test.for(stepsOr("release", "activate"))(
  "a move whose mover dies before the step %s can be aborted and resumed",
  async (step) => {
    const load = new LedgerLoad(db);
    const isCommitted = STEPS.indexOf(step) > STEPS.indexOf("release");
    await killMoverAt(step, clusters.a.url, "acme", to);
    expect((await admin.status()).moves).toEqual([{ database: "acme", from, to }]);
    // The clients do not need an operator to complete a committed move.
    if (isCommitted) await load.progress();
    else {
      expect(await admin.abort("acme")).toBe(from);
      await expectOwner(from);
      await load.progress();
      await killMoverAt(step, clusters.a.url, "acme", to);
    }
    await admin.move("acme", to, { maxPauseMs });
    await expectOwner(to);
    await load.finish();
  },
);

test("a move under load reads only the changed pages while writes wait", async () => {
  const load = new LedgerLoad(db);
  await load.progress();
  const read = new Map<Step, number>();
  let current: Step = "copy";
  await admin.move("acme", to, {
    maxPauseMs,
    onProgress: ({ step }) => {
      current = step;
    },
    onCopyProgress: ({ bytes }) => read.set(current, Math.max(bytes, read.get(current) ?? 0)),
  });
  await load.finish();
  expect(read.get("copy")).toBeGreaterThan(1_000_000);
  expect(read.get("catch-up") ?? 0).toBeLessThan(200_000);
});

test("writes resume by themselves if the mover dies while they wait", async () => {
  const load = new LedgerLoad(db);
  await killMoverAt("release", clusters.a.url, "acme", to, 2_000);
  await load.finish();
  expect(await ownersOf(admin, "acme")).toEqual([from]);
});

test.for([
  ...stepsOr("release").map((step) => ["source", step]),
  ...stepsOr("receive").map((step) => ["target", step]),
])("a move completes when the %s's leader dies in the step %s", async ([side, at]) => {
  const cluster = clusters[side === "source" ? from : to];
  const leader = await cluster.ready(60_000);
  const load = new LedgerLoad(db);
  let killed: Promise<void> | undefined;
  const onProgress = ({ step }: MoveProgress) => {
    // The step's request is on its way by then.
    if (step === at) killed = new Promise((resolve) => setTimeout(() => resolve(leader.kill()), 2));
  };
  await admin.move("acme", to, { maxPauseMs, onProgress });
  await expect(killed).resolves.toBeUndefined();
  await load.finish();
  leader.start();
  await expectOwner(to);
});

test.for(stepsOr("release", "activate"))(
  "a second mover that starts at the step %s leaves one owner",
  async (at) => {
    const load = new LedgerLoad(db);
    const outcomeOf = (move: Promise<void>) =>
      move.then(
        () => "moved",
        (error: Error) => error.message,
      );
    let second: Promise<string> | undefined;
    const onProgress = ({ step }: MoveProgress) => {
      if (step === at) second = outcomeOf(admin.move("acme", to, { maxPauseMs }));
    };
    expect(await outcomeOf(admin.move("acme", to, { maxPauseMs, onProgress }))).toMatch(
      /^moved$|another move has taken over/,
    );
    expect(await second).toBe("moved");
    await expectOwner(to);
    await load.finish();
  },
);

test("the nodes of each cluster end with the same data", async () => {
  for (const cluster of Object.values(clusters)) {
    await cluster.ready(60_000);
    await expect(cluster.assertIdentical()).resolves.toBeUndefined();
  }
});
