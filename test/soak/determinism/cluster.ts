/** Runs a plan on a leader and applies its log on followers in different ways. */

import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { catalogPath, databasePath } from "../../../src/engine/shared/tables/catalog.ts";
import type { ProcedureFunction } from "../../../src/engine/writer/procedure/procedure-run.ts";
import { StateMachine } from "../../../src/engine/writer/state-machine/state-machine.ts";
import { MAIN_ID } from "../../../src/model/databases.ts";
import { DEFAULT_LIMITS } from "../../../src/model/limits.ts";
import type { ProcedureTransaction } from "../../../src/model/procedure.ts";
import type { AutoVacuum, Setting } from "../../../src/model/settings.ts";
import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { WriteAction } from "../../../src/model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome } from "../../../src/ports/engine.ts";
import type { Entry } from "../../../src/raft/entry.ts";
import { OpenSessionResponseCodec } from "../../../src/wire/generated/codecs.ts";
import { decodeCommand } from "../../../src/wire/log-codec.ts";
import { encodeCall } from "../../../src/wire/procedure-codec.ts";
import { encodeBatch, encodeScript, withConnection } from "../../../src/wire/statement-codec.ts";
import { writeSeed } from "../../support/runner/random.ts";
import type { Coverage, Part, Plan, Step } from "./plan.ts";
import { RandomChoices } from "./random-choices.ts";

/** Thrown when a node's content or result differs from the leader's. */
export class Divergence extends Error {
  override readonly name = "Divergence";
}

/**
 * Thrown when the leader rejects a request as invalid. Generated requests should always be valid.
 */
export class InvalidRequest extends Error {
  override readonly name = "InvalidRequest";
}

const START_MS = Date.UTC(2024, 1, 28, 23, 59, 30);
const ZONES = ["UTC", "America/New_York", "Asia/Kolkata", "Pacific/Chatham"];
const AUTO_VACUUM: readonly AutoVacuum[] = ["none", "none", "incremental", "full"];
const NESTED_EVENTS = {
  savepoint: "event: nested transaction",
  release: "event: nested transaction released",
  rollbackTo: "event: nested transaction rolled back",
} as const;

/** A directory for the files of a run, which is removed when the run ends. */
export class Directory {
  readonly #path: string;
  #files = 0;

  constructor(under: string = tmpdir()) {
    this.#path = mkdtempSync(join(under, "balsa-determinism-"));
  }

