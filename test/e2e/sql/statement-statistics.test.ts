/** Tests the statement statistics through the client's admin API and `balsa statements`. */

import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClient } from "@libsql/client";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test } from "vitest";
import type { Database, StatementsOptions, Transaction } from "../../../src/client/index.ts";
import { INVALID_SQL } from "../../../src/model/normalize-sql.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import { gate } from "../../support/runner/gate.ts";
import { randomOf } from "../../support/runner/random.ts";

const SCHEMA = `CREATE TABLE account (id INTEGER PRIMARY KEY, n INT CHECK (n >= 0));
  CREATE TABLE entry (id INTEGER PRIMARY KEY, note TEXT);
  WITH RECURSIVE s(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM s WHERE i < 20000)
  INSERT INTO account SELECT i, 0 FROM s`;
const PROCEDURES = `export function each(tx, texts) {
  for (const text of texts) try { tx.exec(text); } catch {}
}`;
const SLOW =
  "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s) SELECT count(*) FROM s";

let dir: string;
let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-statements-"));
  const procedures = join(dir, "procedures.mjs");
  writeFileSync(procedures, PROCEDURES);
  cluster = await TestCluster.start({ nodes: 3, procedures, args: ["--election-ms", "3000"] });
  db = cluster.connect();
  await db.exec(SCHEMA);
});
afterAll(async () => {
  await cluster.stop();
  await removeDirectory(dir);
});
beforeEach(() => cluster.admin.resetStatements().then(() => {}));

async function listed(options: StatementsOptions = {}) {
  return (await cluster.admin.statements(options)).statements;
}

async function countsOf(options: StatementsOptions = {}) {
  const rows = await listed(options);
  return Object.fromEntries(rows.map((row) => [row.text, [row.calls, row.errors, row.rows]]));
}

function command(...argv: string[]) {
  return balsa("statements", ...argv, "--url", cluster.url);
}

/** Generates statements with random values, and counts their calls, errors and rows. */
class Sent {
  readonly counts: { [text: string]: [calls: number, errors: number, rows: number] } = {};
  readonly #random = randomOf(88);

