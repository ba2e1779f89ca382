/**
 * Confirms reads whose probes the `ReadProber` has given up, if that is likely to take less time
 * than running them again (docs/decisions/reads.md#falling-back).
 */

import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import type { TermResponse } from "../../wire/generated/messages.ts";
import type { ServerResponse } from "../../wire/sql-codec.ts";
import type { ProbeTicket } from "../call/confirmations.ts";
import { canConfirm, type ProbeTarget, TermProbe, toVoters } from "./term-probe.ts";

/** A read that has taken less than this is sent again at once. */
const SLOW_MS = 100;
/** A slow read waits for as long as it has taken, up to this limit. */
const WAIT_MS_MAX = 1_000;

export interface SlowReadsOwner {
  /** Returns the open connections whose nodes can report their term. */
  targets(): readonly ProbeTarget[];
  /** Processes held responses again, before those that arrived later. */
  redeliver(responses: ServerResponse[]): void;
  /** Sends a read again, unless it has ended or has been sent again already. */
  resend(id: number): void;
}

/** The held responses of the reads that share a ticket. */
interface Batch {
  readonly responses: ServerResponse[];
  readonly probe: number;
  /** The voters that have not refused the probe. */
  targets: readonly ProbeTarget[];
  timer?: NodeJS.Timeout;
}

export class SlowReads {
  readonly #owner: SlowReadsOwner;
  readonly #batches = new Map<ProbeTicket, Batch>();

  constructor(owner: SlowReadsOwner) {
    this.#owner = owner;
  }

  /** Holds an unconfirmed response, or sends its read again. */
  hold(ticket: ProbeTicket, response: ServerResponse, sentAt: number): void {
    const tookMs = performance.now() - sentAt;
    const batch = this.#batches.get(ticket) ?? (tookMs < SLOW_MS ? null : this.#probe(ticket));
    if (batch === null) return this.#owner.resend(response.id);
    batch.responses.push(response);
    clearTimeout(batch.timer);
    batch.timer = setTimeout(() => this.#giveUp(ticket), Math.min(tookMs, WAIT_MS_MAX));
  }

  /** Asks all voters again, since the first probe may be lost. Null if too few are connected. */
  #probe(ticket: ProbeTicket): Batch | null {
    const { confirmations } = ticket;
    const targets = toVoters(confirmations, this.#owner.targets());
    if (!canConfirm(confirmations, targets)) return null;
    const batch: Batch = { responses: [], probe: confirmations.startProbe(), targets };
    this.#batches.set(ticket, batch);
    for (const target of targets)
      target.send(new TermProbe(this, confirmations, batch.probe, target));
    return batch;
  }

  /** Counts a response however late it is, because its read may still be running. */
  responded({ confirmations, number, target }: TermProbe, response: TermResponse | null): void {
    const isCounted = response !== null && confirmations.count(number, response);
    const confirmed: ServerResponse[][] = [];
    for (const [ticket, batch] of this.#batches) {
      if (ticket.confirmations !== confirmations) continue;
      if (confirmations.isConfirmed(ticket.probe)) confirmed.push(this.#take(ticket));
      else if (!isCounted && number === batch.probe) {
        batch.targets = batch.targets.filter((other) => other !== target);
        if (!canConfirm(confirmations, batch.targets)) this.#giveUp(ticket);
      }
    }
    if (confirmed.length > 0) this.#owner.redeliver(confirmed.flat());
  }

  close(): void {
    for (const ticket of this.#batches.keys()) this.#take(ticket);
  }

  #giveUp(ticket: ProbeTicket): void {
    for (const { id } of this.#take(ticket)) this.#owner.resend(id);
  }

  #take(ticket: ProbeTicket): ServerResponse[] {
    const batch = this.#batches.get(ticket);
    this.#batches.delete(ticket);
    clearTimeout(batch?.timer);
    return batch?.responses ?? [];
  }
}
