/** Tests `balsa archive search` and `balsa database rewind` on one node with an archive. */

import { mkdirSync, mkdtempSync, readdirSync, renameSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { Archive, ArchiveDamaged } from "../../../src/archive/archive.ts";
import * as outputs from "../../../src/cli/output.ts";
import type { Database } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { balsa } from "../../cli/in-process.ts";

const home = mkdtempSync(join(tmpdir(), "balsa-rewind-"));
const archive = join(home, "backup");
let cluster: TestCluster;
let db: Database;

const run = (...argv: string[]) => balsa(...argv, "--endpoints", cluster.endpoints.join());
const count = async (name: string) =>
  (await db.database(name).sql`SELECT count(*) AS n FROM orders`.get())?.["n"];

async function search(...argv: string[]) {
  const { code, out, err } = await run("archive", "search", "--json", ...argv);
  expect({ code, err }).toEqual({ code: 0, err: "" });
  return out.split("\n").flatMap((line) => (line === "" ? [] : JSON.parse(line)));
}

async function createShop(name: string): Promise<Database> {
  await db.databases.create(name);
  const shop = db.database(name);
  await shop.exec("CREATE TABLE orders (note); INSERT INTO orders VALUES (1), (2), (3)");
  return shop;
}

beforeAll(async () => {
  mkdirSync(archive);
  const args = ["--archive", `file://${archive}`];
  cluster = await TestCluster.start({ nodes: 1, args, directConnections: true });
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.archived((await db.exec("CREATE TABLE orders (note)")).index);
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

test("a search shows no progress after its last page", async () => {
  const progress = vi.fn();
  const { openOutput } = outputs;
  const spy = vi
    .spyOn(outputs, "openOutput")
    .mockImplementation((...args) => ({ ...openOutput(...args), progress }));
  onTestFinished(() => spy.mockRestore());
  await search("nothing");
  expect(spy).toHaveBeenCalled();
  expect(JSON.stringify(progress.mock.calls)).not.toContain("undefined");
});

test("a search finds the latest writes by text, table, database and time", async () => {
  const shop = await createShop("found");
  await shop.exec("CREATE TABLE orders_old (note); DELETE FROM orders_old");
  const { index } = await shop.prepare('delete\n from "Orders" where note <> ?').run("secret");
  await db.prepare("DELETE FROM orders").run();
  const [newest, write, ...others] = await search("DELETE FROM orders");
  expect([newest.database, others.length]).toEqual(["main", 0]);
  expect(write).toMatchObject({ index, database: "found", changes: 3, matches: 1 });
  expect(JSON.stringify(write)).not.toContain("secret");
  expect(await search("delete", "--table", "ORDERS", "--database", "found")).toEqual([write]);
  expect(await search("secret")).toEqual([]);
  expect((await run("archive", "search", "secret")).err).toContain(
    "where this cluster's archive begins",
  );
  expect(await search("secret", "--parameters")).toEqual([
    { ...write, parameters: "?1 = 'secret'" },
  ]);
  const moment = ["--since", write.time, "--until", write.time];
  expect(await search("note <>", ...moment)).toEqual([write]);
  const beside = (ms: number) => new Date(Date.parse(write.time) + ms).toISOString();
  expect(await search("note <>", "--since", beside(1))).toEqual([]);
  expect(await search("note <>", "--until", beside(-1))).toEqual([]);
  expect(await search("delete", "--limit", "2")).toEqual([newest, write]);
  expect(await search("delete", "--limit", "2", "--archive", `file://${archive}`)).toEqual([
    newest,
    write,
  ]);
});

test("a rename that would lower a counter is refused until the printed UPDATE has run", async () => {
  const shop = await createShop("renamed");
  await shop.exec(`CREATE TABLE queue (id INTEGER PRIMARY KEY AUTOINCREMENT);
    INSERT INTO sqlite_sequence VALUES ('jobs', 2); INSERT INTO queue VALUES (20); DELETE FROM queue`);
  const rename = () => shop.exec("ALTER TABLE queue RENAME TO jobs");
  const { code, message } = await rename().catch((error) => error);
  expect(code).toBe("REFUSED");
  await shop.exec(/UPDATE .*'/.exec(message)?.[0] ?? "");
  await rename();
  expect(await shop.sql`INSERT INTO jobs DEFAULT VALUES RETURNING id`.get()).toEqual({ id: 21 });
});

test("a search adds up the rows that a transaction has deleted one at a time", async () => {
  const shop = await createShop("loop");
  await shop.transaction(async (tx) => {
    for (const note of [1, 2, 3]) await tx.prepare("DELETE FROM orders WHERE note = ?").run(note);
  });
  const found = await search("delete", "--min-rows", "3", "--database", "loop");
  expect(found).toMatchObject([{ changes: 3, matches: 3 }]);
});

test("a search matches whole words, and its advice is for the largest write", async () => {
  const shop = await createShop("words");
  await shop.exec("ALTER TABLE orders ADD deleted_at; ALTER TABLE orders ADD undelete");
  const { index } = await shop.prepare("DELETE FROM orders WHERE(note)<3").run();
  await shop.exec("INSERT INTO orders (deleted_at, undelete) VALUES (1, 1)");
  const small = await shop.prepare("DELETE FROM orders WHERE note = 3").run();
  const found = async (...argv: string[]) =>
    (await search(...argv, "--database", "words")).map((write) => write.index);
  expect(await found("delete")).toEqual([small.index, index]);
  expect(await found("(note)<")).toEqual([index]);
  expect(await found("delete", "--min-rows", "2", "--limit", "1")).toEqual([index]);
  const { err } = await run(
    "archive",
    "search",
    "delete",
    "--table",
    "orders",
    "--database",
    "words",
  );
  expect(err).toContain(`balsa database undo words ${index} orders --endpoints`);
});

test("a search suggests no write for rows that its other statements have changed", async () => {
  const shop = await createShop("script");
  await shop.exec("DELETE FROM orders WHERE rowid <= 2");
  await shop.exec("INSERT INTO orders VALUES (1), (2), (3); DELETE FROM orders WHERE 0");
  await shop.transaction(async (tx) => {
    for (let count = 0; count < 4; count += 1) await tx.exec("DELETE FROM orders WHERE 0");
  });
  await db.archived(shop.seenIndex);
  const { out, err } = await run("archive", "search", "delete", "--database", "script");
  expect(out).toMatch(/ <=4 +DELETE.*\n.* <=3 +DELETE.*\n.* 2 +DELETE/);
  expect(err).toContain("balsa database undo script WRITE --endpoints");
});

test("a search returns each write once across pages, and reports what the archive lacks", async () => {
  const shop = await createShop("paged");
  const indexes: number[] = [];
  for (let round = 0; round < 3; round += 1) {
    const insert = () => shop.sql`INSERT INTO orders VALUES ('page')`.run();
    indexes.push(
      ...(await Promise.all(Array.from({ length: 400 }, insert))).map((one) => one.index),
    );
    await db.archived(shop.seenIndex);
  }
  const found = await search("'page'", "--limit", "5000");
  expect(found.map(({ index }) => index)).toEqual(indexes.toReversed());
  const names = readdirSync(archive, { recursive: true, encoding: "utf8" });
  const holdsFirst = (name: string) => {
    const [, last, first] = /\/log\/.*\/(\d+)-(\d+)-/.exec(name) ?? [];
    return Number(first) <= (indexes[0] ?? 0) && (indexes[0] ?? 0) <= Number(last);
  };
  const path = join(archive, names.find(holdsFirst) ?? "");
  await cluster.nodes[0]?.stop();
  renameSync(path, join(home, "away"));
  const { err } = await balsa(
    "archive",
    "search",
    "'page'",
    "--limit",
    "5000",
    "--archive",
    `file://${archive}`,
  );
  renameSync(join(home, "away"), path);
  await cluster.nodes[0]?.start();
  expect(err).toMatch(/entries \d+ to \d+ are missing, and were not searched/);
});

test("a search skips the statements that a savepoint has undone", async () => {
  const shop = await createShop("nested");
  await shop.transaction(async (tx) => {
    await tx.transaction((kept) => kept.exec("DELETE FROM orders WHERE note = 1"));
    const undone = tx.transaction(async (outer) => {
      await outer.transaction((inner) => inner.exec("DELETE FROM orders"));
      throw new Error("undo");
    });
    await expect(undone).rejects.toThrow("undo");
    await tx.exec("DELETE FROM orders WHERE note = 2");
  });
  expect(await search("delete", "--database", "nested")).toMatchObject([
    { matches: 2, sql: expect.stringContaining("WHERE") },
  ]);
});

test("a statement in a large transaction is found, and a rewind undoes all of that transaction", async () => {
  const shop = await createShop("large");
  await shop.transaction(async (tx) => {
    await tx.sql`DELETE FROM orders`.run();
    for (let row = 0; row < 8; row += 1)
      await tx.sql`INSERT INTO orders VALUES (${"x".repeat(600_000)})`.run();
  });
  const [write, ...others] = await search("delete", "--database", "large");
  expect([write.changes, others]).toEqual([3, []]);
  expect(
    await run("database", "rewind", "large", "--before", `${write.index}`, "--replace", "--yes"),
  ).toMatchObject({
    code: 0,
    out: expect.stringContaining("That discarded 1 later write."),
  });
  expect(await count("large")).toBe(3);
});

test("a replacement says how many writes it discards, and the command that it prints undoes it", async () => {
  const shop = await createShop("undone");
  const { index } = await shop.sql`DELETE FROM orders`.run();
  await shop.sql`INSERT INTO orders VALUES ('later')`.run();
  await db.sql`INSERT INTO orders VALUES ('another database')`.run();
  const rewind = ["database", "rewind", "undone", "--before", `${index}`, "--replace"];
  expect(await run(...rewind)).toMatchObject({
    code: 2,
    err: expect.stringMatching(/still arriving.*discards 2 later writes .* DELETE FROM orders/s),
  });
  const { out } = await run(...rewind, "--yes");
  expect(await count("undone")).toBe(3);
  const [, undo = ""] =
    /discarded 2 later writes\. To undo it: (?:npx )?balsa (.*)/.exec(out) ?? [];
  expect(await balsa(...undo.split(" "), "--yes")).toMatchObject({ code: 0 });
  expect(await shop.sql`SELECT note FROM orders`).toEqual([{ note: "later" }]);
});

test("a replacement also counts the writes that arrive while it runs", async () => {
  const shop = await createShop("busy");
  const { index } = await shop.sql`DELETE FROM orders`.run();
  let isRunning = true;
  const rewind = run("database", "rewind", "busy", "--before", `${index}`, "--replace", "--yes");
  void rewind.finally(() => (isRunning = false));
  let written = 0;
  const insert = shop.prepare("INSERT INTO orders VALUES ('later')");
  while (isRunning) written += (await insert.run().catch(() => ({ changes: 0 }))).changes;
  const kept = Number(await count("busy")) - 3;
  expect((await rewind).out).toContain(`That discarded ${1 + written - kept} later writes.`);
});

const COUNTED = "(id INTEGER PRIMARY KEY AUTOINCREMENT)";
const NEXT_ID = "INSERT INTO Bill DEFAULT VALUES RETURNING id";

test.for([
  ["is unchanged", []],
  ["was dropped", ["DROP TABLE main.bill"]],
  ["was dropped and created again", [`DROP TABLE bill; CREATE TABLE bill ${COUNTED}`]],
  ["was renamed", ["ALTER TABLE bill RENAME TO b", "INSERT INTO b VALUES (NULL)"]],
  [
    "was renamed twice and dropped",
    ['ALTER TABLE bill RENAME TO "A b"', "ALTER TABLE [a B] RENAME TO c", "DROP TABLE c"],
  ],
  ["had its counter reset", ["DELETE FROM bill; DELETE FROM sqlite_sequence"]],
] as const)("a rewind hands out no id twice if the table %s", async ([how, later]) => {
  const name = how.replaceAll(" ", "-");
  const shop = await createShop(name);
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}`);
  await shop.exec("INSERT INTO bill VALUES (41)");
  for (const sql of later) await shop.exec(sql);
  const rewind = await run("database", "rewind", name, "--index", `${index}`, "--replace", "--yes");
  expect(rewind).toMatchObject({ code: 0, err: expect.not.stringContaining("AUTOINCREMENT") });
  expect(await shop.prepare(NEXT_ID).get()).toEqual({ id: how === "was renamed" ? 43 : 42 });
});

test.for([
  ["kept", "SELECT 1"],
  ["renamed", "ALTER TABLE bill RENAME TO invoice"],
  ["removed", "DROP TABLE bill"],
] as const)("a rewind keeps the counter of a later table that was %s", async ([how, later]) => {
  const name = `later-${how}`;
  const shop = await createShop(name);
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}; INSERT INTO bill VALUES (41)`);
  await shop.exec(later);
  await run("database", "rewind", name, "--before", `${index}`, "--replace", "--yes");
  await shop.exec(`CREATE TABLE Bill ${COUNTED}`);
  expect(await shop.prepare(NEXT_ID).get()).toEqual({ id: 42 });
  if (how !== "renamed") return;
  await shop.exec(`DELETE FROM bill; ${later}`);
  expect(await shop.prepare(NEXT_ID.replace("Bill", "invoice")).get()).toEqual({ id: 43 });
});

test("a rewind is refused if a gap in the archive may hide ids, unless that is allowed", async () => {
  const shop = await createShop("gap");
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}`);
  await shop.archived(index);
  const logs = () =>
    readdirSync(archive, { recursive: true, encoding: "utf8" }).filter((one) =>
      /log.*gz$/.test(one),
    );
  const before = logs();
  await shop.archived((await shop.exec("INSERT INTO bill VALUES (41)")).index);
  const lost = logs().filter((one) => !before.includes(one));
  // The node would upload a deleted object again.
  const { readLog } = Archive.prototype;
  const spy = vi.spyOn(Archive.prototype, "readLog").mockImplementation(async function (
    this: Archive,
    range,
  ) {
    if (lost.includes(this.logKey(range))) throw new ArchiveDamaged("it is lost");
    return readLog.call(this, range);
  });
  onTestFinished(() => spy.mockRestore());
  await shop.exec("DROP TABLE bill");
  await expectRefusal("gap", index, "the archive lacks the entries");
});

test("a rewind keeps an id that one transaction has handed out before it dropped the table", async () => {
  const shop = await createShop("hidden");
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}`);
  await shop.transaction(async (tx) => {
    await tx.prepare(NEXT_ID).get();
    await tx.exec("DROP TABLE bill");
  });
  await run("database", "rewind", "hidden", "--index", `${index}`, "--replace", "--yes");
  expect(await shop.prepare(NEXT_ID).get()).toEqual({ id: 2 });
});

