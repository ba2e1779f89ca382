/**
 * Tests that a database's suspects, which a tenant can create at will, do not hold up the jobs of
 * other databases.
 */

import { expect, onTestFinished, test, vi } from "vitest";
import { withResolvers } from "../../../src/std/with-resolvers.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { LocalJobDatabase } from "./local-database.ts";

const EVENTUALLY = { timeout: 20_000 };

/** Creates a database whose handlers run until the test finishes them. */
async function tenant(name: string) {
  const local = new LocalJobDatabase(name);
  const jobs = new Jobs(local.db, { onError: () => {} });
  await jobs.createTables();
  const started: ((value?: unknown) => void)[] = [];
  jobs.work("mail", { concurrency: 5 }, () => new Promise((finish) => started.push(finish)));
  onTestFinished(() => {
    for (const finish of started) finish();
    return jobs.stop({ graceMs: 0 });
  });
  const start = async (losses: number) => {
    const { length } = started;
    await local.db
      .prepare("INSERT INTO db_job (name, losses) VALUES ('mail', :losses)")
      .run({ losses });
    return vi.waitUntil(() => started[length], EVENTUALLY);
  };
  return { local, started, start };
}

test("an isolated job neither waits for the jobs of another database nor stops them", async () => {
  const [hostile, honest] = [await tenant("hostile"), await tenant("honest")];
  await honest.start(0);
  await hostile.start(30);
  await honest.start(0);
  expect([hostile.started.length, honest.started.length]).toEqual([1, 2]);
});

test("a suspect whose outcome takes long to record passes its turn on", async () => {
  const [hostile, honest] = [await tenant("hostile"), await tenant("honest")];
  const finish = await hostile.start(30);
  const { promise: slow, resolve } = withResolvers<void>();
  hostile.local.beforeBatch = () => slow;
  finish();
  await honest.start(2).finally(resolve);
  expect(honest.started).toHaveLength(1);
});
