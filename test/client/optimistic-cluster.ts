/** A fake cluster that serves optimistic and pessimistic transactions without conflicts. */

import type { Transaction } from "../../src/client/index.ts";
import type { OptimisticTransaction, Request } from "../../src/wire/generated/messages.ts";
import { BatchResultWriter } from "../../src/wire/result-codec.ts";
import { decodeOptimistic, encodeOptimisticResult } from "../../src/wire/transaction-codec.ts";
import { writeSeed } from "../support/random.ts";
import { FakeCluster, type FakeStream, type Script } from "./fake-cluster.ts";

export const CONFLICT = { facts: { reason: "conflict" } };
export const RETRIES = { locking: "optimistic", retries: 3 } as const;

export const insert = (tx: Transaction) => tx.prepare("INSERT INTO t VALUES (?)").run(1);

export class OptimisticCluster extends FakeCluster {
  /** All optimistic transactions that the nodes have received. */
  readonly validations: OptimisticTransaction[] = [];
  /** Lets a test answer a validation. Returning false selects the default response. */
  answer: (optimistic: OptimisticTransaction, id: number, stream: FakeStream) => boolean = () =>
    false;
  /**
   * Lets a test answer a step of a pessimistic transaction. Returning false selects the default
   * response.
   */
  answerStep: (id: number, stream: FakeStream) => boolean = () => false;

  override async start(nodes: number): Promise<void> {
    await super.start(nodes);
    for (const node of this.nodes) node.script = this.serveTransactions;
  }

  get begins(): number {
    return this.nodes.flatMap((node) => node.of("begin")).length;
  }

  readonly serveTransactions: Script = ({ id, body }: Request, stream) => {
    if (body.kind === "begin") {
      stream.send(id, {
        kind: "begin",
        node: stream.node.id,
        index: 1,
        lagMs: 0,
        result: new Uint8Array(0),
      });
      return true;
    }
    if (body.kind === "step") {
      if (body.step === "rollback" || !this.answerStep(id, stream)) {
        stream.send(id, { kind: "execute", result: plainResult(), index: 0 });
      }
      return true;
    }
    const optimistic = body.kind === "execute" ? decodeOptimistic(body.batch) : null;
    if (optimistic === null) return false;
    this.validations.push(optimistic);
    if (!this.answer(optimistic, id, stream)) {
      const index = optimistic.end === "open" ? 0 : 40;
      stream.send(id, { kind: "execute", result: resultOf(optimistic), index });
    }
    return true;
  };
}

/** Encodes the result of a single statement with rowid 5. */
function plainResult(): Buffer {
  const writer = new BatchResultWriter();
  writer.start();
  writer.beginResult();
  writer.endResult(1, 5);
  return writer.finish();
}

/**
 * Encodes the result of a validation. On commit, rowids that the function has not read change to 6.
 */
export function resultOf(
  { steps, end }: OptimisticTransaction,
  rowid: number | bigint = 5,
): Uint8Array {
  const fresh = steps.filter(({ checksum }) => checksum.length === 0);
  return encodeOptimisticResult({
    ...{ timeMs: 1_000, seed: writeSeed(7) },
    answers: fresh.map(() => {
      return { result: plainResult(), checksum: Buffer.of(1), failure: null };
    }),
    rowids: steps.map(({ rowids }) => {
      return rowids.length > 0 ? rowids : [end === "commit" && rowid === 5 ? 6 : rowid];
    }),
  });
}
