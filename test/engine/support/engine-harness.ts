/** Runs the state machine as a leader in the test's process, and applies its log on followers. */

import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, expect } from "vitest";
import { ReadExecutor } from "../../../src/engine/reader/read-executor.ts";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { StateMachine } from "../../../src/engine/writer/state-machine/state-machine.ts";
import type { StateMachineOptions } from "../../../src/engine/writer/state-machine/state-machine-options.ts";
import type { ConnectionState } from "../../../src/model/connection.ts";
import type { Failure } from "../../../src/model/errors.ts";
import type { KnownExtension } from "../../../src/model/extension.ts";
import type { StatementResult } from "../../../src/model/result.ts";
import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { Row } from "../../../src/model/value.ts";
import { isStep, type WriteAction, withoutForeignKeys } from "../../../src/model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome } from "../../../src/ports/engine.ts";
import type { Entry } from "../../../src/raft/entry.ts";
import { OpenSessionResponseCodec } from "../../../src/wire/generated/codecs.ts";
import type { WriteOptions } from "../../../src/wire/generated/messages.ts";
import { decodeCommand, type LoggedAction } from "../../../src/wire/log-codec.ts";
import { decodeBatchResult, decodeRowChunk, toRows } from "../../../src/wire/result-codec.ts";
import {
  encodeBatch,
  encodeScript,
  encodeStatement,
  withConnection,
} from "../../../src/wire/statement-codec.ts";
import { StrictStateMachine } from "../../support/clusters/strict-state-machine.ts";
import { writeSeed } from "../../support/runner/random.ts";

/**
 * Use an in-memory file system if there is one, because these tests do not depend on real disks.
 */
const MEMORY = existsSync("/dev/shm") ? "/dev/shm" : tmpdir();
const directories: string[] = [];
const open: { close(): void }[] = [];

afterEach(() => {
  for (const engine of open.splice(0)) engine.close();
  for (const directory of directories.splice(0)) rmSync(directory, { recursive: true });
});

export function freshPath(): string {
  const directory = mkdtempSync(join(MEMORY, "balsa-engine-"));
  directories.push(directory);
  return join(directory, "main.db");
}

/**
 * Opens a state machine that fails the test if a database is quarantined after it has applied
 * entries.
 */
export function openCore(options: StateMachineOptions): StateMachine {
  const core = new StrictStateMachine(options);
  open.push(core);
  return core;
}

/** Like `openCore`, for a test that expects a quarantine. */
export function openFaultyCore(options: StateMachineOptions): StateMachine {
  const core = new StateMachine(options);
  open.push(core);
  return core;
}

export function openReader(
  path: string,
  chunkBytes?: number,
  extensions: readonly KnownExtension[] = [],
): ReadExecutor {
  const chunk = chunkBytes === undefined ? {} : { chunkBytes };
  const reader = new ReadExecutor({ path, extensions, ...chunk });
  open.push(reader);
  return reader;
}

export interface Request {
  /** The id of the job. A request that is resent after it was blocked keeps its id. */
  readonly id?: number;
  readonly lockOwner?: number;
  readonly session?: number;
  readonly sequence?: number;
  readonly acknowledgedThrough?: number;
  readonly follows?: number | undefined;
  readonly timeMs?: number;
  readonly seed?: number;
  readonly user?: string;
  readonly token?: string;
  readonly writeOptions?: WriteOptions;
}

type PlainAction = Exclude<WriteAction["kind"], "batch" | "run" | "rows" | "setting">;

export const NEW_CONNECTION: ConnectionState = { rowid: 0n, changes: 0, keys: "default" };

export const TIME_MS = Date.UTC(2024, 1, 29, 12, 34, 56, 789);

/** A leader that executes requests and keeps their log entries. */
export class TestLeader {
  readonly path: string;
  core: StateMachine;
  readonly extensions: readonly KnownExtension[];
  readonly log: Entry[] = [];
  /** The result of each entry, at position index − 1. */
  readonly results: Uint8Array[] = [];
  timeMs = TIME_MS;
  /**
   * The connection state sent with each batch and step, or null if the caller has no connection.
   */
  connection: ConnectionState | null = null;
  /** Number of transaction steps that had to wait for the preceding writes to commit. */
  blockedSteps = 0;
  #id = 0;
  /** The options of the last transaction, to which a step belongs unless it names a database. */
  #lastBegin: WriteOptions | undefined;
  /** Whether a request has been executed since the last commit. */
  #isUncommitted = false;