  below(count: number): number {
    return Math.floor(this.#random() * count);
  }

  count(text: string, errors: number, rows: number): void {
    const [calls = 0, failed = 0, all = 0] = this.counts[text] ?? [];
    this.counts[text] = [calls + 1, failed + errors, all + rows];
  }

  read(): string {
    const ids = Array.from({ length: 1 + this.below(4) }, (_, at) => 100 + at);
    this.count("SELECT n FROM account WHERE id IN (?)", 0, ids.length);
    return `SELECT n FROM account WHERE id IN (${ids})`;
  }

  /** A transaction updates at most one row, so that none is aborted by a deadlock. */
  update(): string {
    this.count("UPDATE account SET n = n + ? WHERE id = ?", 0, 1);
    return `UPDATE account SET n = n + 1 WHERE id = ${1 + this.below(3)}`;
  }

  insert(): string {
    const rows = Array.from({ length: 1 + this.below(2) }, () => "('secret')");
    this.count("INSERT INTO entry (note) VALUES (?)", 0, rows.length);
    return `INSERT INTO entry (note) VALUES ${rows}`;
  }

  violation(): string {
    this.count("INSERT INTO account VALUES (?, ?)", 1, 0);
    return "INSERT INTO account VALUES (0, -1)";
  }

  invalid(): string {
    this.count(INVALID_SQL, 1, 0);
    return 'SELECT n FROM account WHERE n = "secret"';
  }
}

function waysOf(sent: Sent): (() => Promise<unknown>)[] {
  const libsql = createClient({ url: `http://${cluster.endpoints[1]}` });
  onTestFinished(() => libsql.close());
  const fails = (promise: Promise<unknown>) => expect(promise).rejects.toThrow();
  const batchOf = (...texts: string[]) => texts.map((sql) => ({ sql }));
  const steps = async (tx: Transaction) => {
    await tx.prepare(sent.update()).run();
    await tx.prepare(sent.insert()).run();
    await tx.transaction((inner) => inner.batch(batchOf(sent.insert(), sent.insert())));
  };
  const failingFirst = async (tx: Transaction) => {
    await fails(tx.prepare(sent.violation()).run());
    await steps(tx);
  };
  const escalating = async (tx: Transaction) => {
    await tx.prepare(sent.update()).run();
    sent.count("PRAGMA user_version", 0, 1);
    await tx.prepare("PRAGMA user_version").all();
  };
  const onFollower = cluster.connect({ endpoints: cluster.endpoints.slice(2), discover: false });
  return [
    () => db.prepare(sent.read()).all(),
    () => onFollower.prepare(sent.read()).all(),
    () => onFollower.prepare(sent.update()).run(),
    () => db.prepare(sent.insert()).run(),
    () => fails(db.prepare(sent.violation()).run()),
    () => fails(db.prepare(sent.invalid()).all()),
    () => fails(db.exec(sent.invalid())),
    () => db.batch(batchOf(sent.insert(), sent.read(), sent.insert())),
    () => db.batch(batchOf(sent.violation(), sent.update()), { onError: "continue" }),
    () => fails(db.batch(batchOf(sent.update(), sent.violation()))),
    () => db.exec(`BEGIN; ${sent.update()}; ${sent.insert()}; COMMIT`),
    ...[steps, failingFirst, escalating].flatMap((run) =>
      (["database", "rows"] as const).map((locking) => () => db.transaction(run, { locking })),
    ),
    () => db.transaction((tx) => tx.prepare(sent.read()).all(), { readOnly: true }),
    () => {
      sent.count("CALL each", 0, 0);
      return db
        .procedures<{ each(tx: never, texts: string[]): void }>()
        .each([sent.update(), sent.violation(), sent.insert()]);
    },
    () => libsql.execute(sent.read()),
    () => libsql.batch([sent.insert(), sent.update()], "write"),
    async () => {
      sent.count("SELECT id, n FROM account WHERE id > ?", 0, 19_990);
      for await (const _ of db.prepare("SELECT id, n FROM account WHERE id > 10").iterate());
    },
  ];
}

test("every call counts once under its own statement, however it was sent", {
  timeout: 180_000,
}, async () => {
  const sent = new Sent();
  const ways = waysOf(sent);
  for (const send of ways) await send();
  expect(await countsOf()).toEqual(sent.counts);
  const caller = async () => {
    for (let count = 0; count < 40; count += 1) await ways[sent.below(ways.length)]?.();
  };
  await Promise.all(Array.from({ length: 8 }, caller));
  expect(await countsOf()).toEqual(sent.counts);
  expect(JSON.stringify(await listed())).not.toContain("secret");
});

test("each run of a live query is a call", async () => {
  const watch = db.prepare("SELECT n FROM account WHERE id = 50").watch();
  await watch.next();
  await db.exec("UPDATE account SET n = n + 1 WHERE id = 50");
  await watch.next();
  await watch.return?.();
  expect((await countsOf())["SELECT n FROM account WHERE id = ?"]).toEqual([2, 0, 2]);
});

test.each(["database", "rows"] as const)(
  "an idle transaction that locks the %s is blamed, and not the write that waits for it",
  async (locking) => {
    const [isLocked, mayEnd] = [gate(), gate()];
    const hold = async (tx: Transaction) => {
      await tx.prepare("SELECT n FROM account WHERE id = 9").get();
      await tx.prepare("UPDATE account SET n = 1 WHERE id = 9").run();
      isLocked.open();
      await mayEnd.opened;
    };
    // The client's first write opens its session, which would otherwise be what waits.
    const other = cluster.connect();
    await other.exec("INSERT INTO entry DEFAULT VALUES");
    const holding = db.transaction(hold, { locking });
    await isLocked.opened;
    const waiting = other.exec("DELETE FROM account WHERE id = 9 AND n < 0");
    await cluster.until("the write did not wait", 30_000, async () => {
      const requests = await clientRequests(cluster);
      return requests.some(({ kind, ageMs }) => kind === "write" && ageMs > 300) || null;
    });
    mayEnd.open();
    await Promise.all([holding, waiting]);
    const rows = await listed({ sort: "blocking" });
    const waiter = rows.find(({ text }) => text.startsWith("DELETE"));
    expect(rows[0]?.text).toBe("SELECT n FROM account WHERE id = ?");
    // The node itself has reported a wait of over 300 ms.
    for (const ms of [rows[0]?.idleMs, rows[0]?.blockingMs, waiter?.waitMs])
      expect(ms).toBeGreaterThan(290);
    expect(waiter).toMatchObject({ calls: 1, blockingMs: 0, idleMs: 0 });
    expect((await command()).err).toContain(`waited longest for ${rows[0]?.id}`);
  },
);

test("writes that time out count as waiting, and their text is kept only if it is known", async () => {
  const other = cluster.connect({ deadlineMs: 500 });
  await other.with({ deadlineMs: 30_000 }).exec("INSERT INTO entry (note) VALUES ('known')");
  const [isLocked, mayEnd] = [gate(), gate()];
  const holding = db.transaction(
    (tx) =>
      tx
        .exec("SELECT 1")
        .then(isLocked.open)
        .then(() => mayEnd.opened),
    { idleMs: 30_000 },
  );
  await isLocked.opened;
  for (const value of ["'other'", '"secret"'])
    await expect(other.exec(`INSERT INTO entry (note) VALUES (${value})`)).rejects.toThrow();
  await cluster.until(
    "the writes are still queued",
    30_000,
    async () => (await clientRequests(cluster)).length === 1 || null,
  );
  mayEnd.open();
  await holding;
  expect(await countsOf()).toMatchObject({
    "INSERT INTO entry (note) VALUES (?)": [2, 1, 1],
    "(statements that were never executed)": [1, 1, 0],
  });
  const [first] = await listed({ sort: "blocking" });
  expect(first?.idleMs).toBeGreaterThan(0);
  expect(first?.blockingMs).toBeGreaterThan(0);
});

test("a slow write and a burst block others for no longer than they run", async () => {
  await db.databases.create("noisy");
  const noisy = cluster.connect({ database: "noisy" });
  await noisy.exec("CREATE TABLE t (n)");
  await Promise.all(Array.from({ length: 300 }, () => db.exec("INSERT INTO entry DEFAULT VALUES")));
  const slow = noisy
    .with({ deadlineMs: 2_000 })
    .exec(`INSERT INTO t ${SLOW}`)
    .catch(() => {});
  await cluster.until("the write is not running", 30_000, async () => {
    const requests = await clientRequests(cluster);
    return requests.some(({ state }) => state === "running") || null;
  });
  await Promise.all([slow, db.exec("DELETE FROM entry WHERE id = 0")]);
  const rows = await listed({ sort: "blocking" });
  expect(rows.find(({ database }) => database === "noisy")).toMatchObject({ errors: 1 });
  for (const { blockingMs, totalMs } of rows)
    expect(blockingMs).toBeLessThanOrEqual(totalMs + 1e-6);
});

test("the size of results is counted, in reads and in transactions", async () => {
  const query = "SELECT zeroblob(100000) FROM account LIMIT 5";
  await db.prepare(query).all();
  await db.transaction((tx) => tx.prepare(query).all());
  await db.transaction((tx) => tx.prepare(query).all(), { readOnly: true });
  expect(Math.floor(((await listed({ sort: "bytes" }))[0]?.bytes ?? 0) / 1_000)).toBe(1_500);
});

test("a batch's time goes to its slow statement", async () => {
  // It encodes 1 GB, so that no pause of a busy machine makes another statement slower.
  const slow = (bytes: unknown) =>
    `UPDATE account SET n = n WHERE hex(zeroblob(id + ${bytes})) > id`;
  await db.exec(`DELETE FROM entry WHERE id = 0; ${slow(15_000)}; SELECT 1`);
  expect((await listed())[0]).toMatchObject({ text: slow("?"), calls: 1 });
});

test.each([
  ["read", () => db.prepare(SLOW).with({ deadlineMs: 1_500 }).all()],
  ["write", () => db.with({ deadlineMs: 1_500 }).exec(`INSERT INTO entry (note) ${SLOW}`)],
])("a %s that is stopped at its deadline counts as an error, with its time", async (_, run) => {
  await expect(run()).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  const row = await cluster.until(
    "it is not listed",
    30_000,
    async () => (await listed())[0] ?? null,
  );
  expect(row).toMatchObject({ text: expect.stringContaining("RECURSIVE"), calls: 1, errors: 1 });
  // A write that has moved to a side writer has run twice.
  expect(row.maxMs).toBeGreaterThan(0);
  expect(row.maxMs).toBeLessThanOrEqual(row.totalMs);
});

test("the statistics add up all databases, or show one", async () => {
  await db.databases.create("acme");
  await Promise.all([db, db.database("acme")].map((each) => each.prepare("SELECT 1").get()));
  expect(await countsOf()).toEqual({ "SELECT ?": [2, 0, 2] });
  expect(await countsOf({ database: "acme" })).toEqual({ "SELECT ?": [1, 0, 1] });
  expect(await countsOf({ database: "other" })).toEqual({});
  expect((await command("--database", "acme")).out).toMatch(/^\w{6} .* ms +1 .* SELECT \?$/m);
  expect(await command("--reset")).toMatchObject({ code: 0 });
  expect(await command()).toMatchObject({ out: "", err: expect.stringContaining("no statement") });
});

test("--explain shows a plan, and points out the scan of a large table until it has an index", async () => {
  const explain = async (sql: string) => {
    await cluster.admin.resetStatements();
    await db.exec(sql);
    return (await command("--explain", `${(await listed())[0]?.id}`)).out;
  };
  const [query, write] = [
    "SELECT a.id FROM account AS a WHERE n = -1",
    "DELETE FROM account WHERE n = -1",
  ];
  for (const sql of [query, write])
    expect(await explain(sql)).toMatch(
      /SCAN a\w*\n\nIt scans the table account, which has 20,000 rows\. An index/,
    );
  expect(await explain("SELECT 1 FROM entry WHERE note = ''")).not.toContain("scans");
  expect(await explain("SELECT 1 FROM account WHERE abs(n) = 9")).toContain("that expression");
  await db.exec(
    "CREATE TABLE tag AS SELECT id FROM account; ALTER TABLE tag ADD entry REFERENCES entry",
  );
  expect(await explain("DELETE FROM entry WHERE id = 0")).toMatch(/table tag.*foreign key/);
  await db.exec(`CREATE TABLE label (kind, account INTEGER REFERENCES account);
    CREATE INDEX by_kind ON label (kind, account);
    INSERT INTO label SELECT id % 3, id FROM account WHERE id <= 1500; ANALYZE label`);
  expect(await explain("DELETE FROM account WHERE id = 0")).toMatch(
    /foreign key of label.* by_kind once for each value of kind .* begins with account/,
  );
  await db.exec("DROP TABLE label");
  await db.exec("CREATE INDEX negative ON account (n) WHERE n = -1");
  expect(await explain(query)).toContain("some values can use negative");
  await db.exec("DROP INDEX negative; CREATE INDEX by_n ON account (n)");
  expect(await explain(query)).toMatch(/SEARCH a USING COVERING INDEX by_n \(n=\?\)\n$/);
  expect(await explain("SELECT name FROM sqlite_schema")).toContain("QUERY PLAN");
  expect(await command("--explain", "000000")).toMatchObject({ code: 1 });
});

test("a node with the statistics off says so", async () => {
  const off = await TestCluster.start({ nodes: 1, args: ["--statement-statistics", "off"] });
  onTestFinished(() => off.stop());
  await off.connect().exec("CREATE TABLE t (a)");
  await expect(off.admin.statements()).rejects.toThrow("--statement-statistics off");
});
