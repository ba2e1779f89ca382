/**
 * A one-way link between two simulated nodes, with latency, loss and redelivery of old messages.
 */

import type { Prng } from "./prng.ts";

/** Delivers a message to the receiver. */
export type Delivery = () => void;

/** The number of recent messages that are kept for redelivery. */
const RECENT_MAX = 32;
/** The maximum number of held messages. The oldest are dropped first. */
const HELD_MAX = 512;

export class Link {
  /** While this is set, all messages are lost. */
  isCut = false;
  /** The link's additional latency, and the probability that a message is very late. */
  extraMs = 0;
  tail = 0;
  /** The messages that are held while the link is clogged, or null if it is not clogged. */
  held: Delivery[] | null = null;
  readonly recent: Delivery[] = [];
  /**
   * `sent` counts the messages so far. Those numbered below `floor` are dropped, because a
   * connection preserves order.
   */
  sent = 0;
  floor = 0;
  #oldest = 0;

  remember(delivery: Delivery): void {
    if (this.recent.length < RECENT_MAX) this.recent.push(delivery);
    else this.recent[this.#oldest] = delivery;
    this.#oldest = (this.#oldest + 1) % RECENT_MAX;
  }

  hold(delivery: Delivery): void {
    this.held?.push(delivery);
    if (this.held !== null && this.held.length > HELD_MAX) this.held.shift();
  }

  extra(random: Prng): number {
    if (this.extraMs === 0) return 0;
    const straggles = random.chance(this.tail);
    return this.extraMs * random.next() * (straggles ? 10 : 1);
  }
}
