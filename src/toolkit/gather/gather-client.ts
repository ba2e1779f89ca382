/**
 * The rows that `gather` has collected. A worker thread stores and queries them, so that the
 * application is not blocked.
 */

import { Worker } from "node:worker_threads";
import { answerOf } from "../../client/call/answer.ts";
import { onAbort } from "../../client/call/on-abort.ts";
import { toBinding } from "../../client/statement/args.ts";
import { byNumber } from "../../model/args.ts";
import { BalsaError, toError } from "../../model/errors.ts";
import type { StatementInput } from "../../model/statement.ts";
import type { Row } from "../../model/value.ts";
import { threadOptions } from "../../std/own-environment.ts";
import { threadEntry } from "../../std/package-files.ts";
import type { FromGatherThread, GatheredPart, ToGatherThread } from "./gather-main.ts";

const MAIN = threadEntry("toolkit/gather/gather-main");

export class GatheredRows {
  readonly #thread = new Worker(MAIN, { name: "balsa gather", ...threadOptions(MAIN) });
  /** The thread responds in order. */
  readonly #pending: { resolve(rows: Row[]): void; reject(error: unknown): void }[] = [];
  readonly #forgetSignal: () => void;
  #closedBy: unknown = null;

  constructor(signal: AbortSignal | undefined) {
    this.#thread.on("message", (response: FromGatherThread) => {
      const pending = this.#pending.shift();
      if (response.kind === "rows") pending?.resolve(response.rows);
      else pending?.reject(toError(response.failure));
    });
    this.#thread.on("error", (error) => this.close(error));
    this.#thread.on("exit", () => this.close());
    const cancel = () =>
      this.close(new BalsaError("CANCELLED", "the call was cancelled", { cause: signal?.reason }));
    this.#forgetSignal = signal === undefined ? () => {} : onAbort(signal, cancel);
  }

  get isClosed(): boolean {
    return this.#closedBy !== null;
  }

  /** Resolves when the rows are stored. The first part of a table determines its columns. */
  async add(part: GatheredPart): Promise<void> {
    await this.#request({ kind: "add", ...part });
  }

  /** Sets the type and collation of each column. Call it after the last part. */
  async declare(table: string, declarations: readonly string[]): Promise<void> {
    await this.#request({ kind: "declare", table, declarations });
  }

  async query({ sql, args = [] }: StatementInput): Promise<Row[]> {
    return await this.#request({ kind: "query", sql, args: toBinding(byNumber(sql, args)) });
  }

  #request(request: ToGatherThread): Promise<Row[]> {
    return answerOf((resolve, reject) => {
      if (this.isClosed) return reject(this.#closedBy);
      this.#thread.postMessage(request);
      this.#pending.push({ resolve, reject });
    });
  }

  /**
   * Fails the pending calls immediately. The thread ends, and SQLite deletes its file, when the
   * current statement finishes.
   */
  close(reason: unknown = new BalsaError("INTERNAL", "the thread of gather has exited")): void {
    if (this.isClosed) return;
    this.#closedBy = reason;
    this.#forgetSignal();
    for (const { reject } of this.#pending.splice(0)) reject(reason);
    this.#thread.postMessage({ kind: "close" } satisfies ToGatherThread);
  }
}
