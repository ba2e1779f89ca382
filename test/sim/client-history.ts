/** Counts the clients' results and passes them to the checkers. */

import { ExactlyOnce } from "./checkers/exactly-once.ts";
import { LinearizableReads, type ReadTicket } from "./checkers/linearizable-reads.ts";
import { SerialOrder } from "./checkers/serial-order.ts";
import { SessionReads } from "./checkers/session-reads.ts";

export class ClientHistory {
  readonly #reads = new LinearizableReads();
  readonly #rows = new ExactlyOnce();
  readonly #order = new SerialOrder();
  readonly sessionReads = new SessionReads();
  acknowledged = 0;
  reads = 0;
  refused = 0;

  /** `seen` holds the counters that the write's transaction has read. */
  attempt(key: number, row: number, seen?: ReadonlyMap<number, number>): void {
    this.#reads.attempted(key);
    this.#rows.attempted(row);
    this.#order.attempted(key, row, seen);
  }

  acknowledge(key: number, row: number): void {
    this.#reads.acknowledged(key);
    this.#rows.acknowledged(row);
    this.acknowledged += 1;
  }

  /** Records that the write was not applied and will not be retried. */
  refuse(key: number, row: number): void {
    this.#reads.refused(key);
    this.#rows.refused(row);
    this.refused += 1;
  }

  beginRead(key: number): ReadTicket {
    return this.#reads.begin(key);
  }

  endRead(ticket: ReadTicket, value: number): void {
    this.#reads.end(ticket, value);
    this.reads += 1;
  }

  checkRows(node: number, found: ReadonlyMap<number, number>): void {
    this.#rows.check(node, found);
    this.#order.check(node, found.keys());
  }
}
