/**
 * A simulated client that keeps many writes in flight through the client library's own queue, and
 * checks that they take effect in the order in which they were issued.
 */

import type { NumberedCall } from "../../src/client/call/write-call.ts";
import { WriteQueue } from "../../src/client/write-order/write-queue.ts";
import { type Failure, isBalsaCode } from "../../src/model/errors.ts";
import { decodeBatchResult } from "../../src/wire/result-codec.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import { demand } from "./checkers/violation.ts";
import { SimSession } from "./sim-session.ts";

const PENDING_MAX = 6;
const SCHEMA = [
  { sql: "CREATE TABLE IF NOT EXISTS pipeline (session, n, PRIMARY KEY (session, n))" },
  { sql: "CREATE TABLE IF NOT EXISTS latch (id INTEGER PRIMARY KEY)" },
];
/**
 * The first fails unless the second has run since, so a retry can succeed where its first attempt
 * failed.
 */
const LATCHES = ["INSERT INTO latch VALUES (1)", "DELETE FROM latch"];

interface PipelinedWrite extends NumberedCall {
  readonly n: number;
  readonly batch: Uint8Array;
}

export class PipeliningClient extends SimSession {
  #queue: WriteQueue | null = null;
  readonly #pending = new Set<PipelinedWrite>();
  #issued = 0;

  protected opened(): void {
    const queue = new WriteQueue({
      openSession: () => {},
      send: (call) => this.#attempt(queue, call as PipelinedWrite),
    });
    queue.adopt(this.session);
    this.#queue = queue;
    this.next();
  }

  protected next(): void {
    const queue = this.#queue;
    if (this.isStopped || queue === null) return;
    for (let burst = this.parts.random.below(4); burst > 0; burst -= 1)
      if (this.#pending.size < PENDING_MAX) queue.add(this.#newWrite());
    this.later(60, () => this.#queue === queue && this.next());
  }

  #newWrite(): PipelinedWrite {
    const { session } = this;
    const n = ++this.#issued;
    const batch = encodeBatch([
      ...SCHEMA,
      { sql: this.parts.random.pick(LATCHES) },
      { sql: "INSERT INTO pipeline VALUES (?, ?)", args: [session, n] },
      { sql: "SELECT max(n) AS n FROM pipeline WHERE session = ?", args: [session] },
    ]);
    // The queue uses only these fields of a call.
    const fields: Partial<PipelinedWrite> = { n, batch, bytes: batch.length, session: null };
    const write = fields as PipelinedWrite;
    this.#pending.add(write);
    this.busy = true;
    return write;
  }

  #attempt(queue: WriteQueue, write: PipelinedWrite): void {
    const { batch, sequence, follows, n } = write;
    const call = {
      action: { kind: "batch", batch } as const,
      session: this.session,
      sequence,
      follows,
      acknowledgedThrough: write.session?.acknowledgedThrough ?? 0,
      user: "",
      timeoutMs: 1_000,
    };
    const resend = () => this.later(30, () => this.#queue === queue && queue.resend(write));
    const done = (result: Uint8Array): void => {
      const latest = decodeBatchResult(result, "number").at(-1)?.rows[0]?.["n"];
      demand(latest === n, "writes keep their order", () => `write ${n} ran after write ${latest}`);
      this.parts.coverage.add("pipelined writes");
      this.#settle(queue, write);
    };
    const failed = ({ code, message }: Failure): void => {
      if (this.#queue !== queue) return;
      if (code === "OUT_OF_ORDER" || code === "TRANSACTION_ABORTED")
        this.parts.coverage.add(
          code === "OUT_OF_ORDER" ? "writes out of order" : "writes overtaken",
        );
      if (code === "OUT_OF_ORDER") queue.outOfOrder(write);
      else if (code === "SESSION_EXPIRED") this.#beginAnew();
      else if (code === "TRANSACTION_ABORTED" || !isBalsaCode(code)) this.#settle(queue, write);
      else if (this.mayRetry(code)) resend();
      else throw new Error(`a pipelined write failed with ${code}: ${message}`);
    };
    this.ask(
      (node, once) =>
        node.execute(call, {
          done: (result) => once(() => done(result)),
          failed: (why) => once(() => failed(why)),
        }),
      resend,
      this.parts.random.chance(0.95),
    );
  }

  #settle(queue: WriteQueue, write: PipelinedWrite): void {
    if (this.#queue !== queue) return;
    this.#pending.delete(write);
    this.busy = this.#pending.size > 0;
    queue.settled(write);
  }

  #beginAnew(): void {
    this.#queue = null;
    this.#pending.clear();
    this.busy = false;
    this.start();
  }
}
