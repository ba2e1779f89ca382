/** A simulated tenant whose database gets broken (faults/database-faults.ts). No other client may notice that. */

import { encodeBatch, encodeStatement } from "../../src/wire/statement-codec.ts";
import { RETRY, SimSession } from "./sim-session.ts";

export const VICTIM = "victim";

/** The result depends on all rows, and the deletion needs the index, so most kinds of damage show. */
const WRITE = [
  "CREATE TABLE IF NOT EXISTS t (n, number)",
  "DELETE FROM t WHERE number IS NULL",
  "INSERT INTO t VALUES (0, NULL)",
  "INSERT INTO t SELECT total(n), :number FROM t WHERE number < 0 RETURNING n",
];
const EXPECTED = new Set([
  ...RETRY,
  "DATABASE_REPAIRING",
  "DATABASE_BROKEN",
  "NO_SUCH_DATABASE",
  "PROCESS_CRASHED",
  // Corruption that recurs soon after a repair (docs/decisions/quarantine.md).
  "SQLITE_CORRUPT",
  "SQLITE_ERROR",
]);

/** Writes without a session, and never retries. */
export class VictimClient extends SimSession {
  /** The numbers of the acknowledged writes. */
  readonly acknowledged: number[] = [];
  #number = 0;

  override start(): void {
    this.next();
  }

  protected opened(): void {}

  protected next(): void {
    if (this.isStopped) return;
    const next = () => this.later(10, () => this.next());
    const number = ++this.#number;
    this.ask((node, once) => {
      const failed = ({ code, message }: { code: string; message: string }) =>
        once(() => {
          if (!EXPECTED.has(code)) throw new Error(`the victim got ${code}: ${message}`);
          if (code === "DATABASE_BROKEN") this.parts.coverage.add("databases broken everywhere");
          next();
        });
      const terms = { timeoutMs: 1_000, user: "" };
      if (this.parts.random.chance(0.2)) {
        const statement = encodeStatement({ sql: "SELECT count(*) FROM t" });
        const read = { consistency: "stale", atLeast: 0, maxStalenessMs: 0, window: 0 } as const;
        return void node.query(
          { ...terms, ...read, statement, database: VICTIM },
          { chunk: () => once(next), failed },
        );
      }
      const batch = encodeBatch(WRITE.map((sql) => ({ sql: sql.replace(":number", `${number}`) })));
      const call = {
        ...terms,
        session: 0,
        sequence: 0,
        acknowledgedThrough: 0,
        writeOptions: { database: VICTIM },
      };
      const done = () => {
        this.acknowledged.push(number);
        once(next);
      };
      node.execute({ ...call, action: { kind: "batch", batch } }, { done, failed });
    }, next);
  }
}
