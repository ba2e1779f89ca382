/** The request that asks a voter for its term. */

import type { TermResponse } from "../../wire/generated/messages.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import { type Carried, type Carrier, type Receipt, unexpected } from "../call/call.ts";
import type { Confirmations } from "../call/confirmations.ts";

const TERM_REQUEST: RequestBody = { kind: "term" };

/** A connection that can carry probes. */
export interface ProbeTarget {
  readonly node: number;
  send(request: Carried): void;
  flushNow(): void;
}

interface Prober {
  /** `response` is null if the node has not responded. */
  responded(probe: TermProbe, response: TermResponse | null): void;
}

/** Returns one of the connections for each voter other than the leader. */
export function toVoters({ quorum }: Confirmations, all: readonly ProbeTarget[]): ProbeTarget[] {
  const others = new Set([...quorum.voters, ...quorum.outgoing]);
  return all.filter(({ node }) => node !== quorum.leader && others.delete(node));
}

export function canConfirm(confirmations: Confirmations, targets: readonly ProbeTarget[]): boolean {
  return confirmations.isMajority((id) => targets.some(({ node }) => node === id));
}

/** One probe on one connection. */
export class TermProbe implements Carried {
  id = 0;
  connection: Carrier | null = null;
  isSent = false;
  readonly owner = this;
  readonly confirmations: Confirmations;
  readonly number: number;
  readonly target: ProbeTarget;
  readonly #prober: Prober;

  constructor(prober: Prober, confirmations: Confirmations, number: number, target: ProbeTarget) {
    this.#prober = prober;
    this.confirmations = confirmations;
    this.number = number;
    this.target = target;
  }

  body(): RequestBody {
    return TERM_REQUEST;
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "term") throw unexpected(response.kind);
    this.#prober.responded(this, response);
    return "last";
  }

  answered(): void {}

  refused(): void {
    this.#prober.responded(this, null);
  }

  lost(): void {
    this.#prober.responded(this, null);
  }
}
