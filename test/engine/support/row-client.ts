/** Sends the requests of a transaction that locks rows to a `TestLeader`, as a node would. */

import { databaseNameOf } from "../../../src/model/databases.ts";
import { toError } from "../../../src/model/errors.ts";
import type { StatementResult } from "../../../src/model/result.ts";
import type { BindValue } from "../../../src/model/value.ts";
import type { RowsAction } from "../../../src/model/write-action.ts";
import type { ExecuteOutcome } from "../../../src/ports/engine.ts";
import { decodeBatchResult } from "../../../src/wire/result-codec.ts";
import { encodeBatch } from "../../../src/wire/statement-codec.ts";
import type { Request, TestLeader } from "./engine-harness.ts";

const NOTHING = new Uint8Array(0);
/** It is above the ids of the leader's jobs. */
let lastOwner = 1_000_000;

export class RowClient {
  readonly id = ++lastOwner;
  readonly #leader: TestLeader;
  readonly #request: Request;

  /** Begins the transaction. `batch` may be a replay. */
  constructor(leader: TestLeader, request: Request = {}, batch: Uint8Array = NOTHING) {
    this.#leader = leader;
    this.#request = { ...request, lockOwner: this.id };
    this.step("begin", batch);
  }

  step(step: RowsAction["step"], batch: Uint8Array = NOTHING, more: Request = {}): ExecuteOutcome {
    // The writer process reuses a job's memory, so overwrite the batch afterwards.
    const frame = Uint8Array.from(batch);
    const action = { kind: "rows", step, batch: frame } as const;
    const outcome = this.#leader.transact(action, { ...this.#request, ...more });
    frame.fill(0xff);
    return outcome;
  }

  send(sql: string, ...args: BindValue[]): ExecuteOutcome {
    return this.step("run", encodeBatch([{ sql, args }]));
  }

  /** Executes a statement that must neither wait nor end the transaction. @throws its error */
  run(sql: string, ...args: BindValue[]): StatementResult {
    const outcome = this.send(sql, ...args);
    if (outcome.kind === "stepFailed") throw toError(outcome.failure);
    if (outcome.kind !== "provisional") throw new Error(`${sql}: ${JSON.stringify(outcome)}`);
    return decodeBatchResult(outcome.result, "auto")[0] as StatementResult;
  }

  commit(): ExecuteOutcome {
    return this.step("commit");
  }

  /** Takes the database's lock. The leader's own methods then continue the transaction. */
  escalate(): ExecuteOutcome {
    return this.#leader.begin(NOTHING, this.#request);
  }

  unlock(): void {
    this.#leader.core.unlock(databaseNameOf(this.#request), this.id);
  }
}
