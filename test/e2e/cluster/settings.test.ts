/** Tests PRAGMA foreign_keys as a cluster setting and within scripts. */

import { afterAll, beforeAll, describe, expect, it } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

describe("the cluster's foreign_keys setting", () => {
  let cluster: TestCluster;
  let db: Database;

  beforeAll(async () => {
    cluster = await TestCluster.start({ directConnections: true });
    await cluster.ready();
    db = cluster.connect();
    await db.exec(
      "CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p REFERENCES parent(id))",
    );
  });

  afterAll(() => cluster.stop());

  const orphan = () => db.prepare("INSERT INTO child VALUES (99)").run();
  const everywhere = async () => {
    await cluster.caughtUp();
    return Promise.all(
      cluster.nodes.map(async ({ id }) => {
        const one = cluster.connectTo(id).with({ consistency: "stale" });
        return (await one.prepare("PRAGMA foreign_keys").get())?.["foreign_keys"];
      }),
    );
  };

  it("a setting applies to all nodes and survives a leader failure", async () => {
    await expect(orphan()).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
    await cluster.admin.set("foreign_keys", "off");
    await orphan();
    expect(await everywhere()).toEqual([0, 0, 0]);
    const old = await cluster.leader();
    await old.kill();
    await orphan();
    old.start();
    await cluster.ready();
    expect(await everywhere()).toEqual([0, 0, 0]);
    await cluster.admin.set("foreign_keys", "on");
    await expect(orphan()).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
    expect(await everywhere()).toEqual([1, 1, 1]);
    expect(await db.prepare("PRAGMA foreign_key_check").all()).toHaveLength(2);
    await db.exec("DELETE FROM child");
  });

  it("a script can rebuild a table with foreign keys off while they stay enforced for concurrent writes", async () => {
    await db.exec(`
      CREATE TABLE n (i INTEGER PRIMARY KEY);
      CREATE TABLE box (id INTEGER PRIMARY KEY);
      CREATE TABLE note (id INTEGER PRIMARY KEY, box REFERENCES box(id) ON DELETE CASCADE);
      INSERT INTO box VALUES (1), (2); INSERT INTO note (box) VALUES (1), (2)`);
    const insert = db.prepare("INSERT INTO n VALUES (?)");
    const rebuild = `
      PRAGMA foreign_keys = OFF;
      CREATE TABLE new_box (id INTEGER PRIMARY KEY, kind TEXT DEFAULT 'b');
      INSERT INTO new_box (id) SELECT id FROM box; DROP TABLE box; ALTER TABLE new_box RENAME TO box;
      PRAGMA foreign_keys = ON;`;
    const writes: Promise<unknown>[] = [];
    for (let i = 0; i < 600; i += 1) {
      writes.push(insert.run(i));
      if (i % 200 === 100) {
        writes.push(db.exec(i === 100 ? rebuild : "PRAGMA defer_foreign_keys = ON; SELECT 1"));
        // Foreign keys are enforced again for writes that follow the script.
        writes.push(
          expect(orphan()).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" }),
        );
      }
    }
    await Promise.all(writes);
    expect(await db.prepare("SELECT count(*) AS n FROM n").get()).toEqual({ n: 600 });
    expect(await db.prepare("SELECT count(*) AS n FROM note").get()).toEqual({ n: 2 });
    expect(await everywhere()).toEqual([1, 1, 1]);
  });
});
