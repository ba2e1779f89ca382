/**
 * Returns the free space in this node's database to the disk: a compact copy replaces the file while the log continues.
 * Nothing is applied from the start of the copy until the exchange, so that no read sees an older state than an earlier one.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Engine } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { VacuumSink } from "../../ports/node-service.ts";
import type { Compactor } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";

export interface VacuumParts {
  readonly logger: Logger;
  readonly engine: Pick<Engine, "exchange" | "readers">;
  readonly compactor: Compactor | undefined;
  readonly driver: Pick<WriterDriver, "suspend" | "resume">;
  /** @returns why the database cannot be replaced now; null: it can */
  refusal(): Failure | null;
  /** Nothing is applied for this reason, and the node must not lead; null ends it. */
  pause(why: Failure | null): void;
  replaced(mark: EntryId): void;
  broken(error: Error): void;
}

export class Vacuum {
  readonly #parts: VacuumParts;
  #copying: { cancel(): void } | null = null;
  #isUnderWay = false;
  #next: () => void = () => {};

  constructor(parts: VacuumParts) {
    this.#parts = parts;
  }

  get isUnderWay(): boolean {
    return this.#isUnderWay;
  }

  run(sink: VacuumSink): void {
    const { compactor, refusal, driver, pause, engine, logger } = this.#parts;
    const why = this.#isUnderWay ? failure("REFUSED", UNDER_WAY) : refusal();
    if (why !== null) return sink.failed(why);
    if (compactor === undefined) return sink.failed(failure("REFUSED", "this node has no files"));
    const before = engine.readers.databaseBytes();
    this.#isUnderWay = true;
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

  /** Runs this when the vacuum has ended; at once if none is under way. */
  afterwards(run: () => void): void {
    if (this.#isUnderWay) this.#next = run;
    else run();
  }

  /** Cancels the copy. An exchange that has begun is completed. */
  stop(): void {
    this.#copying?.cancel();
  }

  #exchange(mark: EntryId, before: number, sink: VacuumSink): void {
    const { engine, logger, replaced, broken } = this.#parts;
    engine.exchange(mark, (error) => {
      if (error !== null) {
        return broken(new Error(`the database cannot be replaced: ${error.message}`));
      }
      replaced(mark);
      this.#end();
      const after = engine.readers.databaseBytes();
      logger.info({ ...mark, before, after }, "the database is compacted");
      sink.done(before, after);
    });
  }

  #end(): void {
    this.#isUnderWay = false;
    this.#parts.driver.resume();
    this.#parts.pause(null);
    const next = this.#next;
    this.#next = () => {};
    next();
  }
}

const UNDER_WAY = "the database of this node is being compacted already";
