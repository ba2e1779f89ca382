/**
 * Registers any number of callbacks on an abort signal with one listener, because Node.js warns
 * about more than ten.
 */

const watched = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Calls `run` when the signal aborts, and returns a function that unregisters it. The signal must
 * not be aborted yet.
 */
export function onAbort(signal: AbortSignal, run: () => void): () => void {
  const known = watched.get(signal);
  const runs = known ?? new Set();
  // The same function may be registered twice.
  const own = (): void => run();
  runs.add(own);
  if (known === undefined) {
    watched.set(signal, runs);
    const all = (): void => {
      for (const each of [...runs]) each();
    };
    signal.addEventListener("abort", all, { once: true });
  }
  return () => {
    runs.delete(own);
  };
}
