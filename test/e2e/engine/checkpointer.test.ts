/** Tests the writer's background checkpoints during statements, at shutdown, and when they fail. */

import { renameSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { expect, onTestFinished, test, vi } from "vitest";
import { FileSeal } from "../../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import type { EngineSupervisorOptions } from "../../../src/engine/supervisor/engine-supervisor.ts";
import { WalCopier } from "../../../src/engine/writer/checkpointer-client.ts";
import type { Logger } from "../../../src/ports/environment.ts";
import { encodeScript } from "../../../src/wire/statement-codec.ts";
import {
  freshDirectory,
  realEngine,
  until,
  WatchedWriter,
} from "../../engine/support/toy-engine.ts";
import { job, SILENT } from "../../engine/support/toy-processes.ts";
import { PowerCut } from "../../support/faults/power-cut.ts";
import { writeSeed } from "../../support/runner/random.ts";

const ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c)";
const WAL_BYTES_MAX = 4_000_000;
const THREAD = new URL("../../../dist/engine/writer/checkpointer-main.js", import.meta.url);

class Bench {
  readonly dir: string;
  readonly warnings: string[] = [];
  readonly engine;
  one: WatchedWriter;
  #index = 0;

  constructor(options: Partial<EngineSupervisorOptions> = {}) {
    const warn = (facts: object, text: string): void => {
      this.warnings.push(`${text} ${JSON.stringify(facts)}`);
    };
    const logger: Logger = { ...SILENT, warn };
    this.dir = options.dir ?? freshDirectory();
    const given = { dir: this.dir, logger, walBytesMax: WAL_BYTES_MAX, ...options };
    this.engine = realEngine(given);
    this.one = new WatchedWriter(this.engine);
  }

  get bytes(): number {
    return statSync(join(this.dir, "main.db")).size;
  }

  get walBytes(): number {
    return statSync(join(this.dir, "databases/1.db-wal")).size;
  }

