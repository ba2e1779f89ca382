/**
 * Tests optimistic transactions by running the client's steps directly against a leader's state
 * machine.
 */

import fc from "fast-check";
import { describe, expect, test } from "vitest";
import { OptimisticSteps } from "../../../../src/client/transaction/optimistic-steps.ts";
import { Turns } from "../../../../src/client/transaction/turns.ts";
import { BalsaError, toError } from "../../../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../../../src/model/limits.ts";
import type { StatementResult } from "../../../../src/model/result.ts";
import type { BindValue } from "../../../../src/model/value.ts";
import type { OptimisticStep } from "../../../../src/wire/generated/messages.ts";
import { decodeBatchResult } from "../../../../src/wire/result-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import {
  decodeOptimisticResult,
  encodeOptimistic,
} from "../../../../src/wire/transaction-codec.ts";
import { cases } from "../../../support/cases.ts";
import { writeSeed } from "../../../support/random.ts";
import { expectAgreement, leaderWith, TEXTS } from "../../support/agreement.ts";
import { failureOf, type TestLeader } from "../../support/engine-harness.ts";

/** Holds pending requests so that the test can decide when each one is executed. */
class Requests {
  readonly #waiting: (() => void)[] = [];
  readonly #leader: TestLeader;

  constructor(leader: TestLeader) {
    this.#leader = leader;
  }

  send = (batch: Uint8Array): Promise<Uint8Array> => {
    return new Promise((resolve, reject) => {
      this.#waiting.push(() => {
        try {
          resolve(execute(this.#leader, batch));
        } catch (error) {
          reject(error);
        }
      });
    });
  };

  /**
   * Executes requests one at a time, in the order picked by `choose`, until every promise in `all`
   * has settled.
   */
  async run(all: readonly Promise<unknown>[], choose: (count: number) => number): Promise<void> {
    let isOver = false;
    const ended = Promise.allSettled(all).then(() => {
      isOver = true;
    });
    while (!isOver) {
      await new Promise((resolve) => setImmediate(resolve));
      const [request] = this.#waiting.splice(choose(this.#waiting.length), 1);
      request?.();
    }
    await ended;
  }
}

/** Executes a batch and returns its result. Throws if the batch fails. */
function execute(leader: TestLeader, batch: Uint8Array): Uint8Array {
  const outcome = leader.execute(batch);
  if ("result" in outcome) return outcome.result;
  throw "failure" in outcome ? toError(outcome.failure) : new Error("not sent again");
}

/** The body of a transaction, which executes statements and may read any of their results. */
type Run = (run: (sql: string, ...args: BindValue[]) => Promise<StatementResult>) => Promise<void>;

interface Attempt {
  /** The statements that the function executed and the results that it saw. */
  readonly seen: { readonly sql: string; readonly args: BindValue[]; result: unknown }[];
  readonly context: { readonly timeMs: number; readonly seed: number };
  readonly isCommitted: boolean;
}

/**
 * Retries the function until it commits, appends the successful attempt to `order`, and returns the
 * number of attempts.
 */
async function transact(requests: Requests, order: Attempt[], run: Run): Promise<number> {
  for (let attempt = 1; ; attempt += 1) {
    const steps = new OptimisticSteps({
      createBlobTables: () => expect.unreachable(),
      turns: new Turns(),
      send: async (batch) => ({ result: await requests.send(batch) }),
      onEnd: () => {},
    });
    const seen: Attempt["seen"] = [];
    try {
      await run(async (sql, ...args) => {
        const step = { sql, args, result: null as unknown };
        seen.push(step);
        const response = await steps.step("run", encodeBatch([{ sql, args }])).catch((error) => {
          step.result = String(error);
          return null;
        });
        if (response === null)
          return { columns: [], types: [], rows: [], changes: 0, lastInsertRowid: 0 };
        const results = decodeBatchResult(response.result, "auto");
        response.rowids?.watch(results, "auto");
        step.result = results[0];
        return results[0] as StatementResult;
      });
      const batch = await steps.finish("commit");
      const answer = await requests.send(batch);
      steps.committed(answer);
      const { timeMs, seed } = decodeOptimisticResult(answer);
      order.push({
        seen,
        context: { timeMs, seed: Buffer.from(seed).readUInt32LE() },
        isCommitted: true,
      });
      return attempt;
    } catch (error) {
      const isConflict = error instanceof BalsaError && error.facts["reason"] === "conflict";
      if (!isConflict || attempt > 1_000) throw error;
    }
  }
}

/** Executes the same transactions serially, each holding the writer exclusively. */
function runSerially(scripts: readonly string[], order: readonly Attempt[]): void {
  const leader = leaderWith(...scripts);
  for (const { seen, context } of order) {
    leader.transact("begin", context);
    for (const { sql, args, result } of seen) {
      const outcome = leader.step(sql, args);
      const found =
        outcome.kind === "answer"
          ? decodeBatchResult(outcome.result, "auto")[0]
          : "failure" in outcome && String(toError(outcome.failure));
      expect(show(result), sql).toBe(show(found));
    }
    leader.transact("commit");
  }
}

