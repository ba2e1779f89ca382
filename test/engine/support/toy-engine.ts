/**
 * Creates a `EngineSupervisor` with a fresh directory and, by default, toy child processes.
 *
 * Also provides a writer whose events can be awaited and a sink that collects results. All
 * processes exit when the test ends.
 */

import { mkdtempSync, readdirSync, readFileSync, readlinkSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { onTestFinished } from "vitest";
import {
  EngineSupervisor,
  type EngineSupervisorOptions,
} from "../../../src/engine/supervisor/engine-supervisor.ts";
import type { Failure } from "../../../src/model/errors.ts";
import type { ClusterSettings } from "../../../src/model/settings.ts";
import type {
  DigestMismatch,
  EngineState,
  ExecuteOutcome,
  QuerySink,
} from "../../../src/ports/engine.ts";
import type { EntryId } from "../../../src/raft/entry.ts";
import { job, SILENT, TOY } from "./toy-processes.ts";

export function freshDirectory(): string {
  const dir = mkdtempSync(join(tmpdir(), "balsa-process-"));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

function watched(engine: EngineSupervisor): EngineSupervisor {
  onTestFinished(() => new Promise<void>((resolve) => engine.readers.close(resolve)));
  return engine;
}

/** Creates an engine that uses the compiled child processes and the real state machine. */
export function realEngine(options: Partial<EngineSupervisorOptions> = {}): EngineSupervisor {
  return watched(new EngineSupervisor({ dir: freshDirectory(), logger: SILENT, ...options }));
}

export function toyEngine(options: Partial<EngineSupervisorOptions> = {}): EngineSupervisor {
  return realEngine({ command: TOY, ...options });
}

export type WriterEvent =
  | { readonly kind: "ready"; readonly state: EngineState }
  | { readonly kind: "executed"; readonly id: number; readonly outcome: ExecuteOutcome }
  | { readonly kind: "applied"; readonly last: EntryId; readonly mismatch: DigestMismatch | null }
  | { readonly kind: "committed"; readonly last: EntryId }
  | { readonly kind: "changed"; readonly what: string }
  | { readonly kind: "exited"; readonly reason: string };

/**
 * A writer that records its events. `next` waits for the first event that has not been consumed
 * yet.
 */
export class WatchedWriter {
  readonly events: WriterEvent[] = [];
  /** Checkpoints happen spontaneously, so they are recorded separately from `events`. */
  readonly checkpoints: number[] = [];
  readonly settings: ClusterSettings[] = [];
  readonly memoryUsed: number[] = [];
  readonly writer: ReturnType<EngineSupervisor["openWriter"]>;
  #taken = 0;
  #wake: (() => void) | null = null;

  constructor(engine: EngineSupervisor) {
    let inCall = true;
    const take = (event: WriterEvent): void => {
      if (inCall) throw new Error("an event inside the call that causes it");
      this.events.push(event);
      this.#wake?.();
    };
    this.writer = engine.openWriter({
      ready: (state) => take({ kind: "ready", state }),
      executed: (id, outcome) => take({ kind: "executed", id, outcome }),
      applied: (last, mismatch) => take({ kind: "applied", last, mismatch }),
      committed: (last) => take({ kind: "committed", last }),
      settings: (settings) => this.settings.push(settings),
      checkpointed: (index) => this.checkpoints.push(index),
      changed: (what) => take({ kind: "changed", what }),
      spaceUsed: () => {},
      memoryUsed: (bytes) => this.memoryUsed.push(bytes),
      exited: (reason) => take({ kind: "exited", reason }),
    });
    inCall = false;
    onTestFinished(async () => {
      this.writer.kill();
      while (this.events.at(-1)?.kind !== "exited") await this.next();
    });
  }

  async next(): Promise<WriterEvent> {
    for (;;) {
      const event = this.events[this.#taken];
      if (event !== undefined) {
        this.#taken += 1;
        return event;
      }
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }

  /** Waits for the next event, which must be of the given kind. */
  async expect<K extends WriterEvent["kind"]>(kind: K): Promise<WriterEvent & { kind: K }> {
    const event = await this.next();
    if (event.kind !== kind) throw new Error(`expected ${kind}, got ${JSON.stringify(event)}`);
    return event as WriterEvent & { kind: K };
  }

  execute(id: number, sql: string): void {
    this.writer.execute(job(id, sql));
  }
}

/** A running query that collects its chunks and can be awaited. */
export class WatchedQuery implements QuerySink {
  readonly chunks: string[] = [];
  failure: Failure | null = null;
  done = false;
  #wake: (() => void)[] = [];

  chunk(bytes: Uint8Array, done: boolean): void {
    if (this.isOver) throw new Error("a chunk after the end");
    this.chunks.push(Buffer.from(bytes).toString());
    this.done = done;
    this.#notify();
  }

  failed(failure: Failure): void {
    if (this.isOver) throw new Error("a failure after the end");
    this.failure = failure;
    this.#notify();
  }

  get isOver(): boolean {
    return this.done || this.failure !== null;
  }

  get rows(): unknown[] {
    return this.chunks.flatMap((chunk) => JSON.parse(chunk) as unknown[]);
  }

  async until(condition: () => boolean): Promise<void> {
    while (!condition()) {
      if (this.isOver) throw new Error(`over too early: ${JSON.stringify(this.failure)}`);
      await new Promise<void>((resolve) => this.#wake.push(resolve));
    }
  }

  async over(): Promise<this> {
    await this.until(() => this.isOver);
    return this;
  }

  #notify(): void {
    const wake = this.#wake;
    this.#wake = [];
    for (const resolve of wake) resolve();
  }
}

export function ask(
  engine: EngineSupervisor,
  sql: string,
  limits: { deadlineMs?: number; window?: number } = {},
) {
  const query = new WatchedQuery();
  const { deadlineMs = 10_000, window = Number.POSITIVE_INFINITY } = limits;
  const running = engine.readers.query(Buffer.from(sql), { deadlineMs, window }, query);
  return Object.assign(query, { running });
}

/** Whether the process no longer exists or is a zombie. */
export function isGone(pid: number): boolean {
  try {
    return /^State:\s+[ZX]/m.test(readFileSync(`/proc/${pid}/status`, "utf8"));
  } catch {
    return true;
  }
}

/** Whether the process has the named file open. */
export function hasOpen(pid: number, name: string): boolean {
  const directory = `/proc/${pid}/fd`;
  return readdirSync(directory).some((fd) => {
    const path = join(directory, fd);
    try {
      return readlinkSync(path).endsWith(`/${name}`);
    } catch {
      // The descriptor was closed after the directory was listed.
      return false;
    }
  });
}

/** Returns the CPU time of a process in hundredths of a second. */
export function cpuTicks(pid: number): number {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8")
    .replace(/^.*\) /, "")
    .split(" ");
  return Number(fields[11]) + Number(fields[12]);
}

/** Waits until a condition holds, for at most a minute. */
export async function until(condition: () => boolean): Promise<void> {
  const end = performance.now() + 60_000;
  while (!condition()) {
    if (performance.now() > end) throw new Error(`the condition was not met: ${condition}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}
