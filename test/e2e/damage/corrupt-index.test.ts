/** Tests an index that is corrupt on every node, so that no node can repair another. */

import { rmSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { withDatabaseFile } from "../../../src/engine/database-file.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { filesOf } from "../../engine/support/named-harness.ts";

test("a corrupt index fails only the writes that find it, until it is rebuilt", async () => {
  const cluster = await TestCluster.start({ directConnections: true });
  onTestFinished(() => cluster.stop());
  const db = cluster.connect({ deadlineMs: 60_000 });
  const [bad, good] = [db.database("bad"), db.database("good")];
  for (const name of ["bad", "good"]) {
    await db.databases.create(name);
    await db.database(name).exec("CREATE TABLE t (a)");
  }
  await cluster.caughtUp();
  await cluster.stopNodes();
  for (const node of cluster.nodes) {
    // Balsa refuses to create this index, because the insert corrupts it.
    withDatabaseFile(filesOf(join(node.dir, "main.db")).get("bad") as string, {}, (file) =>
      file.exec(
        "CREATE INDEX broken ON t (a) WHERE subtype(a) = 0; INSERT INTO t VALUES (json('[1]'))",
      ),
    );
    rmSync(join(node.dir, "main.db.seal"));
    node.start();
  }
  const remove = () => bad.exec("DELETE FROM t WHERE rowid = 1");
  const failure = { code: "PROCESS_CRASHED", message: expect.stringContaining("verify --deep") };
  for (const n of [1, 2, 3]) {
    await expect(remove()).rejects.toMatchObject(failure);
    await good.sql`INSERT INTO t VALUES (${n})`.run();
  }
  const inTransaction = bad.transaction(
    async (tx) => {
      await tx.exec("INSERT INTO t VALUES (2)");
      await tx.exec("DELETE FROM t WHERE rowid = 1");
    },
    { retries: 5 },
  );
  await expect(inTransaction).rejects.toMatchObject(failure);
  const verify = () => balsa("verify", "--deep", "--endpoints", cluster.endpoints.join());
  await cluster.ready();
  expect(await verify()).toMatchObject({
    code: 1,
    out: expect.stringMatching(/bad.*index broken/),
  });
  await bad.exec("REINDEX broken");
  await remove();
  expect(await verify()).toMatchObject({ code: 0 });
  expect(await good.sql`SELECT a FROM t`.raw()).toEqual([[1], [2], [3]]);
});
