/**
 * Waits for log compaction, which nodes with `--log-level debug --log-format json` report in their
 * output.
 */

import { vi } from "vitest";

/** Waits until the node with this output has dropped all log entries up to `index`. */
export async function untilDropped(index: number, output: () => string): Promise<void> {
  const hasDropped = () =>
    [...output().matchAll(/"index":(\d+),.*dropped the oldest log entries/g)].some(
      ([, dropped]) => Number(dropped) >= index,
    );
  await vi.waitUntil(hasDropped, { timeout: 30_000 });
}
