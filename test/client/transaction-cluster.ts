/** A fake cluster that serves interactive transactions with either kind of locking. */

import type { Transaction } from "../../src/client/index.ts";
import type { Request, StepKind } from "../../src/wire/generated/messages.ts";
import { BatchResultWriter } from "../../src/wire/result-codec.ts";
import { FakeCluster, type FakeStream, type Script } from "./fake-cluster.ts";

export const CONFLICT = { facts: { reason: "conflict" } };
export const RETRIES = { locking: "rows", retries: 3 } as const;

export const insert = (tx: Transaction) => tx.prepare("INSERT INTO t VALUES (?)").run(1);

export class TransactionCluster extends FakeCluster {
  /** The kinds of all steps that the nodes have received. */
  readonly steps: StepKind[] = [];
  /** Lets a test answer a step other than a rollback. Returning false selects the default. */
  answerStep: (id: number, stream: FakeStream, step: StepKind) => boolean = () => false;

  override async start(nodes: number): Promise<void> {
    await super.start(nodes);
    for (const node of this.nodes) node.script = this.serveTransactions;
  }

  get begins(): number {
    return this.nodes.flatMap((node) => node.of("begin")).length;
  }

  /** Aborts the transactions of the next `count` steps of this kind. */
  abortAt(kind: StepKind, count = 1, why = CONFLICT): void {
    let left = count;
    this.answerStep = (id, stream, step) => {
      if (step !== kind || left-- <= 0) return false;
      stream.fail(id, "TRANSACTION_ABORTED", why);
      return true;
    };
  }

  readonly serveTransactions: Script = ({ id, body }: Request, stream) => {
    if (body.kind === "begin") {
      const result = new Uint8Array(0);
      stream.send(id, {
        kind: "begin",
        node: stream.node.id,
        index: 1,
        lagMs: 0,
        result,
        lockedAt: { index: 1, term: 1 },
      });
      return true;
    }
    if (body.kind !== "step") return false;
    const { step } = body;
    this.steps.push(step);
    if (step === "rollback" || !this.answerStep(id, stream, step)) {
      const index = step === "commit" || step === "rollback" ? 40 : 0;
      stream.send(id, { kind: "execute", result: plainResult(), index });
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
