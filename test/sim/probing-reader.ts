/**
 * Sends linearizable reads as the client library does, and lets its `Confirmations` decide which
 * answers to use. Probes go to any host, whether or not it votes, and are delayed, reordered, lost
 * and answered twice.
 */

import { Confirmations, type ProbeTicket } from "../../src/client/call/confirmations.ts";
import { failure } from "../../src/model/errors.ts";
import type { QueryCall, QueryCallSink } from "../../src/ports/node-service.ts";
import { demand } from "./checkers/violation.ts";
import type { Life } from "./host.ts";
import type { Prng } from "./prng.ts";
import type { World } from "./world.ts";

const PATIENCE_MS = 120;
const UNCONFIRMED = failure("UNAVAILABLE", "the read was not confirmed");

export class ProbingReader {
  readonly #world: World;
  readonly #random: Prng;
  /** What each connection has learned. It is kept after a failure, so that it can be outdated. */
  readonly #known = new WeakMap<Life, Confirmations>();
  readonly #held = new Map<() => void, ProbeTicket>();

  constructor(world: World, random: Prng) {
    this.#world = world;
    this.#random = random;
  }

  query(life: Life, call: QueryCall, sink: QueryCallSink): void {
    const { referee, coverage, scheduler } = this.#world;
    const ticket = this.#known.get(life)?.ticket() ?? null;
    const quorum = ticket?.confirmations.quorum;
    const { latestTerm } = referee.elections;
    let isUnconfirmed = false;
    const check = (): void => {
      if (!isUnconfirmed || quorum === undefined) return;
      coverage.add("reads confirmed by a client");
      if (quorum.outgoing.length > 0) coverage.add("reads confirmed by joint voters");
      demand(quorum.term >= latestTerm, "a client confirms only the latest leader", () => {
        return `node ${quorum.leader} was confirmed in term ${quorum.term} after the election of term ${latestTerm}`;
      });
    };
    const hold = (deliver: () => void): void => {
      if (ticket === null) return deliver();
      const release = (): void => {
        check();
        deliver();
      };
      this.#held.set(release, ticket);
      this.#release();
      scheduler.after(PATIENCE_MS, () => {
        if (!this.#held.delete(release)) return;
        if (isUnconfirmed && (quorum?.term ?? 0) < latestTerm)
          coverage.add("deposed leaders caught");
        sink.failed(UNCONFIRMED);
      });
    };
    if (ticket !== null) this.#send(() => this.#probe(ticket.confirmations));
    this.#sendTo(life, () => {
      const { readsProbed } = life.node.metrics;
      life.node.query(
        { ...call, quorumTerm: quorum?.term ?? 0, quorumIndex: quorum?.index },
        {
          chunk: (rows, done, served) => {
            if (served.quorum === undefined) return hold(() => sink.chunk(rows, done, served));
            this.#known.set(life, new Confirmations(served.quorum));
            sink.chunk(rows, done, served);
          },
          failed: (why) => hold(() => sink.failed(why)),
        },
      );
      isUnconfirmed = life.node.metrics.readsProbed > readsProbed;
    });
  }

  #probe(confirmations: Confirmations): void {
    if (!confirmations.needsProbe) return;
    const probe = confirmations.startProbe();
    for (const { life } of this.#world.hosts) {
      if (life === null || this.#random.chance(0.1)) continue;
      this.#sendTo(life, () => {
        const response = life.node.reportTerm();
        const receive = (): void => {
          confirmations.count(probe, response);
          this.#release();
        };
        this.#send(receive);
        if (this.#random.chance(0.2)) this.#send(receive);
      });
    }
  }

  #release(): void {
    for (const [release, { confirmations, probe }] of this.#held)
      if (confirmations.isConfirmed(probe) && this.#held.delete(release)) release();
  }

  #sendTo({ environment }: Life, arrive: () => void): void {
    this.#send(() => environment.run(() => this.#world.guard(arrive)));
  }

  #send(arrive: () => void): void {
    const delayMs = this.#random.next() * (this.#random.chance(0.1) ? 100 : 1);
    this.#world.scheduler.after(delayMs, () => this.#world.guard(arrive));
  }
}
