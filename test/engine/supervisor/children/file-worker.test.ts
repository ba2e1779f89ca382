/** Tests that a file worker contains a check that is too costly or crashes. */

import { dirname } from "node:path";
import { serialize } from "node:v8";
import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { POKED } from "../../../../src/engine/shared/ipc/frames.ts";
import { FROM_FILE_WORKER } from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import { checkFile } from "../../../../src/engine/supervisor/children/check-file.ts";
import type { ChildEvents } from "../../../../src/engine/supervisor/children/child-process.ts";
import {
  type Budget,
  ProcessFileWorker,
  withFileWorker,
} from "../../../../src/engine/supervisor/children/file-worker-client.ts";
import { freshPath } from "../../support/engine-harness.ts";
import { addColumn, COSTLY_COLUMN } from "../../support/file-faults.ts";

function fileWithRows(): string {
  const path = freshPath();
  new Database(path)
    .exec(
      "CREATE TABLE t AS WITH c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 20000) SELECT n FROM c",
    )
    .close();
  return path;
}

test.each<[string, Partial<Budget>]>([
  ["CPU time", { cpuMs: 150, cpuMsPerMiB: 0 }],
  ["memory", { memoryBytes: 1024 * 1024 }],
])(
  "a check that exceeds its %s budget is aborted, and the next check succeeds",
  async (what, budget) => {
    const [costly, plain] = [fileWithRows(), fileWithRows()];
    addColumn(costly, COSTLY_COLUMN);
    await withFileWorker({ dir: dirname(costly), extensions: [], budget }, async (worker) => {
      const reason = expect.stringContaining(`of ${what}`);
      expect(await checkFile(worker, { path: costly, check: "quick_check" })).toEqual({
        kind: "unchecked",
        reason,
      });
      expect(await worker.run("inspectFile", { path: plain, check: "quick_check" })).toMatchObject({
        kind: "intact",
      });
    });
  },
);

/** Starts a check in a fake process, which exits when it is killed. */
function startCheck() {
  let events: ChildEvents | undefined;
  const worker = new ProcessFileWorker((given) => {
    events = given;
    return { send() {}, poke() {}, kill: given.exited };
  });
  const check = checkFile(worker, { path: freshPath(), check: "quick_check" });
  const ready = () => events?.frame(FROM_FILE_WORKER.ready, 0, new Uint8Array(0));
  return { worker, check, ready, exit: (why: string) => events?.exited(why) };
}

test("a check that crashes its process leaves the file unchecked", async () => {
  const { check, ready, exit } = startCheck();
  ready();
  exit("signal SIGSEGV");
  expect(await check).toEqual({ kind: "unchecked", reason: "signal SIGSEGV" });
});

test("a file is not blamed if the process does not start, or if the worker is closed", async () => {
  const failed = startCheck();
  failed.exit("cannot start");
  await expect(failed.check).rejects.toThrow("cannot start");
  const closed = startCheck();
  closed.ready();
  void closed.worker.kill("the node is closing");
  await expect(closed.check).rejects.toThrow("the node is closing");
});

test("a roll-forward has a higher memory limit, and what it leaves behind does not count against a check", async () => {
  let events: ChildEvents | undefined;
  const worker = new ProcessFileWorker((given) => {
    events = given;
    return { send() {}, poke() {}, kill: given.exited };
  });
  const isAbandoned = async (extraMs: number, gibibytes: number) => {
    const result = worker.attempt("endRollForward", "", 0, extraMs);
    events?.frame(FROM_FILE_WORKER.ready, 0, new Uint8Array(0));
    events?.frame(POKED, gibibytes * 1024 * 1024, new Uint8Array(8));
    events?.frame(FROM_FILE_WORKER.done, 0, serialize(undefined));
    return (await result) !== undefined;
  };
  expect([await isAbandoned(1, 3), await isAbandoned(0, 3)]).toEqual([false, false]);
  expect([await isAbandoned(1, 5), await isAbandoned(0, 3)]).toEqual([true, true]);
});

test("a job's progress renews its CPU time", async () => {
  const isAbandoned = async (reportsProgress: boolean) => {
    let events: ChildEvents | undefined;
    const worker = new ProcessFileWorker((given) => {
      events = given;
      return { send() {}, poke() {}, kill: given.exited };
    });
    const result = worker.attempt("openRound", null, 0);
    events?.frame(FROM_FILE_WORKER.ready, 0, new Uint8Array(0));
    for (const cpuMs of [0, 1_500, 3_000]) {
      events?.frame(POKED, 0, new Uint8Array(Float64Array.of(cpuMs).buffer));
      if (reportsProgress) events?.frame(FROM_FILE_WORKER.progress, 0, serialize(null));
    }
    events?.frame(FROM_FILE_WORKER.done, 0, serialize(undefined));
    return (await result) !== undefined;
  };
  expect([await isAbandoned(true), await isAbandoned(false)]).toEqual([false, true]);
});