function show(value: unknown): string {
  return JSON.stringify(value, (_name, each) => (typeof each === "bigint" ? `${each}n` : each));
}

const NEW = { timeMs: 0, seed: writeSeed(1) };
const ACCOUNTS = `
  CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
  INSERT INTO account VALUES (1, 100), (2, 100), (3, 100);
  CREATE TABLE history(id INTEGER PRIMARY KEY, source, target);
`;

describe("optimistic transactions", () => {
  test("two transactions that read the same row do not lose an update", async () => {
    const leader = leaderWith(ACCOUNTS);
    const requests = new Requests(leader);
    const order: Attempt[] = [];
    const withdraw: Run = async (run) => {
      const { rows } = await run("SELECT balance FROM account WHERE id = 1");
      await run("UPDATE account SET balance = ? WHERE id = 1", Number(rows[0]?.["balance"]) - 10);
    };
    const all = [transact(requests, order, withdraw), transact(requests, order, withdraw)];
    await requests.run(all, () => 0);
    expect(leader.all("SELECT balance FROM account WHERE id = 1")).toEqual([{ balance: 80 }]);
    expect((await Promise.all(all)).toSorted()).toEqual([1, 2]);
    expectAgreement(leader);
  });

  test.each([
    ["only stores the time", "", 1],
    ["reads the time", " RETURNING finished", 2],
  ])(
    "'now' is never earlier than a time stored in the row when the transaction %s",
    async (_, returning, attempts) => {
      const leader = leaderWith(
        "CREATE TABLE job (created, finished); INSERT INTO job VALUES (0, 0)",
      );
      const requests = new Requests(leader);
      let isFirst = true;
      const finish = transact(requests, [], async (run) => {
        await run(`UPDATE job SET finished = unixepoch('subsec')${returning}`);
        leader.timeMs += 1_000;
        if (isFirst) leader.run("UPDATE job SET created = unixepoch('subsec')");
        isFirst = false;
      });
      await requests.run([finish], () => 0);
      expect(leader.all("SELECT finished >= created AS ok FROM job")).toEqual([{ ok: 1 }]);
      expect(await finish).toBe(attempts);
      expectAgreement(leader);
    },
  );

  test("generated rowids conflict only if the callback reads them", async () => {
    const leader = leaderWith(ACCOUNTS);
    const requests = new Requests(leader);
    const results: StatementResult[] = [];
    const insert =
      (reads: boolean): Run =>
      async (run) => {
        const result = await run("INSERT INTO history(source) VALUES ('a')");
        results.push(result);
        if (reads)
          await run("UPDATE history SET target = 'b' WHERE id = ?", result.lastInsertRowid);
      };
    const blind = [insert(false), insert(false)].map((run) => transact(requests, [], run));
    await requests.run(blind, () => 0);
    expect(await Promise.all(blind)).toEqual([1, 1]);
    // These are the rowids from the commit. In the first execution, both rowids were 1.
    expect(results.map(({ lastInsertRowid }) => lastInsertRowid).toSorted()).toEqual([1, 2]);
    const reading = [insert(true), insert(true)].map((run) => transact(requests, [], run));
    await requests.run(reading, () => 0);
    expect((await Promise.all(reading)).toSorted()).toEqual([1, 2]);
    expect(leader.all("SELECT target FROM history WHERE id > 2")).toEqual([
      { target: "b" },
      { target: "b" },
    ]);
  });

  test("an optimistic transaction that changes the schema fails with needsWriter and changes nothing", async () => {
    const leader = leaderWith(ACCOUNTS, TEXTS);
    for (const sql of [
      "CREATE TABLE other(x)",
      "DROP TABLE history",
      "ANALYZE",
      "INSERT INTO f(f) VALUES ('optimize')",
    ]) {
      const requests = new Requests(leader);
      const steps = new OptimisticSteps({
        createBlobTables: () => expect.unreachable(),
        turns: new Turns(),
        send: async (batch) => ({ result: await requests.send(batch) }),
        onEnd: () => {},
      });
      const step = steps.step("run", encodeBatch([{ sql }]));
      await requests.run([step], () => 0);
      await expect(step).rejects.toMatchObject({ facts: { reason: "needsWriter" } });
    }
    leader.run("INSERT INTO history(source) VALUES ('still here')");
    expectAgreement(leader);
  });

  test("concurrent transactions return the same results as a serial execution in commit order", async () => {
    const statement = fc.constantFrom(
      "INSERT INTO a(k, v) VALUES (abs(random()) % 7, ?)",
      "INSERT OR REPLACE INTO a(k, v) VALUES (abs(random()) % 5, ?) RETURNING id, k",
      "INSERT OR IGNORE INTO a(k) VALUES (? % 9), (3), (4)",
      "INSERT INTO n(c) VALUES (?) RETURNING *",
      "INSERT INTO n(c) SELECT last_insert_rowid() * 100 + changes() + ?",
      "UPDATE a SET v = ? WHERE k < 4",
      "DELETE FROM a WHERE k = ? % 5",
      "SELECT id, k, v FROM a WHERE k >= ? % 7 ORDER BY id",
      "SELECT count(*) AS count, ? AS given, random() AS value FROM n",
      "INSERT INTO f VALUES (? || ' word')",
      "SELECT count(*) AS count FROM f WHERE f MATCH 'word' AND ? IS NOT NULL",
    );
    const step = fc.record({ sql: statement, uses: fc.constantFrom("nothing", "rowid", "row") });
    let conflicts = 0;
    await fc.assert(
      fc.asyncProperty(
        fc.array(fc.array(step, { minLength: 1, maxLength: 6 }), { minLength: 2, maxLength: 6 }),
        fc.infiniteStream(fc.nat()),
        async (plans, choices) => {
          const leader = leaderWith(TEXTS);
          const requests = new Requests(leader);
          const order: Attempt[] = [];
          /**
           * For each transaction, checks that the values read by its last attempt still hold after
           * the commit.
           */
          const checks = new Map<number, (() => void)[]>();
          const all = plans.map((plan, at) =>
            transact(requests, order, async (run) => {
              let value: BindValue = at;
              const read: (() => void)[] = [];
              checks.set(at, read);
              for (const { sql, uses } of plan) {
                const result = await run(sql, value);
                if (uses === "rowid") {
                  const rowid = result.lastInsertRowid;
                  value = rowid;
                  read.push(() => expect(result.lastInsertRowid).toBe(rowid));
                }
                if (uses === "row") value = show(result.rows[0] ?? null);
              }
            }),
          );
          await requests.run(all, (count) => Number(choices.next().value) % Math.max(1, count));
          conflicts += (await Promise.all(all)).reduce((sum, attempts) => sum + attempts - 1, 0);
          expect(order).toHaveLength(plans.length);
          for (const check of [...checks.values()].flat()) check();
          runSerially([TEXTS], order);
          expectAgreement(leader);
        },
      ),
      { numRuns: cases(100) },
    );
    expect(conflicts).toBeGreaterThan(0);
  }, 60_000);

  test("an optimistic transaction with an impossible time, too many steps or a failed last step changes nothing", () => {
    const leader = leaderWith(ACCOUNTS);
    const insert = {
      kind: "run",
      batch: encodeBatch([{ sql: "INSERT INTO history DEFAULT VALUES" }]),
    };
    const step = { ...insert, checksum: Buffer.alloc(0), rowids: [] } as OptimisticStep;
    const release = { ...step, kind: "release", batch: Buffer.alloc(0) } as OptimisticStep;
    const optimistic = { timeMs: 0, seed: writeSeed(1), steps: [step], end: "commit" } as const;
    for (const [wrong, code] of [
      [{ ...optimistic, timeMs: 2 ** 52 }, "TRANSACTION_ABORTED"],
      [{ ...optimistic, steps: Array(10_001).fill(step) }, "TRANSACTION_ABORTED"],
      [{ ...optimistic, steps: [step, release] }, "TRANSACTION_ABORTED"],
    ] as const) {
      expect(failureOf(leader.execute(encodeOptimistic(wrong))).code).toBe(code);
    }
    expect(leader.all("SELECT * FROM history")).toEqual([]);
    // A valid transaction succeeds even without the checksums of the steps.
    expect(leader.execute(encodeOptimistic(optimistic))).toMatchObject({ kind: "proposal" });
    expectAgreement(leader);
  });

  test("error messages count towards the resultBytes limit of a request", () => {
    const leader = leaderWith(`CREATE TABLE g (x);
      CREATE TRIGGER gt AFTER INSERT ON g BEGIN SELECT RAISE(ABORT, hex(zeroblob(new.x))); END`);
    const batch = encodeBatch([{ sql: "INSERT INTO g VALUES (1000000)" }]);
    const step: OptimisticStep = { kind: "run", batch, checksum: Buffer.alloc(0), rowids: [] };
    const steps = Array<OptimisticStep>(50).fill(step);
    const outcome = leader.execute(encodeOptimistic({ ...NEW, steps, end: "open" }));
    const bytes = "result" in outcome ? outcome.result.length : 0;
    expect(bytes).toBeLessThanOrEqual(DEFAULT_LIMITS.resultBytes);
  });

  test("a transaction whose timestamp is too old fails with a conflict", () => {
    const leader = leaderWith(ACCOUNTS);
    const batch = encodeBatch([{ sql: "SELECT unixepoch()" }]);
    const step: OptimisticStep = { kind: "run", batch, checksum: Buffer.alloc(0), rowids: [] };
    const opened = leader.execute(encodeOptimistic({ ...NEW, steps: [step], end: "open" }));
    if (opened.kind !== "provisional") throw new Error(opened.kind);
    const { answers, timeMs } = decodeOptimisticResult(opened.result);
    const checksum = answers[0]?.checksum ?? Buffer.alloc(0);
    const again = encodeOptimistic({
      ...NEW,
      timeMs,
      steps: [{ ...step, checksum }],
      end: "commit",
    });
    expect(leader.execute(again).kind).toBe("answer");
    leader.timeMs += 31_000;
    expect(failureOf(leader.execute(again)).facts).toMatchObject({ reason: "conflict" });
  });
});
