/** Exponential backoff: returns `baseMs` doubled `doublings` times, capped at `maxMs`. */
export function backoffMs(baseMs: number, doublings: number, maxMs: number): number {
  return Math.min(maxMs, baseMs * 2 ** doublings);
}
