/** Entry point for writes and interactive transactions: checks limits, sets deadlines, and queues them for the writer. */

import type { Failure } from "../../model/errors.ts";
import type { Readers } from "../../ports/engine.ts";
import type { Environment } from "../../ports/environment.ts";
import type {
  BeginCall,
  BeginSink,
  ExecuteCall,
  ExecuteSink,
  RunningTransaction,
  SetCall,
} from "../../ports/node-service.ts";
import type { AdmissionControl } from "../admission.ts";
import type { NodeConfig } from "../config.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import type { ReadGate } from "../read/read-gate.ts";
import { ReadTransaction } from "../read/read-transaction.ts";
import { NO_OWNER, type WriteOwner, WriteRequest } from "../writer-driver/write-request.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import { LeaderTransaction } from "./transaction.ts";

export interface WritesParts {
  readonly config: NodeConfig;
  readonly environment: Environment;
  readonly driver: WriterDriver;
  readonly admission: AdmissionControl;
  readonly metrics: NodeMetrics;
  /** Both for read-only transactions. */
  readonly gate: Pick<ReadGate, "admit">;
  readonly readers: Readers;
  /** @returns why this node takes no writes now; null: it does */
  refuseWrite(): Failure | null;
  /** @returns why this node serves no reads now; null: it does */
  refuseRead(): Failure | null;
}

export class Writes {
  readonly #parts: WritesParts;
  readonly #config: NodeConfig;
  readonly #driver: WriterDriver;
  readonly #owner: WriteOwner;
  #nextId = 0;

  constructor(parts: WritesParts) {
    const { config, driver, admission, metrics } = parts;
    this.#parts = parts;
    this.#config = config;
    this.#driver = driver;
    this.#owner = {
      answered: ({ bytes, startedAtMs, call: { action, user } }, why) => {
        admission.leaveWrite(bytes, user);
        metrics.wrote(startedAtMs, why, action.kind === "batch" ? action.batch : undefined);
      },
      cancelled: (request, why) => driver.cancel(request, why),
    };
  }

  execute(call: ExecuteCall, sink: ExecuteSink): { cancel(): void } {
    const { admission, environment, metrics, refuseWrite } = this.#parts;
    const deadlineAtMs = this.#deadlineAtMs(call.timeoutMs);
    const request = new WriteRequest(this.#newId(), call, deadlineAtMs, sink, this.#owner);
    request.startedAtMs = metrics.nowMs();
    const full = admission.enterWrite(request.bytes, call.user);
    const refusal = refuseWrite() ?? full;
    if (refusal === null) this.#driver.submit(request);
    else environment.defer(() => request.fail(refusal));
    return request;
  }

  /** Sets a cluster setting. The caller has checked that this node leads. */
  set({ name, value, timeoutMs, user, token }: SetCall, sink: ExecuteSink): void {
    const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0 };
    const action = { kind: "setting", setting: { name, value } } as const;
    const call = { ...numbers, action, timeoutMs, user, token };
    const deadlineAtMs = this.#deadlineAtMs(timeoutMs);
    const request = new WriteRequest(this.#newId(), call, deadlineAtMs, sink, NO_OWNER);
    request.startedAtMs = this.#parts.metrics.nowMs();
    this.#driver.submit(request);
  }

  begin(call: BeginCall, sink: BeginSink): RunningTransaction {
    if (call.readOnly) return this.#read(call, sink);
    const { config, environment, driver, admission, metrics, refuseWrite } = this.#parts;
    const transaction = new LeaderTransaction(call, this.#deadlineAtMs(call.timeoutMs), sink, {
      id: config.id,
      environment,
      driver,
      admission,
      metrics,
      idleMs: atMost(call.idleMs, config.transactionIdleMs),
      totalMs: atMost(call.totalMs, config.transactionTotalMs),
      writeDeadlineMs: config.writeDeadlineMs,
      nextId: () => this.#newId(),
    });
    transaction.start(refuseWrite());
    return transaction;
  }

  #read(call: BeginCall, sink: BeginSink): RunningTransaction {
    const { config, environment, driver, admission, metrics, gate, readers } = this.#parts;
    const { readDeadlineMs } = config;
    const timeoutMs = call.timeoutMs > 0 ? call.timeoutMs : readDeadlineMs;
    const deadlineAtMs = environment.monotonicMs() + timeoutMs;
    const transaction = new ReadTransaction(deadlineAtMs, sink, {
      id: config.id,
      environment,
      user: call.user,
      clientAddress: call.clientAddress,
      readers,
      driver,
      admission,
      metrics,
      idleMs: atMost(call.idleMs, config.transactionIdleMs),
      totalMs: atMost(call.totalMs, config.transactionTotalMs),
      readDeadlineMs,
    });
    const full = transaction.enter();
    const refusal = this.#parts.refuseRead() ?? full;
    const query = { ...call, statement: new Uint8Array(0), timeoutMs, window: 1 };
    if (refusal === null) gate.admit(query, transaction);
    else environment.defer(() => transaction.refuse(refusal));
    return transaction;
  }

  #newId(): number {
    this.#nextId += 1;
    return this.#nextId;
  }

  #deadlineAtMs(timeoutMs: number): number {
    const nowMs = this.#parts.metrics.nowMs();
    return nowMs + (timeoutMs > 0 ? timeoutMs : this.#config.writeDeadlineMs);
  }
}

/** `requested` 0: the most there may be. */
function atMost(requested: number, most: number): number {
  return requested > 0 ? Math.min(requested, most) : most;
}
