/**
 * Reclaims the free space in this node's databases. Log replication continues, but no entries are
 * applied during the vacuum.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Logger } from "../../ports/environment.ts";
import type { VacuumSink } from "../../ports/node-service.ts";
import type { Compactor } from "../../ports/snapshot.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";

export interface VacuumParts {
  readonly logger: Logger;
  readonly compactor: Compactor | undefined;
  readonly driver: Pick<WriterDriver, "suspend" | "resume">;
  /** Returns the reason that the databases cannot be compacted now, or null if it can. */
  refusal(): Failure | null;
  /**
   * Pauses the application of log entries and prevents this node from becoming leader. Pass null to
   * resume.
   */
  pause(why: Failure | null): void;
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
    const { compactor, refusal, driver, pause, logger } = this.#parts;
    const why = this.#isInProgress ? failure("REFUSED", IN_PROGRESS) : refusal();
    if (why !== null) return sink.failed(why);
    if (compactor === undefined)
      return sink.failed(failure("REFUSED", "this node has no database files"));
    this.#isInProgress = true;
    logger.info({}, "compacting the database");
    pause(failure("NOT_SERVING", "its database is being compacted"));
    driver.suspend();
    this.#copying = compactor.compact((error, compacted) => {
      this.#copying = null;
      this.#end();
      if (compacted === null) {
        const message = `the database was not compacted: ${error?.message}`;
        return sink.failed(failure("UNAVAILABLE", message));
      }
      const { before, after, skipped } = compacted;
      logger.info({ before, after, skipped }, "the database has been compacted");
      sink.done(before, after, skipped);
    });
  }

  /** Calls `run` when the vacuum finishes, or immediately if none is in progress. */
  afterwards(run: () => void): void {
    if (this.#isInProgress) this.#next = run;
    else run();
  }

  /** Cancels the vacuum. Each database is either compacted or unchanged. */
  stop(): void {
    this.#copying?.cancel();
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
