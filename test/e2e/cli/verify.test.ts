/** `balsa verify` during writes, and with a node whose data differs. */

import { join } from "node:path";
import Database from "better-sqlite3";
import { afterEach, expect, test } from "vitest";
import { openConnection } from "../../../src/engine/shared/sqlite/page-checksums.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";
import { RICH_ROWS, RICH_SCHEMA } from "../../support/data/rich-database.ts";

let cluster: TestCluster | null = null;

afterEach(async () => {
  await cluster?.stop();
  cluster = null;
});

test("balsa verify passes during writes, and reports and repairs a table with one flipped bit", async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  const db = cluster.connect();
  await db.exec(RICH_SCHEMA);
  await db.exec(RICH_ROWS);
  const many = `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1200)
    INSERT INTO journal(what) SELECT 'row ' || i FROM n`;
  await db.exec(many);
  await db.exec("INSERT INTO keyed SELECT what, at, NULL FROM journal");
  // Write more than fits in one response.
  await db.exec("CREATE TABLE large (id INTEGER PRIMARY KEY, b)");
  await db.exec("INSERT INTO large(b) SELECT zeroblob(200000) FROM journal LIMIT 100");
  const endpoints = ["--endpoints", cluster.endpoints.join(",")];
  let isOver = false;
  let written = 0;
  const writing = (async () => {
    const insert = db.prepare("INSERT INTO journal(what) VALUES ('meanwhile')");
    for (; !isOver; written += 1) await insert.run();
  })();
  await until(
    () => written > 20,
    () => "no writes",
  );
  const before = written;
  for (let run = 0; run < 2; run += 1) {
    const same = await balsa("verify", ...endpoints);
    expect(same).toMatchObject({ code: 0 });
    expect(same.out).toMatch(/nodes 1, 2, 3 are the same: \d+ tables at log index \d+/);
  }
  expect(written).toBeGreaterThan(before);
  isOver = true;
  await writing;

  const diverged = ((await cluster.leader()).id % 3) + 1;
  const running = cluster;
  const change = async (sql: string) => {
    await running.caughtUp();
    // A killed node leaves no seal, and the checksums are updated, so it notices nothing.
    await running.node(diverged).kill();
    const file = openConnection(join(running.dir, `node${diverged}`, "main.db"));
    file.exec(sql);
    file.close();
    running.node(diverged).start();
    await running.caughtUp();
  };
  await change("UPDATE journal SET what = 'row 701' WHERE what = 'row 700'");
  const differs = await balsa("verify", "--json", ...endpoints);
  expect(differs.code).toBe(1);
  const { tables } = JSON.parse(differs.out) as {
    tables: { name: string; same: boolean; nodes: { id: number; hash: string }[] }[];
  };
  expect(tables.filter(({ same }) => !same).map(({ name }) => name)).toEqual(["journal"]);
  const hashes = tables.find(({ name }) => name === "journal")?.nodes ?? [];
  const others = hashes.filter(({ id }) => id !== diverged).map(({ hash }) => hash);
  expect(new Set(others).size).toBe(1);
  // The finding has reached the repair.
  const isRepaired = async () => (await balsa("verify", ...endpoints)).code === 0;
  await expect.poll(isRepaired, { timeout: 60_000 }).toBe(true);

  const status = await balsa("status", ...endpoints);
  const path = /has set aside (\S+),/.exec(status.out + status.err)?.[1];
  const aside = new Database(path ?? expect.unreachable("no file was set aside"));
  const rows = aside.prepare("SELECT count(*) FROM journal WHERE what = 'row 701'").pluck().get();
  aside.close();
  expect(rows).toBe(2);

  // A later incident has a file and a warning of its own.
  await db.exec("DELETE FROM journal WHERE what = 'meanwhile'");
  await change("DELETE FROM journal WHERE what = 'row 1'");
  expect((await balsa("verify", ...endpoints)).code).toBe(1);
  await expect.poll(isRepaired, { timeout: 60_000 }).toBe(true);
  const later = await balsa("status", ...endpoints);
  expect((later.out + later.err).match(/has set aside/g)).toHaveLength(2);
});
