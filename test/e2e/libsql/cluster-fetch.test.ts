/** An unmodified libSQL client using the `fetch` from balsa/libsql while the leader is killed. */

import { createClient } from "@libsql/client";
import { expect, test } from "vitest";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const WRITERS = 8;
const WRITES_MAX = 100_000;

test("no libSQL write fails, is lost or is duplicated when the leader is killed twice", async () => {
  const cluster = await TestCluster.start();
  const fetch = clusterFetch({ endpoints: cluster.endpoints, deadlineMs: 60_000 });
  const client = createClient({ url: "http://balsa", fetch });
  try {
    await cluster.ready();
    await client.execute("CREATE TABLE done (n INTEGER, part TEXT)");
    let next = 0;
    let isOver = false;
    const write = async () => {
      while (!isOver && next < WRITES_MAX) {
        const n = next++;
        const sql = "INSERT INTO done VALUES (?, ?)";
        if (n % 2 === 0) await client.execute({ sql, args: [n, "one"] });
        else
          await client.batch([{ sql, args: [n, "two"] }, "DELETE FROM done WHERE n < 0"], "write");
      }
    };
    const writers = Array.from({ length: WRITERS }, write);
    for (let kills = 0; kills < 2; kills += 1) {
      const least = next + 50;
      await cluster.until("the writers have stopped", 60_000, async () => next >= least || null);
      const killed = await cluster.killLeader();
      killed.start();
      await cluster.voter(killed.id);
    }
    isOver = true;
    await Promise.all(writers);
    expect(next).toBeLessThan(WRITES_MAX);
    const { rows } = await client.execute("SELECT count(*), count(DISTINCT n), max(n) FROM done");
    expect([rows[0]?.[0], rows[0]?.[1], rows[0]?.[2]]).toEqual([next, next, next - 1]);
  } finally {
    client.close();
    await fetch.close();
    await cluster.stop();
  }
});