const ADD_BILL = "INSERT INTO Bill VALUES (NULL);";
const moveBills = (from: string, to: string) =>
  `CREATE TABLE IF NOT EXISTS ${to} ${COUNTED}; INSERT INTO ${to} SELECT * FROM ${from}; DROP TABLE ${from};`;
const REBUILD = `${moveBills("Bill", "next")} ALTER TABLE next RENAME TO Bill;`;

test.for([
  ["rebuild", `${ADD_BILL} ${REBUILD} ${REBUILD}`, 3],
  ["backup", moveBills("Bill", "saved") + moveBills("saved", "Bill"), 2],
  ["rename", `${ADD_BILL} ALTER TABLE Bill RENAME TO old; ${moveBills("old", "Bill")}`, 3],
  ["raise", `${ADD_BILL} UPDATE sqlite_sequence SET seq = 1000`, 1001],
  ["reset", `${ADD_BILL} DELETE FROM Bill; DELETE FROM sqlite_sequence`, 3],
] as const)("a migration with a %s can be rewound and repeated", async ([name, migration, id]) => {
  const shop = await createShop(name);
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}; ${ADD_BILL}`);
  await shop.exec(migration);
  const rewind = await run("database", "rewind", name, "--index", `${index}`, "--replace", "--yes");
  expect(rewind).toMatchObject({ code: 0, err: expect.not.stringContaining("AUTOINCREMENT") });
  expect(await shop.prepare(NEXT_ID).get()).toEqual({ id });
  await shop.exec(migration);
});

async function expectRefusal(name: string, index: number, reason: string): Promise<void> {
  const rewind = (...flags: string[]) =>
    run("database", "rewind", name, "--index", `${index}`, "--replace", "--yes", ...flags);
  const refused = expect.stringMatching(`nothing was changed.*${reason}.*--allow-reused-ids`);
  expect(await rewind()).toMatchObject({ code: 1, err: refused });
  await expect(db.database(name).exec(NEXT_ID)).rejects.toThrow("no such table");
  const warned = expect.stringMatching(`warning: some AUTOINCREMENT.*${reason}`);
  expect(await rewind("--allow-reused-ids")).toMatchObject({ code: 0, err: warned });
}

test("a rewind of a read-only database says how to allow writes", async () => {
  const shop = await createShop("paused");
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}`);
  await db.databases.setLimits("paused", { readOnly: true });
  const point = ["--index", `${index}`, "--replace", "--yes"];
  expect(await run("database", "rewind", "paused", ...point)).toMatchObject({
    code: 0,
    err: expect.stringMatching(/already read-only.*database limit paused --read-only off/),
  });
  expect(await db.databases.limits("paused")).toEqual({ readOnly: true });
});

