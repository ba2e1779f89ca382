/** The change feed on real nodes: failovers, copies, retention, many databases and the command. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, mkdtempSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import type { ChangeBatch, Database } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { blocksRunBy } from "../../support/documents/guide-blocks.ts";
import { FeedCopy, sortedRows } from "../../support/feed-copy.ts";

const ROOT = join(import.meta.dirname, "../../..");
const INVOICE =
  "CREATE TABLE invoice (id INTEGER PRIMARY KEY, total); PRAGMA follow_changes(invoice)";
const home = mkdtempSync(join(tmpdir(), "balsa-changes-"));
let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  mkdirSync(join(home, "backup"));
  const args = ["--archive", `file://${home}/backup`];
  cluster = await TestCluster.start({ args, directConnections: true });
  db = cluster.connect({ deadlineMs: 60_000 });
});
afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

const run = (...argv: string[]) => balsa(...argv, "--endpoints", cluster.endpoints.join());

async function customer(name: string): Promise<Database> {
  await db.databases.create(name);
  await db.database(name).exec(INVOICE);
  return db.database(name);
}

async function batchesSince(database: Database, cursor?: string): Promise<ChangeBatch[]> {
  const batches = [];
  for await (const batch of database.changes.since(cursor, { wait: false })) batches.push(batch);
  return batches;
}

test("two consumers get each transaction once and in order while the leader is killed", async () => {
  await db.exec(`${INVOICE}; INSERT INTO invoice VALUES (0, 0)`);
  const start = await db.changes.cursor();
  const consumers = [undefined, start].map((cursor) => {
    const [copy, totals] = [new FeedCopy(), [] as unknown[]];
    const batches = cluster.connect().changes.since(cursor);
    const loop = (async () => {
      for await (const { changes } of batches)
        if (cursor === undefined) copy.apply(changes);
        else totals.push(changes.map((change) => "new" in change && change.new?.["total"]));
    })();
    return { copy, totals, stop: () => Promise.all([batches.return?.(), loop]) };
  });
  const expected = [];
  for (let id = 1; id <= 60; id += 1) {
    const killed = id === 30 ? cluster.killLeader() : null;
    await db.transaction(
      async (tx) => {
        await tx.sql`INSERT INTO invoice (total) VALUES (${-id})`.run();
        await tx.sql`UPDATE invoice SET total = total + 1 WHERE id = 0`.run();
      },
      { retries: 5, ...(id % 2 === 0 && { locking: "rows" }) },
    );
    await (await killed)?.start();
    expected.push([-id, id]);
  }
  const rows = sortedRows(await db.sql`SELECT * FROM invoice`.all());
  await expect.poll(() => consumers[0]?.copy.rowsOf("invoice")).toEqual(rows);
  await expect.poll(() => consumers[1]?.totals).toEqual(expected);
  for (const { stop } of consumers) await stop();
  await cluster.caughtUp();
  expect(await run("verify")).toMatchObject({ code: 0 });
});

test("transactions that lock rows insert into a followed table side by side", async () => {
  const shop = await customer("locks");
  const cursor = await shop.changes.cursor();
  const insert = (total: number, inner = async () => {}) =>
    db.database("locks").transaction(
      async (tx) => {
        await tx.sql`INSERT INTO invoice (total) VALUES (${total})`.run();
        await inner();
      },
      { locking: "rows" },
    );
  const other = cluster.connect().database("locks");
  await insert(1, async () => void (await other.sql`INSERT INTO invoice (total) VALUES (2)`.run()));
  expect(await batchesSince(shop, cursor)).toMatchObject([
    { changes: [{ new: { total: 2 } }] },
    { changes: [{ new: { total: 1 } }] },
  ]);
});

test("an undo is a change, and a fork and a rewind keep following but end the cursors", async () => {
  const shop = await customer("rewound");
  await shop.exec("INSERT INTO invoice VALUES (1, 10)");
  const { index } = await shop.exec("DELETE FROM invoice");
  const cursor = await shop.changes.cursor();
  expect(await run("database", "undo", "rewound", `${index}`, "invoice", "--yes")).toMatchObject({
    code: 0,
  });
  expect(await batchesSince(shop, cursor)).toMatchObject([{ changes: [{ new: { total: 10 } }] }]);
  await db.databases.create("fork", { from: "rewound" });
  const rewind = ["database", "rewind", "rewound", "--before", `${index}`, "--replace", "--yes"];
  expect(await run(...rewind)).toMatchObject({ code: 0 });
  for (const copy of [shop, db.database("fork")]) {
    await expect(batchesSince(copy, cursor)).rejects.toMatchObject({ code: "CURSOR_LOST" });
    expect(await copy.changes.status()).toMatchObject({ tables: ["invoice"], bytes: 0 });
    const now = await copy.changes.cursor();
    await copy.exec("UPDATE invoice SET total = 11");
    expect(await batchesSince(copy, now)).toMatchObject([{ changes: [{ old: { total: 10 } }] }]);
  }
});

test("the changes of an idle, read-only database expire, and the status shows the feeds", async () => {
  const shop = await customer("idle");
  await shop.changes.follow(undefined, { retentionMs: 2_000 });
  const cursor = await shop.changes.cursor();
  await shop.exec("INSERT INTO invoice VALUES (1, 10)");
  await db.databases.setLimits("idle", { readOnly: true });
  await expect.poll(() => shop.changes.status()).toMatchObject({ bytes: 0, oldestMs: null });
  await expect(batchesSince(shop, cursor)).rejects.toMatchObject({ facts: { reason: "expired" } });
  expect((await run("status")).out).toMatch(/change feeds: .*oldest change at \d{4}/);
});

test("a feed does not count toward maxBytes, and keeps a new transaction beyond its size", async () => {
  const shop = await customer("limited");
  await db.databases.setLimits("limited", { maxBytes: 4 * 2 ** 20 });
  const cursor = await shop.changes.cursor();
  await shop.exec("INSERT INTO invoice VALUES (1, zeroblob(2000000))");
  await shop.exec("UPDATE invoice SET total = randomblob(2000000)");
  // Once another feed has expired, the leader has also looked at this one.
  const other = await customer("brief");
  await other.changes.follow(undefined, { retentionMs: 1_500 });
  await expect.poll(() => other.changes.status()).toMatchObject({ bytes: 0 });
  expect(await batchesSince(shop, cursor)).toHaveLength(2);
});

test("balsa changes prints JSON Lines from a cursor", async () => {
  await db.databases.create("printed");
  const changes = (...argv: string[]) => run("changes", ...argv, "--database", "printed");
  const shop = db.database("printed");
  await shop.exec("CREATE TABLE t (a, b, c)");
  expect((await changes("--no-wait")).err).toContain("balsa changes follow");
  expect((await changes("follow", "t")).out).toContain("following: t\n");
  const { cursor } = JSON.parse((await changes("status", "--json")).out);
  await shop.exec("INSERT INTO t VALUES (9007199254740993, 2.0, x'00')");
  const { out } = await changes("--cursor", cursor, "--no-wait");
  expect(out).toContain('"new":{"rowid":1,"a":9007199254740993,"b":2.0,"c":{"base64":"AA=="}}');
  expect((await changes("--cursor", JSON.parse(out).cursor, "--no-wait")).out).toBe("");
});

test("the guide's warehouse equals 100 databases after a kill, a new customer and a drop", async () => {
  const [program] = blocksRunBy("docs/guides/changes.md", import.meta.filename);
  writeFileSync(join(home, "warehouse.mjs"), program?.text ?? "");
  mkdirSync(join(home, "node_modules"));
  symlinkSync(ROOT, join(home, "node_modules/balsa"));
  symlinkSync(join(ROOT, "node_modules/better-sqlite3"), join(home, "node_modules/better-sqlite3"));
  const start = () => {
    const env = { ...process.env, BALSA_URL: cluster.url };
    const child = spawn(process.execPath, ["warehouse.mjs"], { cwd: home, env, stdio: "inherit" });
    onTestFinished(() => void child.kill());
    return child;
  };
  const stored = () => {
    if (!existsSync(join(home, "warehouse.db"))) return [];
    const file = new Sqlite(join(home, "warehouse.db"));
    try {
      return file.prepare("SELECT * FROM invoice ORDER BY 1, 2").raw().all();
    } finally {
      file.close();
    }
  };
  const names = Array.from({ length: 100 }, (_, at) => `customer-${100 + at}`);
  const inAll = (sql: string) => Promise.all(names.map((name) => db.database(name).exec(sql)));
  await Promise.all(names.slice(1).map(customer));
  const first = start();
  await customer(names[0] as string);
  await inAll("INSERT INTO invoice VALUES (1, 5), (2, 6)");
  await expect.poll(() => stored().length, { timeout: 60_000 }).toBe(200);
  const updated = inAll("UPDATE invoice SET total = total + 1; DELETE FROM invoice WHERE id = 1");
  first.kill("SIGKILL");
  await Promise.all([updated, once(first, "exit")]);
  await db.databases.drop(names.pop() as string);
  start();
  await expect.poll(stored, { timeout: 60_000 }).toEqual(names.map((name) => [name, 2, 7]));
});

test("a test cluster's reset deletes the feed of main", async () => {
  await db.changes.follow();
  await cluster.reset();
  expect(await db.changes.status()).toMatchObject({ followsAll: false, cursor: null });
});
