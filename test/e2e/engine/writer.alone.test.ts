/** Tests the writer process: result order, kills, locking and faults. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { expect, onTestFinished, test } from "vitest";
import {
  freshDirectory,
  hasOpen,
  isGone,
  toyEngine,
  until,
  WatchedWriter,
} from "../../engine/support/toy-engine.ts";
import { command, job } from "../../engine/support/toy-processes.ts";
import { writeSeed } from "../../support/runner/random.ts";

const ENDLESS =
  "INSERT INTO t WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) " +
  "SELECT x FROM c WHERE x < 0";

test("a writer executes, commits and applies entries, and returns results in order", async () => {
  const engine = toyEngine();
  const one = new WatchedWriter(engine);
  expect((await one.expect("ready")).state).toMatchObject({
    appliedIndex: 0,
    appliedTerm: 0,
    timeMs: 0,
  });
  one.execute(1, "CREATE TABLE t (x)");
  one.execute(2, "INSERT INTO nowhere VALUES (1)");
  one.writer.commit({ index: 1, term: 3 });
  one.writer.apply([command(2, "INSERT INTO t VALUES (1)"), command(3, "DELETE FROM t", 4)]);
  const [did, failed, committed, applied] = [
    await one.expect("executed"),
    await one.expect("executed"),
    await one.expect("committed"),
    await one.expect("applied"),
  ];
  expect(did.id).toBe(1);
  expect(did.outcome.kind === "proposal" && Buffer.from(did.outcome.payload).toString()).toBe(
    "CREATE TABLE t (x)",
  );
  expect(did.outcome.kind === "proposal" && Buffer.from(did.outcome.result).toString()).toBe(
    "did 1",
  );
  expect(failed.outcome).toMatchObject({ kind: "failure", failure: { code: "SQLITE_ERROR" } });
  expect(committed.last).toEqual({ index: 1, term: 3 });
  expect(applied).toMatchObject({ last: { index: 3, term: 4 }, mismatch: null });
  one.writer.close();
  expect((await one.expect("exited")).reason).toBe("closed");
});

test("a writer with too much uncommitted work returns new writes unexecuted until the next COMMIT", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  const outcomeOf = async (id: number, sql: string) => {
    one.execute(id, sql);
    return (await one.expect("executed")).outcome.kind;
  };
  expect(await outcomeOf(1, "CREATE TABLE t (x)")).toBe("proposal");
  const slow = ENDLESS.replace("FROM c)", "FROM c LIMIT 1000000)");
  let id = 2;
  while (id < 200 && (await outcomeOf(id, slow)) === "proposal") id += 1;
  expect(await outcomeOf(200, "INSERT INTO t VALUES (1)")).toBe("needsCommit");
  one.writer.commit({ index: id - 1, term: 1 });
  await one.expect("committed");
  expect(await outcomeOf(201, "INSERT INTO t VALUES (1)")).toBe("proposal");
});

test("every field of a job, a result and a mismatch is preserved when sent between processes", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  const facts = {
    session: 2 ** 52 + 1,
    sequence: 3,
    acknowledgedThrough: 2,
    timeMs: 1.7e12,
    seed: writeSeed(0xffff_ffff),
  };
  one.writer.execute({ ...job(2 ** 40 + 5, ""), ...facts });
  const { id, outcome } = await one.expect("executed");
  expect(id).toBe(2 ** 40 + 5);
  expect(outcome).toMatchObject({ kind: "answer", index: 7 });
  const result = outcome.kind === "answer" ? Buffer.from(outcome.result).toString() : "";
  expect(JSON.parse(result)).toEqual({ ...facts, seed: facts.seed.toJSON() });
  one.writer.apply([{ index: 1, term: 666, kind: "noop", payload: new Uint8Array(0) }]);
  const { mismatch } = await one.expect("applied");
  expect(mismatch).toEqual({ index: 1, expected: 1, found: 2, detail: "an injected difference" });
});

test("thousands of concurrent jobs, including one of 8 MB, complete in order", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  one.execute(1, "CREATE TABLE t (x)");
  const large = `INSERT INTO t VALUES ('${"x".repeat(8_000_000)}')`;
  for (let id = 2; id <= 3_000; id += 1) {
    one.execute(id, id === 1_500 ? large : `INSERT INTO t VALUES (${id})`);
  }
  for (let id = 1; id <= 3_000; id += 1) {
    const { id: answered, outcome } = await one.expect("executed");
    expect(answered).toBe(id);
    expect(outcome.kind).toBe("proposal");
    if (id !== 1_500 || outcome.kind !== "proposal") continue;
    expect(Buffer.from(outcome.payload).equals(Buffer.from(large))).toBe(true);
  }
});

test("an endless statement does not delay the result of the preceding job", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  one.execute(1, "CREATE TABLE t (x)");
  for (let id = 2; id <= 40; id += 1) one.execute(id, `INSERT INTO t VALUES (${id})`);
  one.execute(41, ENDLESS);
  for (let id = 1; id <= 40; id += 1) expect((await one.expect("executed")).id).toBe(id);
});

test("the node sees how much CPU time an endless statement has used", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  one.execute(1, "CREATE TABLE t (x)");
  one.execute(2, ENDLESS);
  expect(one.writer.busyMs).toBe(0);
  await expect.poll(() => one.writer.busyMs).toBeGreaterThan(100);
});

test("a new writer sees the last commit after its predecessor was killed during an endless INSERT", async () => {
  const engine = toyEngine();
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  one.execute(1, "CREATE TABLE t (x); INSERT INTO t VALUES (1)");
  one.writer.commit({ index: 1, term: 1 });
  await one.expect("executed");
  await one.expect("committed");
  one.execute(2, "INSERT INTO t VALUES (2)");
  one.execute(3, ENDLESS);
  await one.expect("executed");
  one.writer.kill();
  one.writer.kill();
  expect((await one.expect("exited")).reason).toBe("killed by its node");
  const two = new WatchedWriter(engine);
  expect((await two.expect("ready")).state.appliedIndex).toBe(1);
  two.execute(1, "CREATE TABLE only_one AS SELECT 1 / (count(*) = 1) AS x FROM t");
  two.writer.commit({ index: 2, term: 1 });
  expect((await two.expect("executed")).outcome.kind).toBe("proposal");
});

test("a new writer waits until the old one has exited", async () => {
  const engine = toyEngine();
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  one.execute(1, "CREATE TABLE t (x)");
  const two = new WatchedWriter(engine);
  await until(() => hasOpen(two.writer.pid, "writer.lock"));
  await one.expect("executed");
  // The old writer runs for longer than the new one needs to start.
  for (let n = 0; n < 300; n += 1) {
    one.execute(2 + n, "");
    await one.expect("executed");
  }
  one.writer.commit({ index: 1, term: 1 });
  await one.expect("committed");
  expect(two.events).toEqual([]);
  one.writer.kill();
  await one.expect("exited");
  expect((await two.expect("ready")).state.appliedIndex).toBe(1);
});

test("a writer that cannot acquire the lock fails and reports why", async () => {
  const engine = toyEngine({ lockWaitMs: 30 });
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  const two = new WatchedWriter(engine);
  expect((await two.expect("exited")).reason).toMatch(/another writer still holds .*writer.lock/);
});

test("a fault terminates the writer process, and the node receives the reason", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  one.execute(1, "fault");
  one.execute(2, "SELECT 1");
  expect((await one.expect("exited")).reason).toBe("SQLITE_FULL: disk full");
});

test("a writer's exit reason includes the signal that crashed it or the error that kept it from starting", async () => {
  const one = new WatchedWriter(toyEngine());
  await one.expect("ready");
  one.execute(1, "crash");
  expect((await one.expect("exited")).reason).toMatch(/SIGABRT/);
  const two = new WatchedWriter(toyEngine({ command: ["/no/such/program"] }));
  expect((await two.expect("exited")).reason).toMatch(/cannot start a writer process.*ENOENT/);
  const command = [process.execPath, "-e", "throw new Error('no luck')"];
  const three = new WatchedWriter(toyEngine({ command }));
  expect((await three.expect("exited")).reason).toMatch(/exit code 1: .*no luck/s);
});

test("the standby process takes over from a killed writer, is then replaced, and exits with the node", async () => {
  const engine = toyEngine();
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  // The first standby process became the first reader.
  await until(() => engine.reservePid !== 0 && !engine.readers.pids.includes(engine.reservePid));
  const reserve = engine.reservePid;
  one.writer.kill();
  const two = new WatchedWriter(engine);
  expect(two.writer.pid).toBe(reserve);
  await two.expect("ready");
  await until(() => engine.reservePid !== 0);
  process.kill(engine.reservePid, "SIGKILL");
  await until(() => engine.reservePid === 0);
  await until(() => engine.reservePid !== 0);
  const last = engine.reservePid;
  two.writer.close();
  await two.expect("exited");
  await new Promise<void>((resolve) => engine.readers.close(resolve));
  expect(isGone(last)).toBe(true);
});

test("child processes ignore signals sent to their process group", async () => {
  const engine = toyEngine();
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.kill(one.writer.pid, signal);
    one.execute(1, "");
    expect((await one.expect("executed")).outcome.kind).toBe("answer");
  }
});

test("child processes that are running endless queries exit when their node is killed", async () => {
  const parent = spawn(
    process.execPath,
    [
      "--import",
      "tsx",
      fileURLToPath(new URL("../../engine/support/doomed-node.ts", import.meta.url)),
      freshDirectory(),
    ],
    { stdio: ["ignore", "pipe", "inherit"] },
  );
  onTestFinished(() => void parent.kill("SIGKILL"));
  const [line] = (await once(parent.stdout, "data")) as [Buffer];
  const pids = JSON.parse(line.toString()) as number[];
  // The writer, the reader and the standby process.
  expect(pids).toHaveLength(3);
  expect(pids.some(isGone)).toBe(false);
  parent.kill("SIGKILL");
  await until(() => pids.every(isGone));
});
