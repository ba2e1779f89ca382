/**
 * A preload that stops a node's monotonic clock during a pause, as freezing its VM can. The test
 * requests this with a file that it creates while the process is stopped.
 */

import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";

/** Shorter gaps between two readings do not check for the file. */
const GAP_MS = 20;

const request = join(process.env["DEBUG_BALSA_FROZEN"] ?? "", `frozen-${process.pid}`);
const now = performance.now.bind(performance);
let lastMs = now();
let lostMs = 0;

performance.now = () => {
  const nowMs = now();
  if (nowMs - lastMs > GAP_MS && existsSync(request)) {
    rmSync(request, { force: true });
    lostMs += nowMs - lastMs;
  }
  lastMs = nowMs;
  return nowMs - lostMs;
};
