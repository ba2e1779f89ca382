/**
 * Runs jobs on database files in a child process, and kills it if a job exceeds its budget
 * (docs/decisions/backups.md#damaged-databases).
 *
 * A schema can make one SQLite call run for hours or crash. One process serves many jobs, and is
 * replaced after it has died.
 */

import { deserialize, serialize } from "node:v8";
import { type BalsaCode, BalsaError } from "../../../model/errors.ts";
import type { Extension } from "../../../model/extension.ts";
import { DEFAULT_LIMITS } from "../../../model/limits.ts";
import type { Logger } from "../../../ports/environment.ts";
import { asBuffer } from "../../../std/bytes.ts";
import { invariant } from "../../../std/invariant.ts";
import { withResolvers } from "../../../std/with-resolvers.ts";
import { POKED } from "../../shared/ipc/frames.ts";
import { FROM_FILE_WORKER, TO_FILE_WORKER } from "../../shared/ipc/pipe-messages.ts";
import type { PageDamage } from "../../shared/sqlite/page-checksums.ts";
import type { JobError, JobInput, JobName, JobResult } from "../../worker/file-jobs.ts";
import { type ChildEvents, EngineProcess } from "./child-process.ts";

/** The result of a job that exceeded its budget or crashed its process. */
export class Abandoned {
  readonly reason: string;
  readonly isOverBudget: boolean;

  constructor(reason: string, isOverBudget = false) {
    this.reason = reason;
    this.isOverBudget = isOverBudget;
  }
}

/**
 * Runs one job at a time. Both methods reject with the job's own error, or if the worker has been
 * closed.
 */
export interface FileWorker {
  readonly isClosed: boolean;
  /** Runs a job that evaluates none of a user's expressions. */
  run<N extends JobName>(name: N, input: JobInput<N>): Promise<JobResult<N>>;
  /**
   * Runs a job within the budget for a file of this size.
   * @param extraMs further CPU time. Such a job gets more memory too, and has no limits if the time
   *   is infinite
   */
  attempt<N extends JobName>(
    name: N,
    input: JobInput<N>,
    bytes: number,
    extraMs?: number,
  ): Promise<JobResult<N> | Abandoned>;
}

/** A worker that its user can observe and stop. */
export interface ControlledWorker extends FileWorker {
  /** Receives what the current job reports. Each report renews the job's time limits. */
  onProgress: (progress: unknown) => void;
  /** Resolves when `kill` is called. */
  readonly closed: Promise<void>;
  /** Ends the current job as if it had exceeded its budget. */
  abandon(why: string): void;
  /** Makes the current job and all later ones reject. Resolves when the process has exited. */
  kill(why: string): Promise<void>;
}

export interface Budget {
  /** CPU time is limited instead of real time, so that a busy machine gives the same result. */
  readonly cpuMs: number;
  readonly cpuMsPerMiB: number;
  readonly memoryBytes: number;
  /** The limit on the real time of `run`. */
  readonly runMsMax: number;
}

const MIB = 1024 * 1024;
const BUDGET: Budget = {
  cpuMs: 2_000,
  cpuMsPerMiB: 500,
  memoryBytes: 1024 * MIB,
  runMsMax: Number.POSITIVE_INFINITY,
};
/** A job that only waits, such as for a hanging disk, ends after this multiple of its CPU time. */
const REAL_TIME_FACTOR = 50;
/** A job with extra time gets this multiple of the memory. */
const EXTRA_MEMORY_FACTOR = 4;
const POKE_MS = 100;

type Child = Pick<EngineProcess, "send" | "poke" | "kill">;

interface Job {
  resolve(result: unknown): void;
  reject(error: Error): void;
  /** Null for `run`, and infinite for an attempt without a budget. */
  readonly cpuMsMax: number | null;
  readonly memoryBytesMax: number;
  /** The process's CPU time when the job was first measured, or first after its last progress. */
  firstCpuMs: number | null;
  /** Set once the process has been killed because of this job. */
  excess: string | null;
  readonly timer: NodeJS.Timeout;
}

