/**
 * Defines bugs that tests inject into nodes to prove that the checkers would catch them. Each bug
 * replaces one method, so the program itself contains no code for them.
 */

import type { WriteAction } from "../../src/model/write-action.ts";
import { ReadGate } from "../../src/node/read/read-gate.ts";
import { Proposals } from "../../src/node/write/proposals.ts";
import { Writes } from "../../src/node/write/writes.ts";
import { decodeOptimistic, encodeOptimistic } from "../../src/wire/transaction-codec.ts";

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
  const { execute } = writes;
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
      writes.execute = function (call, sink) {
        return execute.call(this, { ...call, action: withoutResults(call.action) }, sink);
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
    Object.assign(writes, { execute });
  };
}

/**
 * Strips the results from the end of an optimistic transaction, so that there is nothing to
 * compare.
 */
function withoutResults(action: WriteAction): WriteAction {
  const optimistic = action.kind === "batch" ? decodeOptimistic(action.batch) : null;
  if (optimistic === null || optimistic.end === "open") return action;
  const steps = optimistic.steps.map((step) => ({
    ...step,
    checksum: new Uint8Array(0),
    rowids: [],
  }));
  return { kind: "batch", batch: encodeOptimistic({ ...optimistic, steps }) };
}

export const FAULT_VARIABLE = "BALSA_TEST_FAULT";