test("a rewind does not pause another database that has taken the name", async () => {
  const { index } = await (await createShop("taken")).exec(`CREATE TABLE Bill ${COUNTED}`);
  await db.databases.drop("taken");
  await db.databases.create("taken");
  const point = ["--index", `${index}`, "--replace", "--yes"];
  const { code, err } = await run("database", "rewind", "taken", ...point);
  expect({ code, err }).toEqual({ code: 1, err: expect.stringContaining("has been reused") });
  expect(err).not.toContain("read-only");
});

test("a dropped database that gets its name back keeps its counters", async () => {
  const shop = await createShop("closed");
  const { index } = await shop.exec(`CREATE TABLE Bill ${COUNTED}`);
  await shop.exec("INSERT INTO bill VALUES (41)");
  await db.databases.drop("closed");
  await run("database", "rewind", "closed", "--index", `${index}`, "--as", "closed");
  await db.databases.setLimits("closed", { readOnly: false });
  expect(await shop.prepare(NEXT_ID).get()).toEqual({ id: 42 });
});

test("ids that are handed out during a rewind of main are not repeated after it", async () => {
  const { index } = await db.exec(`CREATE TABLE Bill ${COUNTED}`);
  let isRunning = true;
  const rewind = run("database", "rewind", "main", "--index", `${index}`, "--replace", "--yes");
  void rewind.finally(() => (isRunning = false));
  const ids: unknown[] = [];
  const insert = db.prepare(NEXT_ID);
  while (isRunning) ids.push(...(await insert.all().catch(() => [])).map(({ id }) => id));
  expect(await rewind).toMatchObject({ code: 0 });
  ids.push((await insert.get())?.["id"]);
  expect(ids).toEqual(ids.map((_, at) => at + 1));
  expect(await db.databases.limits("main")).toEqual({});
});

