// A worker process for the tests in this folder. Arguments: the cluster's URL, the job name, and the lease in milliseconds.

import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "balsa";
import { Jobs } from "balsa/jobs";

const [url, name, leaseMs] = process.argv.slice(2);
const db = connect(url);
const options = { concurrency: 4, leaseMs: Number(leaseMs), backoffMs: () => 10 };

process.on("disconnect", () => process.exit());
new Jobs(db, { onError: () => {} }).work(name, options, async ({ id, payload }, { complete }) => {
  process.send(id);
  await sleep(payload.workMs);
  if (payload.crashes) process.kill(process.pid, "SIGKILL");
  const locking = id % 8 === 0 ? "database" : "rows";
  const record = async (tx) => {
    await tx.sql`INSERT INTO ledger VALUES (${name}, ${id})`.run();
    await complete(tx);
  };
  await db.transaction(record, { locking, idleMs: 1_000 });
});
