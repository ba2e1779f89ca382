/** Pending calls of a transaction. */

export class OpenCalls {
  readonly #open = new Set<Promise<unknown>>();
  #isOver = false;

  track<T>(run: () => Promise<T>): Promise<T> {
    const promise: Promise<T> = run().finally(() => this.#open.delete(promise));
    if (this.#isOver) promise.catch(() => {});
    else this.#open.add(promise);
    return promise;
  }

  /**
   * Called when the transaction has ended and all of its calls fail. The function may have stopped at the first failure, so
   * this prevents the remaining failures from crashing the process as unhandled rejections.
   */
  end(): void {
    this.#isOver = true;
    for (const promise of this.#open) promise.catch(() => {});
  }
}
