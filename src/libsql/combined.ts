/** Combines what one turn of the event loop sends: each message that wakes another thread costs tens of microseconds. */

import { setImmediate } from "../std/timers.ts";

/** @param post sends the messages, in their order */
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
