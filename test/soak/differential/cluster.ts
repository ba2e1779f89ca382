/**
 * Runs a plan on three nodes using every client method, and compares each result and each node's
 * tables with plain SQLite. The nodes run in this process, so that `node.local` is tested too.
 */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import {
  BalsaError,
  type Database as Client,
  connect,
  SqlError,
} from "../../../src/client/index.ts";
import type { EmbeddedNode } from "../../../src/embedded/index.ts";
import type { StatementWithArgs } from "../../../src/model/statement.ts";
import { routeOf } from "../../../src/model/statement-route.ts";
import type { Args, Row } from "../../../src/model/value.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { pastQuarantine } from "../../support/clusters/past-quarantine.ts";
import { Coverage, type Part, type Step } from "../determinism/plan.ts";
import { RandomChoices } from "../determinism/random-choices.ts";
import { type Answer, done, type StatementAnswer, showRow } from "./answer.ts";
import { ContentReader, contentDifference } from "./content.ts";
import { compareAnswers } from "./explained.ts";
import type { DifferentialPlan } from "./make-plan.ts";
import { Reference } from "./reference.ts";
import type { RunReport } from "./run.ts";

const NODES = 3;
const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
const DONE: Answer = { kind: "done", statements: [] };

/** Thrown to roll back a transaction. */
class Undo extends Error {}

interface Node {
  readonly node: EmbeddedNode;
  readonly dir: string;
  /** A client that connects only to this node. */
  readonly client: Client;
  readonly database: Database.Database;
  readonly content: ContentReader;
}

export async function playOnCluster(plan: DifferentialPlan): Promise<RunReport> {
  const coverage = new Coverage();
  const dir = mkdtempSync(join(tmpdir(), "balsa-differential-"));
  const zone = process.env["TZ"];
  process.env["TZ"] = "UTC";
  let at = 0;
  let failure: string | null = null;
  const cluster = await Cluster.start(dir, plan.seed);
  const reference = new Reference();
  try {
    for (const step of plan.steps) {
      if (step.kind === "read") {
        failure = await cluster.read(step.statement, reference.read(step.statement));
      } else {
        const found = await cluster.play(step);
        const answers = reference.play(step, found);
        const { difference, isOver } = compareAnswers(step, answers, found, coverage);
        if (difference === null && isOver) break;
        failure = difference ?? (await cluster.contentDifference(reference.content));
      }
      if (failure !== null) break;
      at += 1;
    }
  } catch (error) {
    failure = `${(error as Error).stack}`;
  } finally {
    await cluster.stop();
    reference.close();
    rmSync(dir, { recursive: true, force: true });
    if (zone === undefined) delete process.env["TZ"];
    else process.env["TZ"] = zone;
  }
  const kind = failure === null ? null : "cluster";
  return { seed: plan.seed, requests: at, coverage: [...coverage.counts], failure, kind, at };
}

class Cluster {
  readonly #nodes: readonly Node[];
  readonly #db: Client;
  readonly #random: RandomChoices;

  private constructor(nodes: readonly Node[], db: Client, seed: number) {
    this.#nodes = nodes;
    this.#db = db;
    this.#random = new RandomChoices(seed);
  }

  static async start(dir: string, seed: number): Promise<Cluster> {
    // Import the built module, because the node's worker thread cannot run TypeScript.
    const { foundCluster, openNode } = (await import(
      BUILT.href
    )) as typeof import("../../../src/embedded/index.ts");
    const port = await freePorts(NODES);
    const endpoints = Array.from({ length: NODES }, (_, at) => `127.0.0.1:${port + at}`);
    const peers = new Map(endpoints.map((endpoint, at) => [at + 1, endpoint]));
    foundCluster(join(dir, "1"));
    const opened = await Promise.all(
      endpoints.map((listen, at) =>
        openNode({ id: at + 1, dir: join(dir, `${at + 1}`), listen, peers, logLevel: "error" }),
      ),
    );
    const db = connect({ endpoints, integers: "bigint", deadlineMs: 60_000 });
    await db.ready();
    const nodes = await Promise.all(
      opened.map(async (node, at) => {
        await node.barrier();
        const client = connect({ endpoints: [node.address], discover: false, integers: "bigint" });
        const own = join(dir, `${at + 1}`);
        const database = new Database(join(own, "main.db"), { readonly: true });
        return { node, dir: own, client, database, content: new ContentReader(database) };
      }),
    );
    return new Cluster(nodes, db, seed);
  }

