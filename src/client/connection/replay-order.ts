/**
 * Keeps a replayed transaction ahead of its session's later writes. They were waiting for the transaction, and could otherwise
 * change the results that its caller has seen.
 */

import type { Call } from "./call.ts";
import { NumberedCall } from "./write-call.ts";

export class ReplayOrder {
  readonly #dispatch: (call: Call) => void;
  /** The begin requests of replays that no node has opened yet. */
  readonly #replays = new Set<NumberedCall>();
  #held: NumberedCall[] = [];

  constructor(dispatch: (call: Call) => void) {
    this.#dispatch = dispatch;
  }

  add(replay: NumberedCall): void {
    this.#replays.add(replay);
  }

  /** Takes over a call that must wait for a replay, and dispatches it later. Returns false if it can be sent. */
  defers(call: Call): boolean {
    if (this.#replays.size === 0 || !(call instanceof NumberedCall)) return false;
    const isEarlier = ({ session, sequence }: NumberedCall) =>
      session === call.session && sequence < call.sequence;
    if (![...this.#replays].some(isEarlier)) return false;
    this.#held.push(call);
    return true;
  }

  /** Call this when a call has opened its transaction or has ended. */
  release(call: NumberedCall): void {
    if (!this.#replays.delete(call)) return;
    const held = this.#held.sort((one, other) => one.sequence - other.sequence);
    this.#held = [];
    for (const each of held) this.#dispatch(each);
  }
}
