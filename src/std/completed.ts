/** Adapts an operation whose callback receives either an error or a value to a promise. */
export function completed<T>(
  start: (done: (error: Error | null, value: T | null) => void) => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    start((error, value) => (value === null ? reject(error) : resolve(value)));
  });
}
