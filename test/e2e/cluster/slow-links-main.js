// The client of slow-links.test.ts. Arguments: the cluster's URL, and the scenario. It prints the number of bytes transferred.

import { randomBytes } from "node:crypto";
import { connect } from "balsa";

const [url, scenario] = process.argv.slice(2);
const db = connect(url, { deadlineMs: 60_000 });
const INSERT = "INSERT INTO file VALUES (?) RETURNING content";
const value = randomBytes(Number(process.env.BYTES));

const scenarios = {
  read: () => db.prepare("SELECT randomblob(?) AS content").get(value.length),
  transaction: () =>
    db.transaction(
      async (tx) => {
        await tx.exec("CREATE TABLE IF NOT EXISTS file (content)");
        return tx.prepare(INSERT).get(value);
      },
      { idleMs: 2_000, totalMs: 60_000 },
    ),
};
console.log((await scenarios[scenario]()).content.length);
await db.close();
