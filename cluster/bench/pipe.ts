/**
 * Round trips through the pipes to child processes, without SQLite:
 * `npx tsx cluster/bench/pipe.ts`, after a build.
 *
 * Toy children answer at once.
 */

import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { EngineSupervisor } from "../../src/engine/supervisor/engine-supervisor.ts";
import { job, SILENT, TOY } from "../../test/engine/support/toy-processes.ts";

const SECONDS = 2;

type RoundTrip = (done: () => void) => void;

/** Keeps `callers` round trips under way for a while. */
function measure(
  callers: number,
  start: RoundTrip,
): Promise<{ perSecond: number; p50: number; p99: number }> {
  return new Promise((resolve) => {
    const took: number[] = [];
    const beganMs = performance.now();
    let underWay = callers;
    const next = (): void => {
      const sentMs = performance.now();
      start(() => {
        const nowMs = performance.now();
        took.push(nowMs - sentMs);
        if (nowMs - beganMs < SECONDS * 1_000) return next();
        underWay -= 1;
        if (underWay > 0) return;
        took.sort((a, b) => a - b);
        const at = (part: number): number => took[Math.floor(took.length * part)] ?? 0;
        const perSecond = (took.length * 1_000) / (nowMs - beganMs);
        resolve({ perSecond, p50: at(0.5), p99: at(0.99) });
      });
    };
    for (let n = 0; n < callers; n += 1) next();
  });
}

async function report(name: string, start: RoundTrip): Promise<void> {
  for (const callers of [1, 16, 64, 256]) {
    const { perSecond, p50, p99 } = await measure(callers, start);
    const rate = Math.round(perSecond).toLocaleString("en");
    console.log(
      `${name}, ${callers} callers: ${rate}/s, p50 ${p50.toFixed(3)} ms, p99 ${p99.toFixed(3)} ms`,
    );
  }
}

function pssMiB(pid: number): string {
  const text = readFileSync(`/proc/${pid}/smaps_rollup`, "utf8");
  return (Number(/^Pss:\s+(\d+)/m.exec(text)?.[1] ?? 0) / 1_024).toFixed(0);
}

/** Time from openWriter to ready after a kill, with and without a process in reserve. */
async function replacements(engine: EngineSupervisor, old: { kill(): void }): Promise<void> {
  for (const name of ["reserve", "cold"]) {
    const beganMs = performance.now();
    await new Promise<void>((resolve) => {
      const ignore = (): void => undefined;
      const quiet = { executed: ignore, applied: ignore, committed: ignore, exited: ignore };
      const events = {
        ...quiet,
        checkpointed: ignore,
        settings: ignore,
        changed: ignore,
        spaceUsed: () => {},
        memoryUsed: ignore,
      };
      const writer = engine.openWriter({ ...events, ready: () => resolve() });
      old.kill();
      old = writer;
    });
    console.log(`a writer replaced, ${name}: ${(performance.now() - beganMs).toFixed(0)} ms`);
  }
}

async function main(): Promise<void> {
  const dir = mkdtempSync(join(tmpdir(), "balsa-pipe-"));
  const engine = new EngineSupervisor({ dir, logger: SILENT, command: TOY, readersMin: 2 });
  const waiting: (() => void)[] = [];
  let nextJob = 1;
  const writer = await new Promise<ReturnType<EngineSupervisor["openWriter"]>>((resolve) => {
    const opened = engine.openWriter({
      ready: () => resolve(opened),
      executed: () => waiting.shift()?.(),
      applied: () => undefined,
      committed: () => undefined,
      checkpointed: () => undefined,
      changed: () => undefined,
      settings: () => undefined,
      spaceUsed: () => {},
      memoryUsed: () => undefined,
      exited: () => undefined,
    });
  });
  await report("writer", (done) => {
    waiting.push(done);
    writer.execute(job(nextJob++, ""));
  });
  const statement = Buffer.from("SELECT 1");
  const limits = { deadlineMs: 10_000, window: Number.POSITIVE_INFINITY };
  await report("two readers", (done) => {
    engine.readers.query(statement, limits, { chunk: () => done(), failed: () => done() });
  });
  const pids = { node: process.pid, writer: writer.pid, reserve: engine.reservePid };
  for (const [name, pid] of Object.entries(pids)) console.log(`PSS ${name}: ${pssMiB(pid)} MiB`);
  for (const pid of engine.readers.pids) console.log(`PSS reader: ${pssMiB(pid)} MiB`);
  await replacements(engine, writer);
  engine.readers.close(() => {
    rmSync(dir, { recursive: true });
    process.exit();
  });
}

await main();
