/**
 * Asks other voters for their term whenever linearizable reads are sent to a leader, and holds the
 * leader's responses until they are confirmed (docs/decisions/reads.md#confirmation-by-the-client).
 * Its clock and timer only choose the nodes to ask, and when to fall back to the leader's round.
 */

import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import type { ReadQuorum, TermResponse } from "../../wire/generated/messages.ts";
import type { ServerResponse } from "../../wire/sql-codec.ts";
import { Confirmations, type ProbeTicket } from "../call/confirmations.ts";
import { SlowReads, type SlowReadsOwner } from "./slow-reads.ts";
import { canConfirm, type ProbeTarget, TermProbe, toVoters } from "./term-probe.ts";

/** How often a probe goes to all voters. Those that confirm it first get the following probes. */
const RACE_INTERVAL_MS = 1_000;
/**
 * After a response has been held for one tick, all voters are asked, and after `TICKS_MAX` the
 * prober falls back. Ticks are counted so that a stalled event loop does not make a probe overdue.
 */
const TICK_MS = 10;
const TICKS_MAX = 4;
/** The backoff after reads could not be confirmed. */
const PAUSE_MS_MIN = 500;
const PAUSE_MS_MAX = 30_000;
/** How often the connections are checked while they reach too few voters. */
const UNREACHABLE_MS = 100;

export interface ProberOwner extends SlowReadsOwner {
  /** Passes responses to `hold` again before it returns, so that no later chunk overtakes them. */
  holdAgain(responses: readonly ServerResponse[]): void;
  /** A voter has left the leader's term for this one. */
  termReported(term: number): void;
}

export class ReadProber {
  readonly #owner: ProberOwner;
  /** Takes over the tickets of replaced confirmations. */
  readonly #slowReads: SlowReads;
  /** Null until the leader has described its quorum, and after a fallback. */
  #confirmations: Confirmations | null = null;
  /** The voters that get the next probe, each of them once. */
  #targets: readonly ProbeTarget[] = [];
  /** The first probe that has gone to all voters, or null once the fastest have been chosen. */
  #race: number | null = null;
  #nextRaceAt = 0;
  #pausedUntil = 0;
  #pauseMs = PAUSE_MS_MIN;
  #held: ServerResponse[] = [];
  #timer: NodeJS.Timeout | null = null;
  /** The probe that the timer is waiting for, and for how many ticks it has done so. */
  #awaited = 0;
  #ticks = 0;

  constructor(owner: ProberOwner) {
    this.#owner = owner;
    this.#slowReads = new SlowReads(owner);
  }

  /** Whether reads that are sent now should try to do without the leader's round. */
  isActive(now: number): boolean {
    if (now < this.#pausedUntil) return false;
    if (this.#confirmations === null || now < this.#nextRaceAt) return true;
    if (this.#startRace(this.#confirmations, now)) return true;
    this.#pausedUntil = now + UNREACHABLE_MS;
    return false;
  }

  /** Returns the ticket for a read that is about to be sent, or null if the quorum is unknown. */
  ticket(): ProbeTicket | null {
    return this.#confirmations?.ticket() ?? null;
  }

  /** Sends one probe for all tickets since the last call. */
  flush(): void {
    if (this.#confirmations?.needsProbe === true) this.#probe(this.#confirmations);
  }

  /** Adopts the quorum in a response of the leader. */
  learn(quorum: ReadQuorum): void {
    const known = this.#confirmations?.quorum;
    if (known?.term !== quorum.term || known.index !== quorum.index)
      this.#replace(new Confirmations(quorum));
  }

  /** Holds a response whose ticket is not confirmed yet, or sends its read again. */
  hold(ticket: ProbeTicket, response: ServerResponse, sentAt: number): void {
    if (ticket.confirmations !== this.#confirmations)
      return this.#slowReads.hold(ticket, response, sentAt);
    this.#held.push(response);
    if (this.#timer !== null) return;
    this.#awaited = ticket.probe;
    this.#ticks = 0;
    this.#timer = setTimeout(this.#tick, TICK_MS);
  }

  /** Discards the held responses, because the leader's connection has ended. */
  close(): void {
    this.#held = [];
    this.#slowReads.close();
    this.#replace(null);
  }

  /** Called by a `TermProbe`, with null if its node has not responded. */
  responded(probe: TermProbe, response: TermResponse | null): void {
    const { confirmations, number, target } = probe;
    if (
      response?.cluster === confirmations.quorum.cluster &&
      response.term > confirmations.quorum.term
    )
      this.#owner.termReported(response.term);
    if (confirmations !== this.#confirmations) return this.#slowReads.responded(probe, response);
    if (response === null || !confirmations.count(number, response))
      return this.#exclude(confirmations, target);
    if (!confirmations.isConfirmed(number)) return;
    this.#pauseMs = PAUSE_MS_MIN;
    if (this.#race !== null && number >= this.#race) {
      this.#race = null;
      this.#targets = this.#targets.filter(({ node }) => confirmations.hasConfirmed(node, number));
      // A voter that has confirmed may have been excluded since.
      if (!canConfirm(confirmations, this.#targets)) this.#nextRaceAt = 0;
    }
    this.#release();
  }

  #probe(confirmations: Confirmations): void {
    const number = confirmations.startProbe();
    for (const target of this.#targets) {
      target.send(new TermProbe(this, confirmations, number, target));
      target.flushNow();
    }
  }

  /** Directs the next probes to all voters. @returns false if too few of them are connected */
  #startRace(confirmations: Confirmations, now: number, except?: ProbeTarget): boolean {
    const connected = canConfirm(confirmations, []) ? [] : this.#owner.targets();
    const usable = connected.filter((target) => target !== except);
    const targets = toVoters(confirmations, usable);
    if (!canConfirm(confirmations, targets)) return false;
    this.#targets = targets;
    this.#race = confirmations.started + 1;
    this.#nextRaceAt = now + RACE_INTERVAL_MS;
    return true;
  }

  /** Continues without a voter that has refused a probe, or whose connection has ended. */
  #exclude(confirmations: Confirmations, target: ProbeTarget): void {
    if (!this.#targets.includes(target)) return;
    if (this.#race !== null) {
      this.#targets = this.#targets.filter((other) => other !== target);
      if (!canConfirm(confirmations, this.#targets)) this.#fallBack();
    } else if (this.#startRace(confirmations, performance.now(), target))
      this.#probe(confirmations);
    else this.#fallBack();
  }

  #tick = (): void => {
    this.#timer = null;
    const confirmations = this.#confirmations;
    if (confirmations === null || this.#held.length === 0) return;
    if (confirmations.isConfirmed(this.#awaited)) {
      this.#awaited = confirmations.started;
      this.#ticks = 0;
    } else {
      this.#ticks += 1;
      if (this.#ticks === TICKS_MAX) return this.#fallBack();
      if (this.#ticks === 1 && this.#startRace(confirmations, performance.now()))
        this.#probe(confirmations);
    }
    this.#timer = setTimeout(this.#tick, TICK_MS);
  };

  /** Leaves the unconfirmed quick reads, and those of the next while, to the leader's own round. */
  #fallBack(): void {
    this.#pausedUntil = performance.now() + this.#pauseMs;
    this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX);
    this.#replace(null);
  }

  #replace(confirmations: Confirmations | null): void {
    this.#confirmations = confirmations;
    this.#targets = [];
    this.#race = null;
    this.#nextRaceAt = 0;
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#owner.holdAgain(this.#held.splice(0));
  }

  #release(): void {
    const held = this.#held;
    if (held.length === 0) return;
    this.#held = [];
    this.#owner.redeliver(held);
  }
}
