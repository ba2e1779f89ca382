/**
 * Interactive transactions: a transfer between two of 10,000 accounts, which is one SELECT, two UPDATEs and one INSERT, each a
 * round trip. Then single writes while other clients' transactions are open and idle.
 */

import type { TransactionOptions } from "../../src/client/index.ts";
import type { Bed } from "./bed.ts";
import { closedLoop, windows } from "./measure.ts";

const ACCOUNTS = 10_000;
const IDLE = 50;
const SCHEMA = `
  CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
  CREATE TABLE history (id INTEGER PRIMARY KEY, source, target);
  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${ACCOUNTS})
    INSERT INTO account SELECT i, 1000 FROM n;
`;
const OPTIMISTIC: TransactionOptions = { locking: "optimistic", retries: 20 };

/** Chosen uniformly, or by a Zipf distribution with this exponent. */
const VARIANTS: readonly [accounts: string, exponent: number, options: TransactionOptions][] = [
  ["uniform", 0, OPTIMISTIC],
  ["zipf 0.99", 0.99, OPTIMISTIC],
  ["uniform", 0, {}],
];

export async function transaction(bed: Bed): Promise<void> {
  await bed.db.exec(SCHEMA);
  for (const [accounts, exponent, options] of VARIANTS) {
    const call = transferOf(bed, accountsBy(exponent), options);
    await closedLoop(16, bed.settings.warmup, call);
    const meter = await bed.meter();
    for (const callers of [1, 16, 64]) {
      const figure = await windows(bed.settings, callers, call, meter);
      const { locking = "pessimistic" } = options;
      bed.print({ metric: "transaction", clients: callers, accounts, locking, ...figure });
    }
  }
  await besideIdle(bed);
}

function transferOf(bed: Bed, pick: () => number, options: TransactionOptions) {
  return async (): Promise<void> => {
    const [source, target] = [pick(), pick()];
    await bed.db.transaction(async (tx) => {
      await tx.prepare("SELECT balance FROM account WHERE id = ?").get(source);
      await tx.prepare("UPDATE account SET balance = balance - 1 WHERE id = ?").run(source);
      await tx.prepare("UPDATE account SET balance = balance + 1 WHERE id = ?").run(target);
      await tx.prepare("INSERT INTO history(source, target) VALUES (?, ?)").run(source, target);
    }, options);
  };
}

/** Returns a function that chooses an account. */
function accountsBy(exponent: number): () => number {
  const sums: number[] = [];
  for (let id = 1; id <= ACCOUNTS; id += 1) sums.push((sums.at(-1) ?? 0) + id ** -exponent);
  return () => {
    const at = Math.random() * (sums.at(-1) ?? 0);
    let [low, high] = [0, ACCOUNTS - 1];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((sums[middle] ?? 0) < at) low = middle + 1;
      else high = middle;
    }
    return low + 1;
  };
}

/** Single writes of one caller, while transactions of other clients have each executed a statement and wait. */
async function besideIdle(bed: Bed): Promise<void> {
  const insert = bed.db.prepare("INSERT INTO history(source) VALUES (1)");
  for (const idle of [0, IDLE]) {
    const other = bed.cluster.connect();
    let end = (): void => {};
    const ended = new Promise<void>((resolve) => {
      end = resolve;
    });
    const open = Array.from({ length: idle }, (_, id) =>
      other.transaction(async (tx) => {
        await tx.prepare("UPDATE account SET balance = 0 WHERE id = ?").run(id);
        await ended;
      }, OPTIMISTIC),
    );
    const figure = await windows(bed.settings, 1, () => insert.run());
    bed.print({ metric: "writeBesideIdle", clients: 1, transactions: idle, ...figure });
    end();
    await Promise.all(open);
    await other.close();
  }
}
