/**
 * Performs one run in this process, comparing a leader, a reader and a follower with plain SQLite.
 */

import { existsSync } from "node:fs";
import { tmpdir } from "node:os";
import Database from "better-sqlite3";
import { ReadExecutor } from "../../../src/engine/reader/read-executor.ts";
import { BalsaError, SqlError } from "../../../src/model/errors.ts";
import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { Row } from "../../../src/model/value.ts";
import { decodeRowChunk, toRows } from "../../../src/wire/result-codec.ts";
import { encodeStatement } from "../../../src/wire/statement-codec.ts";
import { Directory, Divergence, follow, Leader } from "../determinism/cluster.ts";
import { Coverage, type Step } from "../determinism/plan.ts";
import { answerOf, isRefusal, showRow } from "./answer.ts";
import { ContentReader, contentDifference } from "./content.ts";
import { compareAnswers } from "./explained.ts";
import { type DifferentialPlan, type DifferentialStep, makePlan } from "./make-plan.ts";
import { Reference } from "./reference.ts";

/** Use an in-memory file system if there is one, because disk behavior does not matter here. */
const MEMORY = existsSync("/dev/shm") ? "/dev/shm" : tmpdir();

type Kind = "answer" | "read" | "content" | "integrity" | "follower" | "cluster" | "crash";

/** Thrown when a result or the content differs from plain SQLite. */
class Difference extends Error {
  override readonly name = "Difference";
  readonly kind: Kind;

  constructor(kind: Kind, message: string) {
    super(message);
    this.kind = kind;
  }
}

export interface RunReport {
  readonly seed: number;
  readonly requests: number;
  readonly coverage: readonly (readonly [string, number])[];
  /** This is null if there was no difference. */
  readonly failure: string | null;
  readonly kind: Kind | null;
  /** The step at which the difference was found. */
  readonly at: number;
}

export function run(seed: number): RunReport {
  return play(makePlan(seed));
}

/** If `eachTime` is set, the content is compared after every request instead of only some. */
export function play(plan: DifferentialPlan, eachTime = plan.seed % 4 === 0): RunReport {
  const coverage = new Coverage();
  const directory = new Directory(MEMORY);
  const zone = process.env["TZ"];
  let at = 0;
  let failure: string | null = null;
  let kind: Kind | null = null;
  // Local time is UTC on every node.
  process.env["TZ"] = "UTC";
  const comparison = new Comparison(plan, directory, coverage, eachTime);
  try {
    for (const step of plan.steps) {
      comparison.play(step);
      at += 1;
    }
    comparison.finish();
  } catch (error) {
    kind =
      error instanceof Difference ? error.kind : error instanceof Divergence ? "follower" : "crash";
    failure = kind === "crash" ? `${(error as Error).stack}` : (error as Error).message;
  } finally {
    comparison.close();
    if (zone === undefined) delete process.env["TZ"];
    else process.env["TZ"] = zone;
    directory.remove();
  }
  return {
    seed: plan.seed,
    requests: comparison.requests,
    coverage: [...coverage.counts],
    failure,
    kind,
    at,
  };
}

class Comparison {
  readonly #plan: DifferentialPlan;
  readonly #directory: Directory;
  readonly #coverage: Coverage;
  readonly #leader: Leader;
  readonly #reference = new Reference();
  readonly #eachTime: boolean;
  #path = "";
  #database: Database.Database | null = null;
  #found: ContentReader | null = null;
  #reader: ReadExecutor | null = null;
  #steps = 0;
  #isOver = false;
  /** The number of requests, counting each part of a transaction separately. */
  requests = 0;

  constructor(plan: DifferentialPlan, directory: Directory, coverage: Coverage, eachTime: boolean) {
    this.#plan = plan;
    this.#directory = directory;
    this.#coverage = coverage;
    // This finds the differences that docs/SQL.md lists under "Followed tables".
    const followsTables = process.env["BALSA_FOLLOW"] === "1";
    this.#leader = new Leader({ seed: plan.seed, steps: [] }, directory, coverage, followsTables);
    this.#eachTime = eachTime;
  }