  constructor(options: Partial<StateMachineOptions> = {}) {
    this.path = options.path ?? freshPath();
    this.extensions = options.extensions ?? [];
    this.core = openCore({ ...options, path: this.path });
  }

  #job(action: WriteAction, request: Request = {}): ExecuteJob {
    return {
      id: request.id ?? ++this.#id,
      lockOwner: request.lockOwner,
      action: this.#onConnection(action),
      session: request.session ?? 0,
      sequence: request.sequence ?? 0,
      acknowledgedThrough: request.acknowledgedThrough ?? 0,
      follows: request.follows,
      user: request.user ?? "",
      token: request.token,
      writeOptions: request.writeOptions,
      timeMs: request.timeMs ?? this.timeMs,
      seed: writeSeed(request.seed ?? this.#id),
    };
  }

  #onConnection(action: WriteAction): WriteAction {
    const { connection } = this;
    if (connection === null || !("batch" in action) || action.batch.length === 0) return action;
    return { ...action, batch: withConnection(action.batch, "batch", connection) };
  }

  /** Like a node, starts a transaction early if any request precedes it. */
  #execute(job: ExecuteJob): ExecuteOutcome {
    const isEarly = this.#isUncommitted;
    this.#isUncommitted = true;
    return this.core.execute({ ...job, isEarly });
  }

  execute(batch: Uint8Array, request: Request = {}): ExecuteOutcome {
    const job = this.#job({ kind: "batch", batch }, request);
    const outcome = this.#execute(job);
    if (outcome.kind === "needsCommit") {
      this.commit();
      return this.#take(this.#execute(job));
    }
    if (outcome.kind !== "needsOwnTransaction") return this.#take(outcome);
    // Like a node, run the request in a separate transaction, with a commit before and after it.
    this.commit();
    const apart = this.#take(
      this.#execute({ ...job, writeOptions: withoutForeignKeys(job.writeOptions) }),
    );
    if (apart.kind !== "broken") this.commit();
    return apart;
  }

  /** Executes any action. An action that has no batch can be given by name. */
  transact(action: WriteAction | PlainAction, request: Request = {}): ExecuteOutcome {
    if (action === "begin") return this.begin(new Uint8Array(0), request);
    if (typeof action === "string") return this.transact({ kind: action }, request);
    if (action.kind === "begin") this.#lastBegin = request.writeOptions;
    const database = isStep(action) && this.#lastBegin ? { writeOptions: this.#lastBegin } : {};
    const job = this.#job(action, { ...database, ...request });
    const outcome = this.#execute(job);
    if (outcome.kind !== "needsCommit") return this.#take(outcome);
    // Like a node, commit and then retry.
    this.blockedSteps += 1;
    this.commit();
    return this.#take(this.#execute(job));
  }

  /** Begins a transaction. `batch` is its first step and may be empty. */
  begin(batch: Uint8Array, request: Request = {}): ExecuteOutcome {
    return this.transact({ kind: "begin", batch }, request);
  }

  /** Executes one statement in the transaction. */
  step(sql: string, args: StatementWithArgs["args"] = [], request: Request = {}): ExecuteOutcome {
    // The writer process reuses a job's memory, so overwrite the batch afterwards.
    const batch = Uint8Array.from(encodeBatch([{ sql, args }]));
    const outcome = this.transact({ kind: "run", batch }, request);
    batch.fill(0xff);
    return outcome;
  }

  /** Changes a cluster setting. */
  set(name: string, value: string): ExecuteOutcome {
    this.commit();
    return this.transact({ kind: "setting", setting: { name, value } });
  }

  /** Opens a session. With seed 0, a cluster's first session has id 1. */
  openSession(timeMs = this.timeMs, seed = 0, request = {}): number {
    const outcome = this.transact("openSession", { ...request, timeMs, seed });
    if (outcome.kind !== "proposal") throw new Error(`no session: ${outcome.kind}`);
    return OpenSessionResponseCodec.decode(outcome.result).session;
  }

  #take(outcome: ExecuteOutcome): ExecuteOutcome {
    if (outcome.kind === "proposal") {
      for (const payload of [...(outcome.parts ?? []), outcome.payload]) {
        this.log.push({ index: this.log.length + 1, term: 1, kind: "command", payload });
        this.results.push(outcome.result);
      }
    }
    return outcome;
  }

  batch(statements: readonly StatementWithArgs[], request: Request = {}): ExecuteOutcome {
    return this.execute(encodeBatch(statements), request);
  }

  script(sql: string, request: Request = {}): ExecuteOutcome {
    return this.execute(encodeScript(sql), request);
  }

  /** Executes one statement that must succeed. */
  run(sql: string, args: StatementWithArgs["args"] = [], request: Request = {}): StatementResult {
    const outcome = this.batch([{ sql, args }], request);
    return onlyResult(outcome);
  }

  exec(sql: string): void {
    const outcome = this.script(sql);
    if (outcome.kind !== "proposal") throw new Error(JSON.stringify(outcome));
  }

  /** Returns the rows of one statement in the open transaction. */
  all(sql: string, args: StatementWithArgs["args"] = []): readonly Row[] {
    return this.run(sql, args).rows;
  }

  /** Executes one statement that must fail. */
  fail(sql: string, args: StatementWithArgs["args"] = [], request: Request = {}): Failure {
    return failureOf(this.batch([{ sql, args }], request));
  }

  commit(): void {
    this.#isUncommitted = false;
    this.core.commit({ index: this.log.length, term: this.log.length === 0 ? 0 : 1 });
  }

  /** Replaces the writer: reads the committed state, then applies the log. */
  reopen(openNext = openCore): void {
    this.#isUncommitted = false;
    this.core.close();
    this.core = openNext({ path: this.path, extensions: this.extensions });
    const rest = this.log.slice(this.core.state.appliedIndex);
    if (rest.length > 0) expect(this.core.apply(rest).mismatch).toBeNull();
  }

  /**
   * Applies the log on a new follower, `size(i)` entries at a time, and returns the path of its
   * database.
   */
  follower(size: (round: number) => number = () => 3, path = freshPath()): string {
    const core = openCore({ path, extensions: this.extensions });
    for (let at = 0, round = 0; at < this.log.length; round++) {
      const count = Math.max(1, size(round));
      expect(core.apply(this.log.slice(at, at + count)).mismatch).toBeNull();
      at += count;
    }
    core.close();
    return path;
  }
}

