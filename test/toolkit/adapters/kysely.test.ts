/**
 * The first Kysely transaction of a process. It needs its own file, because any earlier transaction
 * would hide the bug.
 */

import { Kysely, sql } from "kysely";
import { expect, onTestFinished, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { TransactionCluster } from "../../client/transaction-cluster.ts";
import { gate } from "../../support/runner/gate.ts";

test("the first transaction does not cause writes to be rejected for a request that was already waiting", async () => {
  const cluster = new TransactionCluster();
  await cluster.start(1);
  onTestFinished(() => cluster.stop());
  const database = connect({ endpoints: cluster.endpoints });
  onTestFinished(() => database.close());
  const db = new Kysely({ dialect: new BalsaDialect({ database }) });
  const [entered, written] = [gate(), gate()];
  const request = async () => {
    await entered.opened;
    await sql`DELETE FROM t`.execute(db).finally(written.open);
  };
  const write = request();
  await db.transaction().execute(async () => {
    entered.open();
    await written.opened;
  });
  await write;
  expect(cluster.executed).toEqual(["DELETE FROM t"]);
});
