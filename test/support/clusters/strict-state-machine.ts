/**
 * A state machine that fails the test when a database diverges, instead of quarantining that
 * database.
 */

import {
  type Applied,
  StateMachine,
} from "../../../src/engine/writer/state-machine/state-machine.ts";
import type { Entry, LogIndex } from "../../../src/raft/entry.ts";

/** Throws if any database is quarantined after it has applied entries. */
export class StrictStateMachine extends StateMachine {
  override apply(entries: readonly Entry[]): Applied {
    const applied = super.apply(entries);
    this.#requireHealthy();
    return applied;
  }

  override recover(entries: readonly Entry[]): LogIndex | null {
    const next = super.recover(entries);
    this.#requireHealthy();
    return next;
  }

  #requireHealthy(): void {
    const [first] = this.health.quarantined;
    if (first !== undefined)
      throw new Error(`the database "${first.name}" was quarantined: ${first.reason}`);
  }
}
