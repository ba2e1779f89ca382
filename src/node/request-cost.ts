/** What the node reports about each request for the statement statistics. */

import type { Failure } from "../model/errors.ts";
import { type StatementSample, uncount } from "../model/statement-sample.ts";
import type { EncodedSql } from "../ports/activity.ts";

const NO_SAMPLES: readonly StatementSample[] = [];

/** What a request has cost so far. */
export class RequestCost {
  samples = NO_SAMPLES;
  /** How long the request has been running if it ends before its process has measured it. */
  unmeasuredMs = 0;
  /** For how long another write has been waiting for it. */
  blockingMs = 0;

  executed(samples: readonly StatementSample[]): void {
    this.samples = this.samples.length === 0 ? samples : this.samples.concat(samples);
  }

  /** Keeps only the time of the executions so far, because the request will run again. */
  retried(): void {
    for (const sample of this.samples) uncount(sample);
  }
}

/** A request that has been answered. */
export interface FinishedRequest extends EncodedSql {
  readonly database: string;
  readonly cost: RequestCost;
  /** The time in the node. Whatever the request has not spent executing counts as waiting. */
  readonly durationMs: number;
  readonly failure: Failure | null;
}

/** What a transaction has cost apart from its statements. */
export interface TransactionCost {
  errors: number;
  waitMs: number;
  idleMs: number;
  blockingMs: number;
}

export interface StatementRecorder {
  /** @returns the text of the first statement that has been counted, or null if there is none */
  record(request: FinishedRequest): string | null;
  /** Charges a transaction to its first statement, which is null if it has had none. */
  recordTransaction(database: string, first: string | null, cost: TransactionCost): void;
}