/** Returns the action of a log entry and asserts that it has the given kind. */
export function actionOf<K extends LoggedAction["kind"]>(
  entry: { readonly payload: Uint8Array } | undefined,
  kind: K,
): Extract<LoggedAction, { readonly kind: K }> {
  const { action } = decodeCommand(entry?.payload ?? new Uint8Array(0));
  expect(action.kind).toBe(kind);
  return action as Extract<LoggedAction, { readonly kind: K }>;
}

export function onlyResult(outcome: ExecuteOutcome): StatementResult {
  const [first] = resultsOf(outcome);
  if (first === undefined) throw new Error("no result");
  return first;
}

export function resultsOf(outcome: ExecuteOutcome): StatementResult[] {
  if (outcome.kind === "proposal" || outcome.kind === "answer") {
    return decodeBatchResult(outcome.result, "auto");
  }
  throw new Error(JSON.stringify(outcome));
}

export function failureOf(outcome: ExecuteOutcome): Failure {
  if ("failure" in outcome) return outcome.failure;
  throw new Error(`it did not fail: ${outcome.kind}`);
}

/** Runs a query on a reader and returns all its rows. */
export function readAll(
  reader: ReadExecutor,
  sql: string,
  args: StatementWithArgs["args"] = [],
): Row[] {
  let chunk = reader.start(encodeStatement({ sql, args }));
  const first = decodeRowChunk(chunk.bytes, "auto");
  const rows = [...first.rows];
  while (!chunk.done) {
    chunk = reader.next();
    rows.push(...decodeRowChunk(chunk.bytes, "auto").rows);
  }
  return toRows(first.columns, rows, false);
}

/** Creates a leader and commits the given schema. */
export function leaderWithSchema(schema: string): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  leader.commit();
  return leader;
}

/** Asserts that followers have the leader's content, however many entries they apply at a time. */
export function expectSameOnFollowers(leader: TestLeader): void {
  leader.commit();
  const content = readFileContent(leader.path);
  for (const size of [1, 3, 100]) {
    expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
  }
}

/**
 * Applies entries on a new follower, which must find that main diverges.
 * @returns how, and the follower
 */
export function divergenceIn(entries: readonly Entry[], path = freshPath()) {
  const core = openFaultyCore({ path });
  const rest = entries.filter(({ index }) => index > core.state.appliedIndex);
  expect(core.apply(rest)).toMatchObject({ last: { index: rest.at(-1)?.index }, mismatch: null });
  expect(core.health.quarantined).toMatchObject([{ name: "main", cause: "diverged" }]);
  return { core, ...core.health.quarantined[0]?.mismatch };
}
