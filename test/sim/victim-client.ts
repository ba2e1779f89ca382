/**
 * A simulated tenant whose database gets broken (faults/database-faults.ts). No other client may
 * notice that.
 */

import { encodeBatch, encodeStatement } from "../../src/wire/statement-codec.ts";
import { demand } from "./checkers/violation.ts";
import { SimSession } from "./sim-session.ts";

/**
 * The result depends on all rows, and the deletion needs the index, so most kinds of damage show.
 */
const WRITE = [
  "CREATE TABLE IF NOT EXISTS t (n, number)",
  "DELETE FROM t WHERE number IS NULL",
  "INSERT INTO t VALUES (0, NULL)",
  "INSERT INTO t SELECT total(n), :number FROM t WHERE number < 0 RETURNING n",
];
const EXPECTED = new Set([
  "DATABASE_REPAIRING",
  "DATABASE_BROKEN",
  "NO_SUCH_DATABASE",
  "PROCESS_CRASHED",
  // Corruption that recurs soon after a repair (docs/decisions/repair.md#quarantine).
  "SQLITE_CORRUPT",
  "SQLITE_ERROR",
]);

/** Writes without a session, and never retries. */
export class VictimClient extends SimSession {
  /** The numbers of the acknowledged writes. */
  readonly acknowledged: number[] = [];
  #number = 0;
  /**
   * How many of the first acknowledged writes must be gone, because the content was replaced after
   * them.
   */
  #gone = 0;
  /** The acknowledged writes from this number on must exist. */
  #keptFrom = 1;

  /**
   * Call this before the content is replaced, and the returned function once that has been
   * acknowledged.
   */
  replacing(): () => void {
    const before = this.acknowledged.length;
    this.#keptFrom = Number.POSITIVE_INFINITY;
    return () => {
      this.#gone = before;
      this.#keptFrom = this.#number + 1;
    };
  }

  /** @param stored the numbers of the writes in the database */
  check(stored: readonly unknown[]): void {
    const lost = this.acknowledged.filter((one) => one >= this.#keptFrom && !stored.includes(one));
    demand(lost.length === 0, "a repair loses no acknowledged write", () => `${lost}`);
    const left = this.acknowledged.slice(0, this.#gone).filter((one) => stored.includes(one));
    demand(left.length === 0, "replaced content does not return", () => `${left}`);
  }

  override start(): void {
    this.next();
  }

  protected opened(): void {}

  protected next(): void {
    if (this.isStopped) return;
    const next = () => this.later(10, () => this.next());
    const number = ++this.#number;
    const { writeOptions } = this.parts;
    this.ask((node, once) => {
      const failed = ({ code, message }: { code: string; message: string }) =>
        once(() => {
          if (!EXPECTED.has(code) && !this.mayRetry(code))
            throw new Error(`the victim got ${code}: ${message}`);
          if (code === "DATABASE_BROKEN") this.parts.coverage.add("databases broken everywhere");
          next();
        });
      const terms = { timeoutMs: 1_000, user: "" };
      if (this.parts.random.chance(0.2)) {
        const statement = encodeStatement({ sql: "SELECT count(*) FROM t" });
        const read = { consistency: "stale", atLeast: 0, maxStalenessMs: 0, window: 0 } as const;
        return void node.query(
          { ...terms, ...read, statement, database: writeOptions?.database },
          { chunk: () => once(next), failed },
        );
      }
      const batch = encodeBatch(WRITE.map((sql) => ({ sql: sql.replace(":number", `${number}`) })));
      const call = {
        ...terms,
        session: 0,
        sequence: 0,
        acknowledgedThrough: 0,
        writeOptions,
      };
      const done = () => {
        this.acknowledged.push(number);
        once(next);
      };
      node.execute({ ...call, action: { kind: "batch", batch } }, { done, failed });
    }, next);
  }
}
