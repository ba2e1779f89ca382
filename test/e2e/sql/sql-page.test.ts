/**
 * Runs the examples in docs/SQL.md on three nodes in three time zones while leaders are killed. The
 * tests run in order.
 */

import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { ALONE, ANYWHERE, examplesOf, REFUSED, WORKS } from "../../support/documents/sql-page.ts";

const ZONES = ["America/New_York", "Asia/Kolkata", "Pacific/Chatham"];

describe("docs/SQL.md", () => {
  let cluster: TestCluster;
  let db: Database;
  const zone = process.env["TZ"];

  /** Restarts a node in its own time zone, which it inherits from this process. */
  const restart = async (id: number) => {
    await cluster.node(id).kill();
    process.env["TZ"] = ZONES[id - 1];
    cluster.node(id).start();
    await cluster.ready();
    process.env["TZ"] = "UTC";
  };

  beforeAll(async () => {
    process.env["TZ"] = "UTC";
    cluster = await TestCluster.start({ directConnections: true });
    await cluster.ready();
    db = cluster.connect();
  });

  afterAll(async () => {
    if (zone === undefined) delete process.env["TZ"];
    else process.env["TZ"] = zone;
    await cluster.stop();
  });

  it("statements that docs/SQL.md allows work while leaders are killed", async () => {
    const examples = examplesOf(WORKS);
    const third = Math.ceil(examples.length / 3);
    for (const [at, sql] of examples.entries()) {
      await db.exec(sql).catch((error: Error) => {
        throw new Error(`${sql}: ${error.message}`);
      });
      // Each node is killed once, including the leader.
      if (at % third === 0) await restart(at / third + 1);
    }
    await db.prepare("PRAGMA foreign_keys = ON").run();
    await db.exec("INSERT INTO seq(v) SELECT datetime('now', 'localtime') || random() FROM a");
    await cluster.caughtUp();
  });

  it("local time is UTC for a caller in UTC, in writes and in reads on every node", async () => {
    const shifted = "datetime('2024-07-01', 'localtime') || datetime('2024-01-01', 'utc')";
    const { at } = (await db
      .prepare(`INSERT INTO seq(v) VALUES (${shifted}) RETURNING v AS at`)
      .get()) as { at: string };
    expect(at).toBe("2024-07-01 00:00:002024-01-01 00:00:00");
    for (const { id } of cluster.nodes) {
      const one = cluster.connectTo(id).with({ consistency: "stale" });
      expect(await one.prepare(`SELECT ${shifted} AS at`).get(), `node ${id}`).toEqual({ at });
    }
  });

  it("reads that docs/SQL.md allows work on every node", async () => {
    for (const { id } of cluster.nodes) {
      const one = cluster.connectTo(id);
      for (const sql of [...examplesOf(ANYWHERE), ...examplesOf(ALONE)]) {
        await one
          .prepare(sql)
          .all()
          .catch((error: Error) => {
            throw new Error(`node ${id}: ${sql}: ${error.message}`);
          });
      }
    }
  });

  it("statements that docs/SQL.md forbids are refused with a reason", async () => {
    for (const sql of examplesOf(REFUSED)) {
      const error = await db.exec(sql).then(
        () => null,
        (thrown: Error & { code?: string }) => thrown,
      );
      const dated = /\bdate\(/.test(sql);
      expect({ sql, code: error?.code }).toEqual({ sql, code: dated ? "SQLITE_ERROR" : "REFUSED" });
      const worksInside = /^(SAVEPOINT|RELEASE|CREATE TEMP|PRAGMA foreign_keys = OFF)/.test(sql);
      if (dated || worksInside) continue;
      const inside = db.transaction(async (tx) => {
        await tx.exec(sql);
      });
      await expect(inside, sql).rejects.toMatchObject({ code: "REFUSED" });
    }
  });

  it("all nodes have the same content after running the examples in docs/SQL.md", async () => {
    await db.exec("INSERT INTO seq(v) VALUES ('the end')");
    await cluster.caughtUp();
    await cluster.stopNodes();
    const [first, ...others] = cluster.nodes.map(({ id }) =>
      readFileContent(join(cluster.dir, `node${id}`, "main.db")),
    );
    for (const other of others) expect(other).toEqual(first);
  });
});
