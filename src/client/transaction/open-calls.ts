/** Pending calls of a transaction. */

import { throwWithCaller } from "../../model/caller-stack.ts";

export class OpenCalls {
  #isOver = false;

  track<T>(run: () => Promise<T>): Promise<T> {
    const promise: Promise<T> = run().catch((error: unknown) => {
      try {
        return throwWithCaller(error);
      } finally {
        // This comes last, because a second handler hides the caller from the stack.
        if (this.#isOver) promise.catch(() => {});
      }
    });
    return promise;
  }

  /**
   * Called when the transaction has ended and all of its calls fail. The function may have stopped
   * at the first failure, so this prevents the remaining failures from crashing the process as
   * unhandled rejections.
   */
  end(): void {
    this.#isOver = true;
  }
}