export class ProcessFileWorker implements ControlledWorker {
  /** Called for each file in which a job has met a page that fails its checksum. */
  onDamage: (damage: PageDamage) => void = () => {};
  onProgress: (progress: unknown) => void = () => {};
  readonly #closing = withResolvers<void>();
  readonly closed = this.#closing.promise;
  readonly #start: (events: ChildEvents) => Child;
  readonly #budget: Budget;
  #child: Child | null = null;
  /** A process that fails before it is ready says nothing about a file. */
  #isReady = false;
  /**
   * How much memory the process may have kept from jobs with extra time. It does not count against
   * other jobs.
   */
  #retainedBytes = 0;
  #exited: Promise<void> = Promise.resolve();
  #job: Job | null = null;
  /** The real time since the current job began or reported progress. */
  #waitedMs = 0;
  #whyClosed: string | null = null;

  /** @param start starts a process with the role `file-worker` */
  constructor(start: (events: ChildEvents) => Child, budget: Partial<Budget> = {}) {
    this.#start = start;
    this.#budget = { ...BUDGET, ...budget };
  }

  get isClosed(): boolean {
    return this.#whyClosed !== null;
  }

  run<N extends JobName>(name: N, input: JobInput<N>): Promise<JobResult<N>> {
    return this.#send(name, input, null) as Promise<JobResult<N>>;
  }

  attempt<N extends JobName>(name: N, input: JobInput<N>, bytes: number, extraMs = 0) {
    const { cpuMs, cpuMsPerMiB } = this.#budget;
    const cpuMsMax = Math.round(cpuMs + extraMs + (cpuMsPerMiB * bytes) / MIB);
    return this.#send(name, input, cpuMsMax, extraMs) as Promise<JobResult<N> | Abandoned>;
  }

  abandon(why: string): void {
    if (this.#job !== null) this.#job.excess ??= why;
    this.#child?.kill(why);
  }

  kill(why: string): Promise<void> {
    this.#whyClosed ??= why;
    this.#closing.resolve();
    this.#child?.kill(why);
    return this.#exited;
  }

  #send(name: JobName, input: unknown, cpuMsMax: number | null, extraMs = 0): Promise<unknown> {
    invariant(this.#job === null, "a file worker runs one job at a time");
    if (this.#whyClosed !== null) return Promise.reject(new Error(this.#whyClosed));
    const child = this.#child ?? this.#spawn();
    const { memoryBytes } = this.#budget;
    const extraBytes = Number.isFinite(extraMs) ? EXTRA_MEMORY_FACTOR * memoryBytes : extraMs;
    if (extraMs > 0) this.#retainedBytes = Math.max(this.#retainedBytes, extraBytes);
    const memoryBytesMax = this.#retainedBytes + (extraMs > 0 ? 0 : memoryBytes);
    child.send(TO_FILE_WORKER.job, 0, serialize({ name, input }));
    const realMsMax = cpuMsMax === null ? this.#budget.runMsMax : REAL_TIME_FACTOR * cpuMsMax;
    this.#waitedMs = 0;
    const timer = setInterval(() => {
      this.#waitedMs += POKE_MS;
      if (this.#waitedMs > realMsMax) this.abandon(`it took longer than ${realMsMax} ms`);
      else if (Number.isFinite(cpuMsMax) && this.#isReady) child.poke();
    }, POKE_MS);
    return new Promise((resolve, reject) => {
      this.#job = {
        resolve,
        reject,
        cpuMsMax,
        memoryBytesMax,
        firstCpuMs: null,
        excess: null,
        timer,
      };
    });
  }

  #spawn(): Child {
    let exited = () => {};
    this.#exited = new Promise((resolve) => {
      exited = resolve;
    });
    this.#isReady = false;
    this.#retainedBytes = 0;
    this.#child = this.#start({
      frame: (type, id, payload) => this.#receive(type, id, payload),
      exited: (reason) => {
        this.#child = null;
        const job = this.#takeJob();
        if (this.#isReady && this.#whyClosed === null && job?.cpuMsMax != null)
          job.resolve(new Abandoned(job.excess ?? reason, job.excess !== null));
        else job?.reject(new Error(reason));
        exited();
      },
    });
    return this.#child;
  }

  #receive(type: number, id: number, payload: Uint8Array): void {
    // The job of a killed process ends with its exit, so that the next job gets a new process.
    if (this.#job?.excess !== null) return;
    if (type === FROM_FILE_WORKER.ready) this.#isReady = true;
    else if (type === POKED) this.#measure(this.#job, asBuffer(payload).readDoubleLE(), id * 1024);
    else if (type === FROM_FILE_WORKER.progress) {
      [this.#job.firstCpuMs, this.#waitedMs] = [null, 0];
      this.onProgress(deserialize(payload));
    } else if (type === FROM_FILE_WORKER.damage) this.onDamage(deserialize(payload));
    else if (type === FROM_FILE_WORKER.failed)
      this.#takeJob()?.reject(errorOf(deserialize(payload)));
    else this.#takeJob()?.resolve(deserialize(payload));
  }

  #measure(job: Job, cpuMs: number, memoryBytes: number): void {
    // The response to a poke can arrive during the next job.
    if (job.cpuMsMax === null || !Number.isFinite(job.cpuMsMax)) return;
    job.firstCpuMs ??= cpuMs;
    if (memoryBytes > job.memoryBytesMax)
      this.abandon(`it needs more than ${job.memoryBytesMax / MIB} MiB of memory`);
    else if (cpuMs - job.firstCpuMs > job.cpuMsMax)
      this.abandon(`it needs more than ${job.cpuMsMax} ms of CPU time`);
  }

  #takeJob(): Job | null {
    const job = this.#job;
    clearInterval(job?.timer);
    this.#job = null;
    return job;
  }
}

