/** The promise of a call's result. */

import { beginTurn, currentTurn, inOwnTurn } from "../tracking/turns.ts";

/**
 * Creates a promise whose errors have the stack trace of the awaiting code. Errors are created when
 * a response arrives, so their own stack would show only the connection's internals. This relies on
 * V8's async stack traces, which require `await`. The awaiting code resumes in a turn of its own.
 */
export async function answerOf<T>(
  executor: ConstructorParameters<typeof Promise<T>>[0],
): Promise<T> {
  const issuedIn = currentTurn();
  try {
    return await new Promise(executor);
  } catch (error) {
    if (error instanceof Error) Error.captureStackTrace(error, answerOf);
    throw error;
  } finally {
    const turn = currentTurn();
    if (turn === 0) beginTurn();
    else if (turn !== issuedIn) await new Promise<void>(inOwnTurn);
  }
}