  play(step: DifferentialStep): void {
    if (this.#isOver) return;
    this.#steps += 1;
    if (step.kind === "read") return this.#read(step.statement, step.isShared);
    const found = this.#leader.play(step).map(answerOf);
    this.requests += found.length;
    const expected = this.#reference.play(step, found);
    for (const answer of expected) {
      if (answer.kind === "failed") this.#coverage.add(`failed: ${answer.code}`);
    }
    for (const answer of found) {
      if (answer.kind === "failed" && isRefusal(answer))
        this.#coverage.add(`${answer.code}: ${answer.message}`);
    }
    const { difference, isOver } = compareAnswers(step, expected, found, this.#coverage);
    if (difference !== null) throw new Difference("answer", difference);
    this.#isOver = isOver;
    if (this.#isOver || !isWrite(step)) return;
    if (this.#eachTime || this.#steps % 16 === 0) this.#compare();
  }

  /**
   * Compares the content, checks the file's integrity, and repeats the comparison on a follower.
   */
  finish(): void {
    if (this.#isOver) return;
    this.#compare();
    const integrity = readWith(this.#reader!, { sql: "PRAGMA integrity_check(3)" }, false);
    if (integrity !== 'integrity_check="ok"') throw new Difference("integrity", integrity);
    const { seed } = this.#plan;
    const life = {
      seed,
      entriesMax: 1 + (seed % 40),
      restarts: 0,
      reseeds: 0,
      autoVacuum: "none",
    } as const;
    const preparedStatements = seed % 3 === 0 ? 3 : 500;
    const path = follow(
      this.#leader.log,
      { ...life, preparedStatements },
      this.#directory,
      this.#coverage,
    );
    const database = new Database(path, { readonly: true });
    try {
      this.#demandSame(new ContentReader(database), "a follower");
    } finally {
      database.close();
    }
  }

  close(): void {
    this.#reader?.close();
    this.#database?.close();
    this.#leader.close();
    this.#reference.close();
  }

  #compare(): void {
    this.#leader.commit();
    this.#open();
    this.#demandSame(this.#found!, "Balsa");
  }

  #demandSame(found: ContentReader, who: string): void {
    const difference = contentDifference(this.#reference.content.read(), found.read(), who);
    if (difference !== null) throw new Difference("content", difference);
  }

  /** A new leader has its own file. */
  #open(): void {
    const { path } = this.#leader;
    if (path === this.#path) return;
    this.#path = path;
    this.#reader?.close();
    this.#database?.close();
    this.#reader = new ReadExecutor({ path });
    this.#database = new Database(path, { readonly: true });
    this.#found = new ContentReader(this.#database);
  }

  #read(statement: StatementWithArgs, isShared: boolean): void {
    this.requests += 1;
    this.#leader.commit();
    this.#open();
    const expected = this.#reference.read(statement);
    const found = readWith(this.#reader!, statement, isShared);
    if (found !== expected) throw new Difference("read", `SQLite: ${expected}\nBalsa: ${found}`);
  }
}

function readWith(reader: ReadExecutor, statement: StatementWithArgs, isShared: boolean): string {
  if (isShared) reader.hold();
  try {
    let chunk = reader.start(encodeStatement(statement));
    const first = decodeRowChunk(chunk.bytes, "bigint");
    const rows = [...first.rows];
    while (!chunk.done) {
      chunk = reader.next();
      rows.push(...decodeRowChunk(chunk.bytes, "bigint").rows);
    }
    return toRows(first.columns, rows, false)
      .map((row: Row) => showRow(row))
      .sort()
      .join("\n");
  } catch (error) {
    if (error instanceof SqlError || error instanceof BalsaError) return error.code;
    throw error;
  } finally {
    if (isShared) reader.release();
  }
}

function isWrite(step: Step): boolean {
  return step.kind === "request" || step.kind === "script" || step.kind === "transaction";
}
