/**
 * Defines bugs that tests inject into nodes to prove that the checkers would catch them. Each bug
 * replaces one method, so the program itself contains no code for them.
 */

import { ReadGate } from "../../../src/node/read/read-gate.ts";
import { Proposals } from "../../../src/node/write/proposals.ts";
import { Writes } from "../../../src/node/write/writes.ts";
import type { BeginCall, RunningTransaction } from "../../../src/ports/node-service.ts";
import { peekBatch } from "../../../src/wire/statement-codec.ts";

export type InjectedFault =
  | "answer-before-quorum"
  | "error-before-commit"
  | "no-comparison"
  | "no-dedup"
  | "skip-read-index";

/** @returns a function that removes the fault */
export function injectFault(fault: InjectedFault): () => void {
  const proposals = Proposals.prototype;
  const gate = ReadGate.prototype;
  const writes = Writes.prototype;
  const { propose, respond } = proposals;
  const { barrier } = gate;
  const { begin, execute } = writes;
  switch (fault) {
    case "answer-before-quorum":
      proposals.propose = function (request, payload, result) {
        const at = propose.call(this, request, payload, result);
        // The response to a setting waits for the writer, which must not be called in the middle of
        // a proposal.
        if (at !== null && !request.isSetting) request.done(result, at.index);
        return at;
      };
      break;
    case "error-before-commit":
      proposals.respond = function (request, outcome, seen) {
        if (outcome.kind === "answer") respond.call(this, request, outcome, seen);
        else request.fail(outcome.failure);
      };
      break;
    case "no-comparison":
      writes.begin = function (call, sink) {
        if (call.locksRows !== true || call.isReplay === true) return begin.call(this, call, sink);
        const running = begin.call(this, { ...call, batch: new Uint8Array(0) }, sink);
        return withReadsOutside(this, call, running);
      };
      break;
    case "no-dedup":
      writes.execute = function (call, sink) {
        const isBatch = call.action.kind === "batch";
        return execute.call(this, isBatch ? { ...call, session: 0, sequence: 0 } : call, sink);
      };
      break;
    case "skip-read-index":
      gate.barrier = (waiter) => waiter.admit(0);
      break;
  }
  return () => {
    Object.assign(proposals, { propose, respond });
    Object.assign(gate, { barrier });
    Object.assign(writes, { begin, execute });
  };
}

/** Executes a transaction's reads outside it, so that they have neither locks nor checksums. */
function withReadsOutside(
  writes: Writes,
  { user, writeOptions }: BeginCall,
  running: RunningTransaction,
): RunningTransaction {
  const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0 };
  return {
    cancel: () => running.cancel(),
    keepAlive: () => running.keepAlive(),
    step(call, sink) {
      const { batch, timeoutMs } = call;
      if (!peekBatch(batch).sql.startsWith("SELECT")) return running.step(call, sink);
      const action = { kind: "batch", batch } as const;
      return writes.execute({ ...numbers, action, timeoutMs, user, writeOptions }, sink);
    },
  };
}

export const FAULT_VARIABLE = "BALSA_TEST_FAULT";
