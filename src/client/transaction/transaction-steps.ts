/** Executes a transaction's steps. While a node holds the transaction open, each step is sent once on its connection. */

import { BalsaError, type SqlError } from "../../model/errors.ts";
import type { InnerStepKind } from "../../wire/generated/messages.ts";
import type { Client } from "../client.ts";
import type { Served } from "../connection/served.ts";
import type { ResolvedTransactionOptions } from "../options.ts";
import type { StepRowids } from "./rowids.ts";
import type { TransactionBeginCall } from "./transaction-call.ts";

export interface StepResponse {
  /** Encoded balsa.v1.BatchResult. */
  readonly result: Uint8Array;
  /** Values of last_insert_rowid() that may still change, or null if the values in the result are final. */
  readonly rowids: StepRowids | null;
}

export interface TransactionSteps {
  readonly served: Served;
  /** Executes a step; steps take effect in call order. `batch` is an encoded balsa.v1.Batch for "run" and empty otherwise. */
  step(kind: InnerStepKind, batch: Uint8Array): Promise<StepResponse>;
  /** Rolls back. Resolves if all data that the steps have read is confirmed as committed, and rejects otherwise. */
  rollback(): Promise<void>;
}

export const NO_NODE: Served = { node: 0, index: 0, lagMs: null };
const NO_BATCH = new Uint8Array(0);

type OnEnd = (error: BalsaError | SqlError) => void;

export interface HeldParts {
  readonly client: Client;
  readonly options: ResolvedTransactionOptions;
  /** Called before the begin request is sent. */
  readonly onOpen: () => void;
  /** Called if no node could begin the transaction. */
  readonly onRefusal: OnEnd;
  /** Called if the transaction ends before its commit. */
  readonly onEnd: OnEnd;
}

/** The steps of a transaction that a node holds open. The first step begins the transaction. */
export class HeldSteps implements TransactionSteps {
  readonly #parts: HeldParts;
  /** Null before the first step. */
  begin: TransactionBeginCall | null = null;
  /** Why the transaction ended. */
  #ended: BalsaError | SqlError | null = null;

  constructor(parts: HeldParts) {
    this.#parts = parts;
  }

  readonly #end: OnEnd = (error) => {
    this.#ended ??= error;
    this.#parts.onEnd(error);
  };

  get served(): Served {
    return this.begin?.served ?? NO_NODE;
  }

  /** Begins the transaction. `batch` is its first step and may be empty. */
  open(batch: Uint8Array): TransactionBeginCall {
    const { client, options, onOpen, onRefusal } = this.#parts;
    onOpen();
    const begin = client.begin(options, batch);
    begin.onEnd = this.#end;
    begin.opened.catch(onRefusal);
    this.begin = begin;
    return begin;
  }

  async step(kind: InnerStepKind, batch: Uint8Array): Promise<StepResponse> {
    const isFirst = this.begin === null;
    const begin = this.begin ?? this.open(kind === "run" ? batch : NO_BATCH);
    if (!begin.isOpen) {
      const result = await begin.opened;
      if (isFirst && result.length > 0) return { result, rowids: null };
    }
    const { client, options } = this.#parts;
    const call = client.step(begin, { kind, batch }, options.call);
    try {
      const { result } = await call.promise;
      return { result, rowids: null };
    } catch (error) {
      // A cancelled or lost step ends the transaction.
      if (call.uncertain || isEnd(error)) this.#end(error as BalsaError | SqlError);
      throw error;
    }
  }

  async rollback(): Promise<void> {
    const { client, options } = this.#parts;
    // A snapshot contains only committed data.
    if (this.begin === null || options.readOnly) return;
    if (this.#ended !== null) throw this.#ended;
    await this.begin.opened;
    await client.step(this.begin, { kind: "rollback", batch: NO_BATCH }, options.call).promise;
  }
}

/** Whether a step's error means that the transaction has ended. The node fails the step before it reports the end. */
function isEnd(error: unknown): boolean {
  return error instanceof BalsaError && error.code.startsWith("TRANSACTION_");
}
