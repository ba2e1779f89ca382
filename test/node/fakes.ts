/** Fake implementations of a node's ports. The test decides when they respond. */

import { contentCodec, verdictCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import type { Failure } from "../../src/model/errors.ts";
import { DEFAULT_SETTINGS } from "../../src/model/settings.ts";
import type { WriteAction } from "../../src/model/write-action.ts";
import type { RaftLoop } from "../../src/node/consensus/raft-loop.ts";
import type { Proposals } from "../../src/node/write/proposals.ts";
import { NO_OWNER, WriteRequest } from "../../src/node/writer-driver/write-request.ts";
import {
  WriterDriver,
  type WriterDriverEvents,
  type WriterDriverParts,
} from "../../src/node/writer-driver/writer-driver.ts";
import type {
  Engine,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
  Readers,
  SpaceLimit,
  Writer,
  WriterEvents,
} from "../../src/ports/engine.ts";
import type { Environment, Logger } from "../../src/ports/environment.ts";
import type { Log } from "../../src/ports/log.ts";
import type { ExecuteCall } from "../../src/ports/node-service.ts";
import type { Input, RaftStatus } from "../../src/raft/effect.ts";
import type { Configuration, Entry, EntryId } from "../../src/raft/entry.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import { catalogChangeOf } from "../../src/wire/catalog-codec.ts";
import { readCommitTime, writtenDatabaseOf } from "../../src/wire/log-codec.ts";
import { SimEnvironment } from "../sim/environment.ts";
import { Prng } from "../sim/prng.ts";
import { Scheduler } from "../sim/scheduler.ts";

export class Clock {
  readonly scheduler = new Scheduler();
  readonly environment: Environment = new SimEnvironment(this.scheduler, new Prng(1, "test"));

  /** Runs everything that is due within the next `ms` milliseconds. */
  advance(ms: number): void {
    const until = this.scheduler.nowMs + ms;
    for (let steps = 0; this.scheduler.step(until); steps += 1) {
      if (steps > 100_000) throw new Error("the clock never comes to rest");
    }
  }
}

export const silent: Logger = { debug() {}, info() {}, warn() {}, error() {} };

export const EMPTY_STATE: EngineState = {
  appliedIndex: 0,
  appliedTerm: 0,
  timeMs: 0,
  configuration: null,
  settings: DEFAULT_SETTINGS,
  originIndex: 0,
};

/** A writer that records its commands. */
export class FakeWriter implements Writer {
  readonly events: WriterEvents;
  readonly jobs: ExecuteJob[] = [];
  readonly unlocks: number[] = [];
  readonly applies: (readonly Entry[])[] = [];
  readonly commits: EntryId[] = [];
  readonly configurations: Configuration[] = [];
  /** By default, a job that has no outcome is using the CPU. */
  busyMs = Number.POSITIVE_INFINITY;
  spaceLimit: SpaceLimit | null = null;
  ended: "killed" | "closed" | null = null;

  constructor(events: WriterEvents) {
    this.events = events;
  }

  execute(job: ExecuteJob): void {
    this.jobs.push(job);
  }

  unlock(_database: string, owner: number): void {
    this.unlocks.push(owner);
  }

  apply(entries: readonly Entry[]): void {
    this.applies.push(entries);
  }

  commit(last: EntryId): void {
    this.commits.push(last);
  }

  configure(configuration: Configuration): void {
    this.configurations.push(configuration);
  }

  limitSpace(limit: SpaceLimit): void {
    this.spaceLimit = limit;
  }

  kill(): void {
    this.ended = "killed";
  }

  close(): void {
    this.ended = "closed";
  }

  ready(appliedIndex: number): void {
    const appliedTerm = appliedIndex === 0 ? 0 : 1;
    this.events.ready({ ...EMPTY_STATE, appliedIndex, appliedTerm });
  }

  /** Reports the outcome of the job at index `at`. */
  answer(outcome: ExecuteOutcome, at = 0): void {
    const job = this.jobs[at];
    if (job === undefined) throw new Error("no such job");
    this.events.executed(job.id, outcome);
  }

  proposal(at: number): void {
    this.answer({ kind: "proposal", payload: Uint8Array.of(at), result: Uint8Array.of(at) }, at);
  }
}

export class FakeEngine implements Engine {
  readonly untrusted = new Set<string>();
  readonly writers: FakeWriter[] = [];
  readonly verdicts = verdictCodec;
  readonly catalogChangeOf = catalogChangeOf;
  readonly writtenDatabaseOf = writtenDatabaseOf;
  readonly readCommitTime = readCommitTime;
  readonly contents = contentCodec;
  readonly readers: Readers = {
    query: () => ({ fetch() {}, cancel() {} }),
    databaseBytes: () => 0,
    close: (done) => done(),
  };

  install(_mark: EntryId, done: (error: Error | null) => void): void {
    done(null);
  }

  exchange(_mark: EntryId, done: (error: Error | null) => void): void {
    done(null);
  }

  openWriter(events: WriterEvents): Writer {
    const writer = new FakeWriter(events);
    this.writers.push(writer);
    return writer;
  }

  get writer(): FakeWriter {
    const last = this.writers[this.writers.length - 1];
    if (last === undefined) throw new Error("no writer was opened");
    return last;
  }
}

/** A log that stores only terms. Each entry's payload is its index. */
export class FakeLog implements Log {
  readonly identity = {
    nodeId: 1,
    incarnation: "0".repeat(32),
    clusterId: null,
    phase: "blank" as const,
    members: [],
    votesFrom: 0,
    seed: null,
  };
  readonly hardState = { currentTerm: 0, votedFor: 0, commitIndex: 0 };
  onFailure: (error: Error) => void = () => {};
  isFull = false;
  writes = 0;
  missingFile: string | null = null;
  onSpace: (isFull: boolean) => void = () => {};
  readonly terms: number[] = [0];

  firstIndex(): number {
    return 1;
  }

  lastIndex(): number {
    return this.terms.length - 1;
  }

  term(index: number): number {
    const term = this.terms[index];
    if (term === undefined) throw new RangeError(`no entry ${index}`);
    return term;
  }

  entries(from: number, to: number): readonly Entry[] {
    const found: Entry[] = [];
    for (let index = from; index < to; index += 1) {
      found.push({ index, term: this.term(index), kind: "command", payload: Uint8Array.of(index) });
    }
    return found;
  }

  append(): void {}
  compactTo(): void {}
  restart(): void {}
  rotate(done: () => void): void {
    done();
  }
  tailFrom(_entries: number, _bytes: number): number {
    return 1;
  }
  setIdentity(): void {}
  distrust(): void {}

  checkFiles(): boolean {
    return true;
  }
  close(): void {}
}

export interface TestRequest {
  readonly request: WriteRequest;
  answer: { result: Uint8Array; index: number } | Failure | null;
}

let ids = 0;
const BATCH: WriteAction = { kind: "batch", batch: Uint8Array.of(1) };

export function request(
  deadlineAtMs = 1_000_000,
  action: WriteAction = BATCH,
  user = "",
): TestRequest {
  ids += 1;
  const call: ExecuteCall = {
    action,
    session: 0,
    sequence: 0,
    acknowledgedThrough: 0,
    user,
    timeoutMs: 0,
  };
  const sink = {
    done: (result: Uint8Array, index: number) => {
      created.answer = { result, index };
    },
    failed: (failure: Failure) => {
      created.answer = failure;
    },
  };
  const created: TestRequest = {
    request: new WriteRequest(ids, call, deadlineAtMs, sink, NO_OWNER),
    answer: null,
  };
  return created;
}

/** The parts of the driver's environment that a test can replace. */
type DriverFakes = WriterDriverEvents &
  Pick<Proposals, "propose" | "respond" | "chain" | "await"> &
  Pick<WriterDriverParts, "isLowOnSpace" | "idOf"> & { timeMs(): number };

/**
 * Creates a driver for the fake writer. It ignores events that have no fake, and appends proposals
 * to the log in term 2.
 */
export function makeDriver(
  parts: { readonly engine: FakeEngine; readonly log: FakeLog; readonly clock: Clock },
  fakes: Partial<DriverFakes>,
): WriterDriver {
  const { engine, log, clock } = parts;
  const { environment } = clock;
  const propose = () => {
    log.terms.push(2);
    return { index: log.lastIndex(), term: 2 };
  };
  const chain = () => {
    throw new Error("this test has no large transactions");
  };
  return new WriterDriver({
    idOf: fakes.idOf ?? (() => "1-a-1"),
    engine,
    log,
    environment,
    logger: silent,
    proposals: { propose, chain, respond() {}, await() {}, ...fakes },
    clock: { timeMs: () => environment.wallMs(), ...fakes },
    writeDeadlineMs: 30_000,
    procedureDeadlineMs: 2_000,
    isReadLocally: false,
    admit: (entries) => entries.length,
    isLowOnSpace: fakes.isLowOnSpace ?? (() => false),
    memoryBytes: () => 1_000,
    events: {
      applied() {},
      checkpointed() {},
      settings() {},
      opened() {},
      health() {},
      diverged() {},
      externallyChanged() {},
      spaceUsed() {},
      restarted() {},
      paused() {},
      broken: (error) => {
        throw error;
      },
      ...fakes,
    },
  });
}

/**
 * A Raft core whose status and progress are set by the test. `steps` records the inputs that it has
 * received.
 */
export class FakeRaft {
  readonly steps: Input[] = [];
  readonly #status: () => Partial<RaftStatus>;
  readonly #progress: () => readonly Partial<ProgressView>[];

  constructor(
    status: () => Partial<RaftStatus>,
    progress: () => readonly Partial<ProgressView>[] = () => [],
  ) {
    this.#status = status;
    this.#progress = progress;
  }

  readonly status: RaftLoop["status"] = () => this.#status() as RaftStatus;
  readonly progress: RaftLoop["progress"] = () => this.#progress() as readonly ProgressView[];

  step(input: Input): void {
    this.steps.push(input);
  }

  /** The targets of all requested leadership transfers. */
  get transfers(): number[] {
    return this.steps.flatMap((step) => (step.kind === "transferLeadership" ? [step.to] : []));
  }
}
