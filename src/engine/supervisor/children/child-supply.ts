/**
 * Starts child processes, and keeps a spare one in reserve (docs/decisions/nodes.md#processes).
 *
 * The spare has already loaded its program and can assume any role within milliseconds. A cold
 * start takes 100 ms or more.
 */

import type { Logger } from "../../../ports/environment.ts";
import { backoffMs } from "../../../std/backoff.ts";
import type { ChildArguments, ChildRole } from "../../shared/ipc/pipe-messages.ts";
import { type ChildEvents, EngineProcess } from "./child-process.ts";

export interface ChildSupplyOptions {
  /** The arguments that all children receive. */
  readonly given: Omit<ChildArguments, "role">;
  /** Returns the procedure code for a new writer. */
  readonly procedures?: (() => ChildArguments["procedures"]) | undefined;
  /** Whether to keep a process in reserve. */
  readonly reserve: boolean;
  /** The program and its initial arguments. Defaults to Node.js with the built entry point. */
  readonly command?: readonly string[] | undefined;
  readonly logger: Logger;
}

/**
 * The delay before starting a new spare, because the host is usually busy right after a spare has
 * been used.
 */
const REFILL_MS = 250;
const REFILL_MS_MAX = 30_000;

export class ChildSupply {
  readonly #options: ChildSupplyOptions;
  #reserve: EngineProcess | null = null;
  #timer: NodeJS.Timeout | null = null;
  #delayMs = 0;
  #closed = false;

  constructor(options: ChildSupplyOptions) {
    this.#options = options;
  }

  get logger(): Logger {
    return this.#options.logger;
  }

  get reservePid(): number {
    return this.#reserve?.pid ?? 0;
  }

  /** Returns a process with the given role. If the process fails to start, `exited` is emitted. */
  take(
    role: ChildRole,
    events: ChildEvents,
    own: Pick<ChildArguments, "isAfterCrash" | "loan"> = {},
  ): EngineProcess {
    const child = this.#reserve ?? this.#spawn();
    this.#reserve = null;
    const procedures = role.endsWith("writer") ? this.#options.procedures?.() : undefined;
    child.become({ ...this.#options.given, role, procedures, ...own }, events);
    this.#refill(this.#delayMs);
    this.#delayMs = REFILL_MS;
    return child;
  }

  /** Starts the process of a file worker, without using the spare. */
  run(events: ChildEvents): EngineProcess {
    const child = this.#spawn();
    child.become({ ...this.#options.given, role: "file-worker" }, events);
    return child;
  }

  /** Stops the spare process without replacing it. */
  close(done: () => void): void {
    this.#closed = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
    const reserve = this.#reserve;
    this.#reserve = null;
    if (reserve === null) {
      setImmediate(done);
      return;
    }
    reserve.unassigned = done;
    reserve.kill("the node is closing");
  }

  #refill(delayMs: number): void {
    if (!this.#options.reserve || this.#closed || this.#timer !== null) return;
    this.#timer = setTimeout(() => {
      this.#timer = null;
      if (this.#reserve === null && !this.#closed) this.#fill();
    }, delayMs).unref();
  }

  #fill(): void {
    const child = this.#spawn();
    this.#reserve = child;
    child.unassigned = (reason) => {
      if (this.#reserve !== child) return;
      this.#reserve = null;
      this.#delayMs = backoffMs(this.#delayMs, 1, REFILL_MS_MAX);
      this.#options.logger.warn({ reason, pid: child.pid }, "the reserve process died");
      this.#refill(this.#delayMs);
    };
  }

  #spawn(): EngineProcess {
    const { command, logger, given, procedures } = this.#options;
    const runsProcedures = procedures !== undefined;
    const child = new EngineProcess({ logger, dir: given.dir, command, runsProcedures });
    child.start();
    return child;
  }
}
