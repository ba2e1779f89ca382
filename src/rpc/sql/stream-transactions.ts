/**
 * Tracks the interactive transactions on one client stream. They are rolled back when the stream
 * ends.
 */

import { failure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import type {
  BeginCall,
  ExecuteSink,
  NodeService,
  RunningTransaction,
  RunningWrite,
} from "../../ports/node-service.ts";
import type { StepRequest } from "../../wire/generated/messages.ts";
import type { ResponseBody } from "../../wire/sql-codec.ts";
import { lagOnWire } from "../../wire/sql-codec.ts";

export interface StreamTransactionsParts {
  readonly node: NodeService;
  /** Maximum read-only transactions per stream. The node limits the others, as it limits writes. */
  readonly maxOpen: number;
  answer(id: number, body: ResponseBody): void;
}

export class StreamTransactions {
  readonly #parts: StreamTransactionsParts;
  readonly #open = new Map<number, RunningTransaction>();
  readonly #readOnly = new Set<number>();

  constructor(parts: StreamTransactionsParts) {
    this.#parts = parts;
  }

  get size(): number {
    return this.#open.size;
  }

  has(id: number): boolean {
    return this.#open.has(id);
  }

  begin(id: number, request: BeginCall): void {
    const { node, maxOpen, answer } = this.#parts;
    if (request.readOnly && this.#readOnly.size >= maxOpen) {
      return answer(id, { kind: "failure", failure: overloaded("streamTransactions", maxOpen) });
    }
    const running: RunningTransaction = node.begin(request, {
      opened: ({ node: servedBy, index, lagMs }, result, lockedAt) => {
        if (this.#open.get(id) !== running) return;
        answer(id, {
          kind: "begin",
          node: servedBy,
          index,
          lagMs: lagOnWire(lagMs),
          result,
          lockedAt,
        });
      },
      failed: (failure) => {
        if (this.#open.get(id) !== running) return;
        this.#forget(id);
        answer(id, { kind: "failure", failure });
      },
    });
    this.#open.set(id, running);
    if (request.readOnly) this.#readOnly.add(id);
  }

  #forget(id: number): void {
    this.#open.delete(id);
    this.#readOnly.delete(id);
  }

  /** Runs one step of a transaction. The sink is called once, and never synchronously. */
  step(request: StepRequest, sink: ExecuteSink): RunningWrite {
    const { transaction, step } = request;
    const running = this.#open.get(transaction);
    if (running === undefined) {
      const message = `no transaction ${transaction} is open on this stream`;
      const timer = setImmediate(() => sink.failed(failure("TRANSACTION_ABORTED", message)));
      return { cancel: () => clearImmediate(timer) };
    }
    if (step === "commit" || step === "rollback") this.#forget(transaction);
    return running.step(request, sink);
  }

  /** Restarts the idle timeouts, because a large request or response is in transit. */
  keepAlive(): void {
    for (const running of this.#open.values()) running.keepAlive();
  }

  /** Rolls back the transaction with this id, if there is one. */
  cancel(id: number): void {
    const running = this.#open.get(id);
    this.#forget(id);
    running?.cancel();
  }

  cancelAll(): void {
    for (const id of [...this.#open.keys()]) this.cancel(id);
  }
}
