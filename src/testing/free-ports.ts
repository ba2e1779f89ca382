/** Finds free ports on this machine. */

import { createServer } from "node:net";
import { threadId } from "node:worker_threads";

/**
 * The range stays below the ephemeral ports, which start at 32,768 on Linux and 49,152 on macOS.
 */
const FIRST = 10_000;
const COUNT = 22_000;

/**
 * Concurrent test files start at different ports, because another process could claim a port before
 * the node binds it.
 */
let next = process.pid * 64 + threadId * 8;

/**
 * Returns the first of `count` consecutive free ports. No port is returned again before all others
 * have had their turn, so a stopped node keeps its port.
 *
 * @throws Error if there is no such range
 */
export async function freePorts(count: number): Promise<number> {
  for (let attempt = 0; attempt < COUNT; attempt += 1) {
    const first = FIRST + (next % COUNT);
    next += count;
    if (first + count > FIRST + COUNT) continue;
    const free = await Promise.all(Array.from({ length: count }, (_, at) => isFree(first + at)));
    if (free.every(Boolean)) return first;
  }
  throw new Error(`cannot find ${count} consecutive free ports on this machine`);
}

function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}