  file(): string {
    this.#files += 1;
    return join(this.#path, `${this.#files}.db`);
  }

  remove(): void {
    rmSync(this.#path, { recursive: true, force: true });
  }
}

export class Leader {
  /** If set, most requests carry connection state, and some of those have foreign keys off. */
  hasConnections = false;
  readonly log: Entry[] = [];
  path: string;
  readonly #directory: Directory;
  readonly #coverage: Coverage;
  readonly #random: RandomChoices;
  readonly #autoVacuum: AutoVacuum;
  readonly #procedures = new Map<string, ProcedureFunction>();
  #core: StateMachine;
  #term = 1;
  #committed = 0;
  #timeMs = START_MS;
  #session = 0;
  #sequence = 0;
  #id = 0;
  #outcomes: ExecuteOutcome[] = [];

  constructor(
    plan: Plan,
    directory: Directory,
    coverage: Coverage,
    followsTables = plan.seed % 2 === 1,
  ) {
    this.#directory = directory;
    this.#coverage = coverage;
    this.#random = new RandomChoices(plan.seed ^ 0x5eed);
    this.path = directory.file();
    this.#autoVacuum = AUTO_VACUUM[plan.seed % AUTO_VACUUM.length] ?? "none";
    if (this.#autoVacuum !== "none") coverage.add("event: leader with auto_vacuum");
    this.#core = this.#open();
    if (!followsTables) return;
    this.#execute(encodeScript("PRAGMA follow_changes('*')"), false);
    this.commit();
  }

  #open(): StateMachine {
    return new StateMachine({
      path: this.path,
      autoVacuum: this.#autoVacuum,
      procedures: () => this.#procedures,
    });
  }

  /**
   * Returns one result for a request. For a transaction, it returns one each for the begin, every
   * part and the end.
   */
  play(step: Step): readonly ExecuteOutcome[] {
    this.#outcomes = [];
    this.#play(step);
    requireHealthy(this.#core, "the leader");
    return this.#outcomes;
  }

  #play(step: Step): void {
    switch (step.kind) {
      case "request":
        return this.#request(step);
      case "script":
        this.#coverage.add("event: script");
        return this.#took(this.#execute(encodeScript(step.sql), false), 2, step.covers);
      case "transaction":
        return this.#transaction(step);
      case "commit":
        this.#coverage.add("event: commit");
        return this.commit();
      case "setting":
        return this.#set(step);
      case "lose":
        return this.#lose(step.share);
      case "handover":
        return this.#handOver();
    }
  }

  commit(): void {
    // Commit even without a log entry, because a failed request or a read may have opened a
    // transaction.
    const last = this.log.at(-1) ?? { index: 0, term: 0 };
    this.#core.commit({ index: last.index, term: last.term });
    requireHealthy(this.#core, "the leader");
    this.#committed = last.index;
  }

  #set({ name, value }: Setting): void {
    this.#coverage.add("event: setting of the cluster");
    this.commit();
    this.#keep(this.#core.execute(this.#job({ kind: "setting", setting: { name, value } })));
  }

  close(): void {
    this.#core.close();
  }

  #request(step: Extract<Step, { kind: "request" }>): void {
    if (step.dtMs < 0) this.#coverage.add("event: clock ran back");
    this.#timeMs += step.dtMs;
    const batch = encodeBatch(
      step.statements,
      DEFAULT_LIMITS,
      step.continuesOnError ? "continue" : "stop",
    );
    const outcome = this.#execute(batch, step.session);
    if (step.continuesOnError) this.#wentOn(outcome);
    const { length } = step.statements;
    if (length > 1) this.#coverage.add("event: request of several statements");
    if (step.session && outcome.kind === "failure") {
      this.#coverage.add("event: failed request in a session");
    }
    if (outcome.kind === "failure" && step.statements[0]?.sql.startsWith("ANALYZE")) {
      this.#coverage.add("event: failed ANALYZE");
    }
    this.#failedClause(outcome, step.statements);
    this.#took(outcome, length, step.covers);
  }

  #failedClause(outcome: ExecuteOutcome, statements: readonly StatementWithArgs[]): void {
    if (outcome.kind !== "failure" && outcome.kind !== "broken") return;
    const { sql = "" } = statements[outcome.failure.statementIndex] ?? {};
    const [, clause] = /^(?:INSERT|UPDATE) OR (\w+)/.exec(sql) ?? [];
    if (clause !== undefined) this.#coverage.add(`event: failed OR ${clause}`);
  }

