/**
 * Reclaims free space in this node's database by replacing the file with a compacted copy. Log replication continues.
 * No entries are applied between the start of the copy and the swap, so that reads never go back in time.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Engine } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { VacuumSink } from "../../ports/node-service.ts";
import type { Compacted, Compactor } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";

export interface VacuumParts {
  readonly logger: Logger;
  readonly engine: Pick<Engine, "exchange" | "readers">;
  readonly compactor: Compactor | undefined;
  readonly driver: Pick<WriterDriver, "suspend" | "resume">;
  /** Returns the reason that the database cannot be replaced now, or null if it can. */
  refusal(): Failure | null;
  /** Pauses the application of log entries and prevents this node from becoming leader. Pass null to resume. */
  pause(why: Failure | null): void;
  replaced(mark: EntryId): void;
  broken(error: Error): void;
}

export class Vacuum {
  readonly #parts: VacuumParts;
  #copying: { cancel(): void } | null = null;
  #isInProgress = false;
  #next: () => void = () => {};

  constructor(parts: VacuumParts) {
    this.#parts = parts;
  }

  get isInProgress(): boolean {
    return this.#isInProgress;
  }

  run(sink: VacuumSink): void {
    const { compactor, refusal, driver, pause, engine, logger } = this.#parts;
    const why = this.#isInProgress ? failure("REFUSED", IN_PROGRESS) : refusal();
    if (why !== null) return sink.failed(why);
    if (compactor === undefined)
      return sink.failed(failure("REFUSED", "this node has no database files"));
    const before = engine.readers.databaseBytes();
    this.#isInProgress = true;
    logger.info({ bytes: before }, "compacting the database");
    pause(failure("NOT_SERVING", "its database is being compacted"));
    driver.suspend();
    this.#copying = compactor.compact((error, mark) => {
      this.#copying = null;
      if (mark !== null) return this.#exchange(mark, before, sink);
      this.#end();
      sink.failed(failure("UNAVAILABLE", `the database was not compacted: ${error?.message}`));
    });
  }

  /** Calls `run` when the vacuum finishes, or immediately if none is in progress. */
  afterwards(run: () => void): void {
    if (this.#isInProgress) this.#next = run;
    else run();
  }

  /** Cancels the copy. A file swap that has already started runs to completion. */
  stop(): void {
    this.#copying?.cancel();
  }

  #exchange({ skipped, keepsMain, ...mark }: Compacted, before: number, sink: VacuumSink): void {
    const { engine, logger, replaced, broken } = this.#parts;
    const finish = () => {
      this.#end();
      const after = engine.readers.databaseBytes();
      logger.info({ ...mark, before, after, skipped }, "the database has been compacted");
      sink.done(before, after, skipped);
    };
    if (keepsMain) return finish();
    engine.exchange(mark, (error) => {
      if (error !== null) {
        return broken(new Error(`the database cannot be replaced: ${error.message}`));
      }
      replaced(mark);
      finish();
    });
  }

  #end(): void {
    this.#isInProgress = false;
    this.#parts.driver.resume();
    this.#parts.pause(null);
    const next = this.#next;
    this.#next = () => {};
    next();
  }
}

const IN_PROGRESS = "this node's database is already being compacted";
