/**
 * The watchdog thread of a child process, which blocks on a read from the watchdog pipe.
 *
 * End of file means that the node has exited, so the process kills itself, even during an endless query.
 * The node sends a byte (a "poke") when the main thread has been busy for a long time. This thread then flushes the outbox,
 * and sends a frame with the process's memory use and CPU time.
 */

import { readSync } from "node:fs";
import { workerData } from "node:worker_threads";
import { HELD_BYTES, LOCK, type Outbox, WATCHDOG_FD, writeAll } from "./child-channel.ts";
import { FRAME_HEADER_BYTES, POKED, writeFrameHeader } from "./frames.ts";

const LOCK_ATTEMPTS = 10;
const CPU_BYTES = 8;

function watch({ control, bytes }: Outbox): void {
  const pokes = new Uint8Array(64);
  const poked = Buffer.alloc(FRAME_HEADER_BYTES + CPU_BYTES);
  while (readSync(WATCHDOG_FD, pokes) > 0) {
    if (!tryLock(control)) continue;
    writeAll(bytes, Atomics.load(control, HELD_BYTES));
    const id = Math.ceil(process.memoryUsage.rss() / 1024);
    writeFrameHeader(poked, 0, { type: POKED, id, payloadBytes: CPU_BYTES });
    const { user, system } = process.cpuUsage();
    poked.writeDoubleLE((user + system) / 1_000, FRAME_HEADER_BYTES);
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