  #took(outcome: ExecuteOutcome, statements: number, covers: readonly string[]): void {
    const coverage = this.#coverage;
    if (outcome.kind === "proposal" || outcome.kind === "answer") {
      this.#cover(covers);
      coverage.add(outcome.kind === "answer" ? "event: answer without an entry" : "event: entry");
      return;
    }
    if (!("failure" in outcome)) {
      throw new Error(`no request between transactions has the outcome ${outcome.kind}`);
    }
    const { code, statementIndex, message } = outcome.failure;
    if (code === "INTERNAL" || code === "INVALID_ARGUMENT") {
      throw new InvalidRequest(message);
    }
    if (code === "REFUSED") coverage.add("refused");
    coverage.add("event: failed request");
    coverage.add(`event: failed with ${code.replace("SQLITE_", "")}`);
    if (statementIndex > 0 && statements > 1) {
      coverage.add("event: failed request, in the middle of a batch");
    }
    if (outcome.kind === "broken") {
      coverage.add("event: writer given up");
      if (outcome.scope === "database") this.commit();
      else this.#reopen();
    }
  }

  #wentOn(outcome: ExecuteOutcome): void {
    this.#coverage.add("event: batch that continues");
    if (outcome.kind !== "proposal") return;
    const { action } = decodeCommand(outcome.payload);
    const failed = action.kind === "batch" ? action.failed.length : 0;
    this.#coverage.add("event: failed statement of a batch that continues", failed);
  }

  /** As on a real node, a transaction starts after a commit and runs with no concurrent writes. */
  #transaction({ parts, commits }: Extract<Step, { kind: "transaction" }>): void {
    this.commit();
    this.#act({ kind: "begin", batch: new Uint8Array(0) });
    const analyzed: boolean[] = [];
    for (const part of parts) {
      const { kind } = part;
      const outcome = this.#act(
        kind === "run" ? { kind, batch: encodeBatch(part.statements) } : { kind },
      );
      if (part.kind !== "run") this.#coverage.add(NESTED_EVENTS[part.kind]);
      else if (outcome.kind === "failure")
        this.#coverage.add("event: failed step of a transaction");
      if (part.kind === "savepoint") analyzed.push(false);
      else if (part.kind === "run") {
        if (part.statements.some(({ sql }) => sql.startsWith("ANALYZE"))) analyzed.fill(true);
      } else if (analyzed.pop() && part.kind === "rollbackTo") {
        this.#coverage.add("event: ANALYZE rolled back in a nested transaction");
      }
      if (outcome.kind === "broken") return this.#took(outcome, 1, []);
      if (part.kind === "run" && outcome.kind === "answer") this.#cover(part.covers);
    }
    const outcome = this.#keep(this.#act({ kind: commits ? "commit" : "rollback" }));
    this.#coverage.add(`event: transaction ${commits ? "committed" : "rolled back"}`);
    this.#took(outcome, 1, []);
    if (outcome.kind !== "broken") this.commit();
  }

  /**
   * Executes the statements of a request or transaction in a procedure that ignores their errors.
   */
  callProcedure(step: Step): void {
    if (step.kind !== "request" && step.kind !== "transaction") return;
    const parts: readonly Part[] =
      step.kind === "request" ? [{ ...step, kind: "run" }] : step.parts;
    const commits = this.#random.chance(0.8);
    this.#procedures.set("run", (tx) => {
      runParts(tx, [...parts]);
      if (!commits) throw new Error("rollback");
    });
    const job = this.#job({ kind: "batch", batch: encodeCall("run", [], Infinity), isCall: true });
    const { kind } = this.#keep(this.#core.execute(job));
    this.#coverage.add(`event: procedure ${kind === "proposal" ? "committed" : "rolled back"}`);
    if (kind === "broken") this.#reopen();
  }

  #act(action: WriteAction): ExecuteOutcome {
    const outcome = this.#core.execute(this.#job(action));
    this.#outcomes.push(outcome);
    return outcome;
  }

  #cover(kinds: readonly string[]): void {
    for (const kind of kinds) this.#coverage.add(kind);
  }

  #job(action: WriteAction, session = false): ExecuteJob {
    const sequence = session ? ++this.#sequence : 0;
    return {
      id: ++this.#id,
      action: this.#onConnection(action),
      session: session ? this.#session : 0,
      sequence,
      acknowledgedThrough: session && this.#random.chance(0.5) ? sequence - 1 : 0,
      timeMs: this.#timeMs,
      seed: writeSeed(this.#random.below(2 ** 32)),
      user: "",
    };
  }

  #onConnection(action: WriteAction): WriteAction {
    const id = this.#id;
    if (action.kind !== "batch" && action.kind !== "run") return action;
    if (!this.hasConnections || "isCall" in action || id % 8 === 0) return action;
    const keys = action.kind === "batch" && id % 8 === 1 ? "off" : "default";
    const state = { rowid: BigInt(id), changes: id % 3, keys } as const;
    return { ...action, batch: withConnection(action.batch, "batch", state) };
  }

  #execute(batch: Uint8Array, session: boolean): ExecuteOutcome {
    if (session && this.#session === 0) this.#openSession();
    const job = this.#job({ kind: "batch", batch }, session);
    let outcome = this.#core.execute(job);
    if (outcome.kind === "needsCommit") {
      this.commit();
      outcome = this.#core.execute(job);
    }
    if (outcome.kind === "needsOwnTransaction") {
      this.#coverage.add("event: request without foreign keys");
      this.commit();
      outcome = this.#keep(this.#core.execute({ ...job, writeOptions: { foreignKeys: false } }));
      if (outcome.kind !== "broken") this.commit();
      this.#outcomes.push(outcome);
      return outcome;
    }
    if (outcome.kind === "failure" && outcome.failure.code === "SESSION_EXPIRED") this.#session = 0;
    this.#outcomes.push(outcome);
    return this.#keep(outcome);
  }

  #openSession(): void {
    const outcome = this.#keep(this.#core.execute(this.#job({ kind: "openSession" })));
    if (outcome.kind !== "proposal") throw new Error(`no session: ${outcome.kind}`);
    this.#session = OpenSessionResponseCodec.decode(outcome.result).session;
    this.#sequence = 0;
  }

  #keep(outcome: ExecuteOutcome): ExecuteOutcome {
    if (outcome.kind === "proposal") {
      const { payload } = outcome;
      const index = this.log.length + 1;
      this.log.push({ index, term: this.#term, kind: "command", payload });
    }
    return outcome;
  }

  /** Starts a new writer that applies the log, as a node does when its open transaction is lost. */
  #reopen(): void {
    requireHealthy(this.#core, "the leader");
    this.#core.close();
    this.#core = this.#open();
    applyAll(this.#core, this.log, "the leader after it was started again");
    this.#committed = this.log.length;
  }

  #lose(share: number): void {
    this.#coverage.add("event: leadership lost");
    const thrown = Math.floor(share * (this.log.length - this.#committed));
    this.#coverage.add("event: entries thrown away", thrown);
    this.log.length -= thrown;
    this.#term += 1;
    this.#reopen();
  }

  #handOver(): void {
    this.#coverage.add("event: handover");
    this.#core.close();
    this.#term += 1;
    this.path = this.#directory.file();
    this.#core = this.#open();
    for (let at = 0; at < this.log.length; ) {
      const to = at + this.#random.between(1, 20);
      applySome(this.#core, this.log.slice(at, to), "the next leader");
      at = Math.min(to, this.log.length);
    }
    this.#committed = this.log.length;
  }
}

/**
 * Consumes parts up to the end of the current nested transaction, and throws if that is a rollback.
 */
function runParts(tx: ProcedureTransaction, parts: Part[]): void {
  for (let part = parts.shift(); part !== undefined; part = parts.shift()) {
    if (part.kind === "release") return;
    if (part.kind === "rollbackTo") throw new Error("rollback");
    try {
      if (part.kind !== "run") tx.transaction(() => runParts(tx, parts));
      else for (const { sql, args = [] } of part.statements) tx.prepare(sql).run(args);
    } catch {
      // Continue with the next part.
    }
  }
}

function applyAll(core: StateMachine, log: readonly Entry[], who: string): void {
  applySome(core, log.slice(core.state.appliedIndex), who);
}

function applySome(core: StateMachine, entries: readonly Entry[], who: string): void {
  const { mismatch } = core.apply(entries);
  if (mismatch !== null) {
    throw new Divergence(`${who} stops at entry ${mismatch.index}: ${mismatch.detail}`);
  }
  requireHealthy(core, who);
}

function requireHealthy(core: StateMachine, who: string): void {
  const [first] = core.health.quarantined;
  if (first !== undefined)
    throw new Divergence(`${who} has quarantined ${first.name}: ${first.reason}`);
}

/** How a follower applies the log. */
export interface Life {
  readonly seed: number;
  readonly entriesMax: number;
  readonly restarts: number;
  readonly reseeds: number;
  readonly preparedStatements: number;
  readonly autoVacuum: AutoVacuum;
}

/** Applies the log. Returns the path of the closed file. */
export function follow(
  log: readonly Entry[],
  life: Life,
  directory: Directory,
  coverage: Coverage,
): string {
  const random = new RandomChoices(life.seed);
  const { preparedStatements, autoVacuum } = life;
  if (life.restarts === 1) coverage.add("event: follower started again behind every entry");
  if (life.reseeds === 1) coverage.add("event: follower re-seeded behind every entry");
  if (preparedStatements === 1) coverage.add("event: follower with one statement in its cache");
  let path = directory.file();
  process.env["TZ"] = random.pick(ZONES);
  let core = new StateMachine({ path, autoVacuum, preparedStatements });
  for (let at = 0; at < log.length; ) {
    const to = Math.min(log.length, at + random.between(1, life.entriesMax));
    applySome(core, log.slice(at, to), `a follower (${JSON.stringify(life)})`);
    at = to;
    if (random.chance(life.reseeds)) {
      const filesOf = (link: string) => [databasePath(link, MAIN_ID), catalogPath(link)];
      const from = filesOf(path);
      path = directory.file();
      const images = random.chance(0.5) ? from.map(backup) : null;
      core.close();
      mkdirSync(dirname(catalogPath(path)));
      for (const [n, file] of filesOf(path).entries())
        writeFileSync(file, images?.[n] ?? readFileSync(from[n] as string));
      const how = images === null ? "a file" : "a backup";
      coverage.add(`event: follower re-seeded from ${how}`);
      core = new StateMachine({ path, autoVacuum, preparedStatements });
    } else if (random.chance(life.restarts)) {
      core.close();
      coverage.add("event: follower restart");
      core = new StateMachine({ path, autoVacuum, preparedStatements });
    }
  }
  core.close();
  return path;
}

/** Copies the database, WAL included, while the writer has it open. */
function backup(path: string): Buffer {
  const database = new Database(path, { readonly: true });
  try {
    return database.serialize();
  } finally {
    database.close();
  }
}