function errorOf({ message, code, isBalsaError }: JobError): Error {
  if (isBalsaError) return new BalsaError(code as BalsaCode, message);
  return Object.assign(new Error(message), { code });
}

export interface FileWorkerOptions {
  /** The directory for SQLite's temporary files. */
  readonly dir: string;
  readonly extensions: readonly Extension[];
  /** Kills the worker. */
  readonly signal?: AbortSignal | undefined;
  readonly budget?: Partial<Budget>;
  /** Receives the process's output. */
  readonly logger?: Logger | undefined;
  /** Whether the process may import a procedure module. */
  readonly runsProcedures?: boolean;
  /**
   * Whether the process skips all syncs, because a power cut would make its files useless anyway.
   * The caller must sync the files that it keeps.
   */
  readonly isScratch?: boolean;
}

const SILENT = { debug() {}, info() {}, warn() {}, error() {} };

/**
 * Provides a worker without a running node. Its process starts with the first job, and has exited
 * when this function returns.
 */
export async function withFileWorker<T>(
  options: FileWorkerOptions,
  use: (worker: FileWorker) => Promise<T>,
): Promise<T> {
  const { dir, extensions, signal, budget, isScratch } = options;
  const { logger = SILENT, runsProcedures = false } = options;
  const known = extensions.map((one) => ({ functions: [], collations: [], modules: [], ...one }));
  const given = { dir, extensions: known, limits: DEFAULT_LIMITS, lockWaitMs: 0, walBytesMax: 0 };
  const worker = new ProcessFileWorker((events) => {
    const child = new EngineProcess({ logger, dir, runsProcedures });
    child.start();
    child.become({ ...given, isScratch, role: "file-worker" }, events);
    return child;
  }, budget);
  const abort = () => void worker.kill("it was interrupted");
  signal?.addEventListener("abort", abort);
  try {
    return await use(worker);
  } finally {
    signal?.removeEventListener("abort", abort);
    await worker.kill("its work is done");
  }
}
