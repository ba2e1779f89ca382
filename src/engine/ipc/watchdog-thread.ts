/**
 * The watchdog thread of a child process, which blocks on a read from the watchdog pipe.
 *
 * End of file means that the node has exited, so the process kills itself, even during an endless query.
 * The node sends a byte (a "poke") when the main thread has been busy for a long time. This thread then flushes the outbox,
 * and sends a frame with the process's memory use, CPU time and activity.
 */

import { readSync } from "node:fs";
import { workerData } from "node:worker_threads";
import { HELD_BYTES, LOCK, type Outbox, WATCHDOG_FD, writeAll } from "./child-channel.ts";
import { FRAME_HEADER_BYTES, POKED, writeFrameHeader } from "./frames.ts";

const LOCK_ATTEMPTS = 10;
const DOUBLE_BYTES = 8;

function watch({ control, bytes, activity }: Outbox): void {
  const pokes = new Uint8Array(64);
  const payloadBytes = DOUBLE_BYTES + activity.byteLength;
  const poked = Buffer.alloc(FRAME_HEADER_BYTES + payloadBytes);
  while (readSync(WATCHDOG_FD, pokes) > 0) {
    if (!tryLock(control)) continue;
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
function tryLock(control: Int32Array): boolean {
  for (let attempt = 0; attempt < LOCK_ATTEMPTS; attempt += 1) {
    if (Atomics.compareExchange(control, LOCK, 0, 1) === 0) return true;
    Atomics.wait(control, LOCK, 1, 1);
  }
  return false;
}

try {
  watch(workerData as Outbox);
} finally {
  process.kill(process.pid, "SIGKILL");
}