  execute(sql: string): void {
    this.#index += 1;
    this.one.writer.execute({
      ...job(this.#index, encodeScript(sql)),
      timeMs: 1_000,
      seed: writeSeed(this.#index),
    });
  }

  async write(sql: string, beforeCommit = (): void => {}): Promise<number> {
    this.execute(sql);
    expect((await this.one.expect("executed")).outcome.kind).toBe("proposal");
    beforeCommit();
    this.one.writer.commit({ index: this.#index, term: 1 });
    await this.one.expect("committed");
    return this.#index;
  }

  /** Commits a new row of the given size. */
  fill(bytes: number): Promise<number> {
    return this.write(`INSERT INTO t (y) VALUES (zeroblob(${bytes}))`);
  }
}

async function begun(options: Partial<EngineSupervisorOptions> = {}): Promise<Bench> {
  const bench = new Bench(options);
  await bench.one.expect("ready");
  await bench.write("CREATE TABLE t (x INTEGER PRIMARY KEY, y)");
  return bench;
}

test("the WAL is copied while the writer is running an endless statement, but the checkpoint is not reported", async () => {
  const bench = await begun();
  const index = await bench.fill(2_500_000);
  bench.execute(`INSERT INTO t SELECT x + 1000, 1 FROM (${ENDLESS} SELECT x FROM c WHERE x < 0)`);
  await until(() => bench.bytes > 2_500_000);
  expect(bench.one.checkpoints).not.toContain(index);
});

test("a writer that is never idle keeps its WAL within its limit", async () => {
  const bench = await begun();
  for (let time = 0; time < 60; time += 1) await bench.fill(300_000);
  await until(() => bench.one.checkpoints.length > 0);
  expect(bench.walBytes).toBeLessThan(4 * WAL_BYTES_MAX);
  expect(bench.warnings).toEqual([]);
});

test("an idle writer completes its checkpoint soon after the background copy finishes", async () => {
  const bench = await begun();
  const index = await bench.fill(2_000_000);
  await until(() => bench.one.checkpoints.includes(index));
});

test("a writer that is closed during a background checkpoint seals the file and leaves no WAL", async () => {
  const bench = await begun();
  for (let time = 0; time < 8; time += 1) await bench.fill(400_000);
  bench.one.writer.close();
  expect((await bench.one.expect("exited")).reason).toBe("closed");
  expect(bench.warnings).toEqual([]);
  expect(new FileSeal(join(bench.dir, "main.db")).check()).toEqual({ kind: "intact" });
});

test("no commit is lost when a writer is killed during a background checkpoint", async () => {
  const bench = await begun();
  let index = 0;
  for (let time = 0; time < 8; time += 1) index = await bench.fill(400_000);
  bench.one.writer.kill();
  await bench.one.expect("exited");
  const two = new WatchedWriter(bench.engine);
  expect((await two.expect("ready")).state.appliedIndex).toBe(index);
  const file = new Database(join(bench.dir, "main.db"), { readonly: true });
  onTestFinished(() => void file.close());
  expect(file.prepare("SELECT count(*) FROM t").pluck().get()).toBe(8);
  expect(file.pragma("integrity_check", { simple: true })).toBe("ok");
});

test("a failed sync in a background checkpoint is reported once, and the writer takes over checkpointing", {
  tags: ["power-cut"],
}, async () => {
  const dir = freshDirectory();
  // SQLite's own syncs use a different system call.
  const cut = new PowerCut(dir, { realSync: false, fail: ["fdatasync:databases/1.db"] });
  for (const [name, value] of Object.entries(cut.environment())) vi.stubEnv(name, value);
  onTestFinished(() => {
    vi.unstubAllEnvs();
    cut.dispose();
  });
  const bench = await begun({ dir });
  for (let time = 0; time < 40; time += 1) await bench.fill(300_000);
  const index = await bench.fill(300_000);
  await until(() => bench.one.checkpoints.includes(index));
  expect(bench.warnings).toEqual([expect.stringMatching(/background checkpointing failed.*EIO/)]);
  bench.one.writer.close();
  expect((await bench.one.expect("exited")).reason).toBe("closed");
  expect(new FileSeal(join(dir, "main.db")).check()).toEqual({ kind: "intact" });
});

test("a background checkpoint quarantines main if its file was replaced by another one", async () => {
  const bench = await begun();
  const path = join(bench.dir, "databases/1.db");
  // Any earlier, the periodic check of the files could reject this write.
  await bench.write("INSERT INTO t (y) VALUES (zeroblob(2500000))", () => {
    renameSync(path, `${path}.old`);
    writeFileSync(path, "");
  });
  bench.execute("INSERT INTO t (y) VALUES (1)");
  expect((await bench.one.expect("executed")).outcome).toMatchObject({
    failure: { code: "DATABASE_REPAIRING" },
  });
  expect(statSync(path).size).toBe(0);
});

test("the checkpoint thread copies the WAL on request, reports failures, and exits when stopped", () => {
  const path = join(freshDirectory(), "main.db");
  const file = new Database(path);
  onTestFinished(() => void file.close());
  for (const pragma of ["journal_mode = WAL", "wal_autocheckpoint = 0"]) file.pragma(pragma);
  file.exec("CREATE TABLE t (x)");
  const left = (): number => {
    const [row] = file.pragma("wal_checkpoint(NOOP)") as { log: number; checkpointed: number }[];
    return (row?.log ?? 0) - (row?.checkpointed ?? 0);
  };
  const copier = new WalCopier({ path: () => path, checkSameFiles: () => true, program: THREAD });
  expect(copier.state).toBe("resting");
  for (let time = 0; time < 3; time += 1) {
    file.exec("INSERT INTO t VALUES (1)");
    expect(left()).toBeGreaterThan(0);
    copier.begin();
    expect(copier.wait(60_000)).toBe(true);
    expect([copier.state, copier.heldPages, left()]).toEqual(["resting", 0, 0]);
  }
  copier.begin();
  expect(copier.stop(60_000)).toBe(true);
  copier.begin();
  expect(copier.state).toBe("resting");
  const lost = new WalCopier({
    path: () => `${path}.none`,
    checkSameFiles: () => true,
    program: THREAD,
  });
  lost.begin();
  expect(lost.wait(60_000)).toBe(true);
  expect([lost.state, lost.reason]).toEqual(["failed", "unable to open database file"]);
  expect(lost.stop(60_000)).toBe(true);
});

test("a writer does not wait for a checkpoint thread that hangs", () => {
  const hangs = "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_000)";
  const program = new URL(`data:text/javascript,${encodeURIComponent(hangs)}`);
  const path = join(freshDirectory(), "main.db");
  const copier = new WalCopier({ path: () => path, checkSameFiles: () => true, program });
  copier.begin();
  copier.begin();
  expect(copier.state).toBe("copying");
  expect(copier.wait(20)).toBe(false);
  expect(copier.stop(20)).toBe(false);
});
