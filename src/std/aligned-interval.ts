/**
 * Periodic timers that fire at multiples of their interval on the wall clock. Work with the same
 * interval then shares one wake-up, which costs an idle process much less than several.
 */

/**
 * Returns the delay until the next multiple of the interval, but at least a tenth of it, because a
 * timer may fire early.
 */
export function alignedDelayMs(wallMs: number, intervalMs: number): number {
  const minMs = intervalMs / 10;
  return minMs + intervalMs - ((wallMs + minMs) % intervalMs);
}

/** Like `setInterval`, but aligned, and without keeping the process alive. */
export function alignedInterval(run: () => void, intervalMs: number): { cancel(): void } {
  const next = (): NodeJS.Timeout =>
    setTimeout(
      () => {
        timer = next();
        run();
      },
      alignedDelayMs(Date.now(), intervalMs),
    ).unref();
  let timer = next();
  return { cancel: () => clearTimeout(timer) };
}
