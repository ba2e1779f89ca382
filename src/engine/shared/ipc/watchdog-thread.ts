/**
 * The watchdog thread of a child process, which blocks on a read from the watchdog pipe.
 *
 * End of file means that the node has exited, so the process kills itself, even during an endless
 * query.
 * The node sends a double (a "poke") when the main thread has been busy for a long time. This
 * thread then flushes the outbox, and sends a frame with the process's memory use, CPU time and
 * activity. A poke other than 0 is the id of a job to interrupt.
 */

import { readSync } from "node:fs";
import { createRequire } from "node:module";
import { workerData } from "node:worker_threads";
import type Database from "better-sqlite3";
import { HELD_BYTES, LOCK, WATCHDOG_FD, type WatchdogData, writeAll } from "./child-channel.ts";
import { FRAME_HEADER_BYTES, POKED, writeFrameHeader } from "./frames.ts";
import { RunningJob } from "./running-job.ts";

const LOCK_ATTEMPTS = 10;
const DOUBLE_BYTES = 8;

/**
 * SQLite forgets an interrupt that arrives between two statements, so it is repeated this often, a
 * millisecond apart.
 */
const INTERRUPTS = 20;

const { control, bytes, activity, job, hooksPath } = workerData as WatchdogData;
const running = new RunningJob(job);
let interrupter: Database.Statement<[bigint]> | undefined;

function interrupt(id: number): void {
  if (interrupter === undefined) {
    const database = createRequire(import.meta.url)("better-sqlite3")(":memory:");
    database.loadExtension(hooksPath, "balsa_interrupter_init");
    interrupter = database.prepare("SELECT balsa_interrupt(?)");
  }
  const pause = new Int32Array(new SharedArrayBuffer(4));
  for (let count = 0; count < INTERRUPTS; count += 1) {
    if (!running.interrupt(id, (handle) => interrupter?.get(handle))) return;
    Atomics.wait(pause, 0, 0, 1);
  }
}

function watch(): void {
  const pokes = new Float64Array(8);
  const payloadBytes = DOUBLE_BYTES + activity.byteLength;
  const poked = Buffer.alloc(FRAME_HEADER_BYTES + payloadBytes);
  while (readSync(WATCHDOG_FD, pokes.fill(0)) > 0) {
    const stopped = pokes.findLast((poke) => poke !== 0);
    if (stopped !== undefined) interrupt(stopped);
    if (!tryLock()) continue;
    writeAll(bytes, Atomics.load(control, HELD_BYTES));
    const id = Math.ceil(process.memoryUsage.rss() / 1024);
    writeFrameHeader(poked, 0, { type: POKED, id, payloadBytes });
    const { user, system } = process.cpuUsage();
    for (const [at, value] of [(user + system) / 1_000, ...activity].entries())
      poked.writeDoubleLE(value, FRAME_HEADER_BYTES + at * DOUBLE_BYTES);
    writeAll(poked, poked.length);
    Atomics.store(control, HELD_BYTES, 0);
    Atomics.store(control, LOCK, 0);
    Atomics.notify(control, LOCK);
  }
}

/** Tries to lock the outbox. This fails while the main thread is flushing it. */
function tryLock(): boolean {
  for (let attempt = 0; attempt < LOCK_ATTEMPTS; attempt += 1) {
    if (Atomics.compareExchange(control, LOCK, 0, 1) === 0) return true;
    Atomics.wait(control, LOCK, 1, 1);
  }
  return false;
}

try {
  watch();
} finally {
  process.kill(process.pid, "SIGKILL");
}