test("a dropped database is found and rewound", async () => {
  await createShop("dropped");
  await db.databases.drop("dropped");
  const [{ index }] = await search("drop", "--database", "dropped");
  expect(await run("database", "rewind", "dropped", "--before", `${index}`)).toMatchObject({
    code: 0,
  });
  expect(await count(`dropped-before-${index}`)).toBe(3);
});

test("a rewind or restore to a moment that is not archived yet waits for the archive", async () => {
  const shop = await createShop("recent");
  await shop.sql`INSERT INTO orders VALUES (4)`.run();
  const at = ["--at", new Date().toISOString()];
  expect(await run("database", "rewind", "recent", ...at)).toMatchObject({ code: 0 });
  expect(await count("recent-rewound")).toBe(4);
  const { index } = await shop.sql`INSERT INTO orders VALUES (5)`.run();
  const restored = balsa(
    "restore",
    `file://${archive}`,
    join(home, "recent.db"),
    "--database",
    "recent",
    "--index",
    `${index}`,
  );
  expect(await restored).toMatchObject({ code: 0 });
});

test("workers and schedules skip a rewound copy until it is enabled", async () => {
  const shop = await createShop("shop-a");
  await new Jobs(shop).add("mail", null);
  expect(await run("database", "rewind", "shop-a", "--latest")).toMatchObject({ code: 0 });
  const [ran, errors]: [string[], unknown[]] = [[], []];
  const onError = (error: unknown) => void errors.push(error);
  const jobs = new Jobs(db, { databases: { prefix: "shop-" }, onError });
  onTestFinished(() => jobs.stop());
  for (const name of ["mail", "tick"])
    jobs.work(name, {}, (job) => void ran.push(`${name} ${job.database}`));
  jobs.schedule("tick", "* * * * * *");
  await expect.poll(() => ran.filter((one) => one === "tick shop-a").length).toBeGreaterThan(1);
  expect([new Set(ran), errors]).toEqual([new Set(["mail shop-a", "tick shop-a"]), []]);
  await run("database", "limit", "shop-a-rewound", "--read-only", "off");
  const enabled = expect.arrayContaining(["mail shop-a-rewound", "tick shop-a-rewound"]);
  await expect.poll(() => ran, { timeout: 90_000 }).toEqual(enabled);
});
