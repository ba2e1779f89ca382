/**
 * The thread in the writer process that copies the WAL into the database file on request.
 * It reports errors to the writer, which then falls back to copying the WAL itself.
 */

import { workerData } from "node:worker_threads";
import { WalCopy } from "./background-checkpoint.ts";
import {
  CLOSED,
  COPYING,
  type CopierMemory,
  filesOf,
  RELEASING,
  STATE,
  STOPPING,
  setFailed,
  setPassed,
  setState,
} from "./checkpointer-client.ts";

function run(memory: CopierMemory): void {
  const { control } = memory;
  let copy = null as WalCopy | null;
  while (Atomics.load(control, STOPPING) === 0) {
    try {
      if (Atomics.exchange(control, RELEASING, 0) === 0) copy ??= new WalCopy(...filesOf(memory));
      else {
        const released = copy;
        copy = null;
        released?.release();
      }
      setPassed(memory, copy?.pass() ?? 0);
    } catch (error) {
      setFailed(memory, error);
    }
    for (;;) {
      const state = Atomics.load(control, STATE);
      if (state === COPYING) break;
      Atomics.wait(control, STATE, state);
    }
  }
  copy?.close();
  setState(memory, CLOSED);
  // Keep the thread alive, because exiting would close files that must stay open.
  Atomics.wait(control, STATE, CLOSED);
}

run(workerData as CopierMemory);
