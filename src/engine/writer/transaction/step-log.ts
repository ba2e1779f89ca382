/**
 * The steps that the leader records for a transaction's log entry. Those of a large transaction are
 * encoded as parts while it runs, so that they need no more memory than their bytes.
 */

import type { Failure } from "../../../model/errors.ts";
import { type Limits, limitExceeded, PART_BYTES, STEP_BYTES } from "../../../model/limits.ts";
import type { LoggedStep } from "../../../wire/generated/messages.ts";
import { encodePart } from "../../../wire/log-codec.ts";
import { toStatementFailure } from "../../shared/sqlite/engine-fault.ts";

/** With a low limit, parts are smaller too. */
const PARTS_AT_LIMIT = 256;

export class StepLog {
  /** The earlier steps, as the payloads of log entries. */
  readonly parts: Uint8Array[] = [];
  /** The steps that follow the parts. */
  steps: LoggedStep[] = [];
  /** The approximate size of all steps. */
  bytes = 0;
  #bytesInParts = 0;
  readonly #limits: Limits;
  readonly #mayHaveParts: boolean;

  /** @param mayHaveParts false for a transaction that runs in one request, and gets one entry */
  constructor(limits: Limits, mayHaveParts: boolean) {
    this.#limits = limits;
    this.#mayHaveParts = mayHaveParts;
  }

  /** Returns the error for adding this many bytes, or null if they fit. */
  refusal(bytes: number): Failure | null {
    const name = this.#mayHaveParts ? "transactionBytes" : "requestBytes";
    const bytesMax = this.#limits[name];
    if (this.bytes + bytes <= bytesMax) return null;
    const advice = this.#mayHaveParts
      ? "split it"
      : "its statements form a single log entry, so split the transaction";
    return toStatementFailure(limitExceeded(name, bytesMax, "the transaction", advice), 0);
  }

  add(step: LoggedStep): void {
    const bytes = STEP_BYTES + step.batch.length + step.failed.length;
    const partBytes = Math.min(PART_BYTES, this.#limits.transactionBytes / PARTS_AT_LIMIT);
    const isFull = this.steps.length > 0 && this.bytes - this.#bytesInParts + bytes > partBytes;
    if (isFull && this.#mayHaveParts) {
      this.parts.push(encodePart(this.steps));
      this.steps = [];
      this.#bytesInParts = this.bytes;
    }
    this.steps.push(step);
    this.bytes += bytes;
  }
}
