/** Converts a callback-based operation, which yields either an error or a value, into a promise. */
export function completed<T>(
  start: (done: (error: Error | null, value: T | null) => void) => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    start((error, value) => (value === null ? reject(error) : resolve(value)));
  });
}