  async stop(): Promise<void> {
    for (const { database } of this.#nodes) database.close();
    await Promise.all([this.#db.close(), ...this.#nodes.map(({ client }) => client.close())]);
    await Promise.all(this.#nodes.map(({ node }) => node.close()));
  }

  /** Describes the difference on the first node that differs, or returns null. */
  async contentDifference(expected: ContentReader): Promise<string | null> {
    const ours = expected.read();
    for (const { node, dir, content } of this.#nodes) {
      await node.barrier();
      const quarantine = pastQuarantine(dir);
      if (quarantine !== null) return `node ${node.id} ${quarantine}`;
      const difference = contentDifference(ours, content.read(), `node ${node.id}`);
      if (difference !== null) return difference;
    }
    return null;
  }

  async play(step: Step): Promise<readonly Answer[]> {
    switch (step.kind) {
      case "request":
        return [await answered(() => this.#request(step.statements, step.continuesOnError))];
      case "script":
        return [await answered(() => this.#script(step.sql))];
      case "transaction":
        return this.#transaction(step.parts, step.commits);
      default:
        return [];
    }
  }

  // --- writes ------------------------------------------------------------------------------------

  async #request(
    statements: readonly StatementWithArgs[],
    continuesOnError: boolean,
  ): Promise<StatementAnswer[]> {
    const [first] = statements;
    if (statements.length === 1 && first !== undefined) return [await this.#one(first)];
    const onError = continuesOnError ? "continue" : "stop";
    const results = await this.#db.batch(statements, { onError });
    return results.map(({ error, rows, changes, lastInsertRowid }) => {
      if (error === undefined) return done(rows, changes, lastInsertRowid);
      return { kind: "failed", code: error.code, message: error.message };
    });
  }

  async #one({ sql, args }: StatementWithArgs): Promise<StatementAnswer> {
    const statement = this.#db.prepare(sql);
    const given = argumentsOf(args);
    const ways =
      routeOf(sql) === "returning" ? ["run", "all", "iterate", "batch"] : ["run", "batch"];
    switch (this.#random.pick(ways)) {
      case "all":
        return done(await statement.all(...given), null, null);
      case "iterate": {
        const rows: Row[] = [];
        for await (const row of statement.iterate(...given)) rows.push(row);
        return done(rows, null, null);
      }
      case "batch": {
        const [result] = await this.#db.batch([args === undefined ? { sql } : { sql, args }]);
        return done(result!.rows, result!.changes, result!.lastInsertRowid);
      }
      default: {
        const { changes, lastInsertRowid } = await statement.run(...given);
        return done(null, changes, lastInsertRowid);
      }
    }
  }

  async #script(sql: string): Promise<StatementAnswer[]> {
    await this.#db.exec(sql);
    // The totals over all statements are not compared, but the tables are.
    return new Array<StatementAnswer>(sql.split(";\n").length).fill(done(null, null, null));
  }

  /** Returns one result each for the begin, every part and the end. */
  async #transaction(parts: readonly Part[], commits: boolean): Promise<Answer[]> {
    const answers: Answer[] = [DONE];
    const left = [...parts];
    const end = await answered(async () => {
      await this.#db.transaction(async (tx) => {
        await runParts(tx, left, answers);
        if (!commits) throw new Undo();
      });
      return [];
    });
    return [...answers, end];
  }

  // --- reads -------------------------------------------------------------------------------------

  /** Reads from one node using one of the read methods. Returns the difference, or null. */
  async read({ sql, args }: StatementWithArgs, expected: string): Promise<string | null> {
    const random = this.#random;
    const { node, client } = random.pick(this.#nodes);
    const consistency = random.pick(["linearizable", "session", "stale"] as const);
    const atLeast = consistency === "session" ? { atLeast: this.#db.seenIndex } : {};
    if (consistency === "stale") await node.barrier();
    const db = client.with({ consistency, ...atLeast });
    const given = argumentsOf(args);
    const way = random.pick(["all", "get", "iterate", "query", "local", "read-only transaction"]);
    const read = async (): Promise<Row[]> => {
      const statement = db.prepare(sql);
      switch (way) {
        case "get": {
          const row = await statement.get(...given);
          return row === undefined ? [] : [row];
        }
        case "iterate": {
          const rows: Row[] = [];
          for await (const row of statement.iterate(...given)) rows.push(row);
          return rows;
        }
        case "query":
          return (await statement.query(...given)).rows;
        case "local":
          await node.barrier();
          return node.local
            .prepare(sql)
            .safeIntegers()
            .all(...given) as Row[];
        case "read-only transaction":
          return db.transaction((tx) => tx.prepare(sql).all(...given), { readOnly: true });
        default:
          return statement.all(...given);
      }
    };
    let found: string;
    try {
      found = (await read()).map(showRow).sort().join("\n");
    } catch (error) {
      found = codeOf(error);
    }
    const isSame = way === "get" ? expected.split("\n").includes(found) : found === expected;
    return isSame ? null : `${way}, ${consistency}: SQLite: ${expected}\nBalsa: ${found}`;
  }
}

type Transaction = Parameters<Parameters<Client["transaction"]>[0]>[0];

/** Runs `parts` up to the end of the enclosing nested transaction. */
async function runParts(tx: Transaction, parts: Part[], answers: Answer[]): Promise<void> {
  for (let part = parts.shift(); part !== undefined; part = parts.shift()) {
    switch (part.kind) {
      case "release":
        return;
      case "rollbackTo":
        throw new Undo();
      case "savepoint": {
        answers.push(DONE);
        const end = await answered(async () => {
          await tx.transaction((inner) => runParts(inner, parts, answers));
          return [];
        });
        if (isLost(answers.at(-1))) throw new Undo();
        answers.push(end);
        if (end.kind === "failed") throw new Undo();
        break;
      }
      case "run": {
        const { statements } = part;
        let answer = await answered(async () =>
          (await tx.batch(statements)).map(({ rows, changes, lastInsertRowid }) =>
            done(rows, changes, lastInsertRowid),
          ),
        );
        // Only the next statement shows whether an error has ended the transaction.
        if (answer.kind === "failed") {
          const next = await answered(() => tx.exec("SELECT 1").then(() => []));
          answer = { ...answer, lost: isLost(next) };
        }
        answers.push(answer);
        if (isLost(answer)) throw new Undo();
      }
    }
  }
}

function isLost(answer: Answer | undefined): boolean {
  return answer?.kind === "failed" && answer.lost;
}

async function answered(call: () => Promise<StatementAnswer[]>): Promise<Answer> {
  try {
    return { kind: "done", statements: await call() };
  } catch (error) {
    if (error instanceof Undo) return DONE;
    const { message } = error as Error;
    const code = codeOf(error);
    return { kind: "failed", code, message, lost: code.startsWith("TRANSACTION_") };
  }
}

function codeOf(error: unknown): string {
  if (error instanceof SqlError || error instanceof BalsaError) return error.code;
  // Errors from the built package have their own classes, so instanceof would not work.
  const { name, code } = error as { name?: string; code?: string };
  if ((name === "SqlError" || name === "BalsaError") && code !== undefined) return code;
  throw error;
}

function argumentsOf(args: Args | undefined): [] | [Args] {
  return args === undefined ? [] : [args];
}
