/**
 * Batches the messages sent in one event loop turn, because waking another thread costs tens of
 * microseconds.
 */

import { setImmediate } from "../std/timers.ts";

/** Returns a send function that passes its messages to `post` in order, in batches. */
export function combined<T>(post: (messages: readonly T[]) => void): (message: T) => void {
  let messages: T[] = [];
  return (message) => {
    if (messages.push(message) > 1) return;
    setImmediate(() => {
      const sent = messages;
      messages = [];
      post(sent);
    });
  };
}
