/** Tests the comparison, the plan, the triggers and the repair of an undo on plain SQLite files. */

import { expect, onTestFinished, test, vi } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import { OperatorError } from "../../src/model/operator.ts";
import { catchUpUnderLock } from "../../src/recovery/undo/catch-up.ts";
import { repair } from "../../src/recovery/undo/repair.ts";
import type { UndoTarget } from "../../src/recovery/undo/replay.ts";
import { Undo } from "../../src/recovery/undo/undo.ts";
import { recorder, temporaryDirectory } from "./recorder.ts";
import { mistakeOnFiles } from "./undo-on-files.ts";

const SHOP = `
  CREATE TABLE orders (id INTEGER PRIMARY KEY, state, items DEFAULT 0);
  CREATE TABLE items (id INTEGER PRIMARY KEY, order_id REFERENCES orders ON DELETE CASCADE);
  INSERT INTO orders VALUES (1, 'paid', 1), (2, 'open', 1), (3, 'open', 0);
  INSERT INTO items VALUES (10, 1), (20, 2)`;
const COUNTER = `${SHOP};
  CREATE TRIGGER added AFTER INSERT ON items
    BEGIN UPDATE orders SET items = items + 1 WHERE id = new.order_id; END;
  CREATE TRIGGER removed AFTER DELETE ON items
    BEGIN UPDATE orders SET items = items - 1 WHERE id = old.order_id; END`;

/** Creates the database before the mistake, after it, and now. */
async function prepare(schema: string, wrong: string, since = "") {
  const files = await mistakeOnFiles(temporaryDirectory(), schema, wrong);
  onTestFinished(files.close);
  files.write(since);
  return files;
}

test("the comparison counts the deleted, changed and inserted rows, including cascades", async () => {
  const wrong = `DELETE FROM orders WHERE id = 1; UPDATE orders SET state = 'x' WHERE id = 2;
    INSERT INTO orders (id) VALUES (4), (5)`;
  expect((await prepare(SHOP, wrong)).changes).toMatchObject([
    { before: { name: "items" }, deleted: 1, changed: 0, inserted: 0 },
    { before: { name: "orders" }, deleted: 1, changed: 1, inserted: 2, columns: ["state"] },
  ]);
});

test("a value whose type alone has changed is found, and gets its type back", async () => {
  const schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 1.0)";
  const { undo, values } = await prepare(schema, "UPDATE t SET a = 1");
  await undo(["t"]);
  expect(values("SELECT typeof(a) FROM t")).toEqual(["real"]);
});

test("an undo restores parents and children, and keeps the later writes", async () => {
  const since = "UPDATE orders SET state = 'sent' WHERE id = 2; INSERT INTO items VALUES (30, 3)";
  const { undo, values } = await prepare(SHOP, "DELETE FROM orders WHERE id = 1", since);
  expect((await undo(["items", "orders"])).kind).toBe("committed");
  expect(values("SELECT state FROM orders")).toEqual(["paid", "sent", "open"]);
  expect(values("SELECT id FROM items")).toEqual([10, 20, 30]);
  expect((await undo(["items", "orders"])).kind).toBe("unchanged");
});

test("a value that was written since is a conflict, which stops the repair unless skipped", async () => {
  const since = "UPDATE orders SET state = 'sent' WHERE id = 2";
  const { undo, values } = await prepare(SHOP, "UPDATE orders SET state = 'x'", since);
  const conflicts = [{ row: { key: [2n] }, cause: { kind: "written", now: "sent" } }];
  expect(await undo(["orders"])).toMatchObject({ kind: "unchanged", plan: { conflicts } });
  expect(values("SELECT state FROM orders")).toEqual(["x", "sent", "x"]);
  await undo(["orders"], { skipConflicts: true });
  expect(values("SELECT state FROM orders")).toEqual(["paid", "sent", "open"]);
});

test("the plan leaves out a child whose deleted parent was not named", async () => {
  const { preview } = await prepare(SHOP, "DELETE FROM orders WHERE id = 1");
  const { plan, others } = await preview(["items"]);
  expect(plan.writes.size).toBe(0);
  expect(plan.conflicts).toMatchObject([{ cause: { kind: "parent", problem: "notNamed" } }]);
  expect(others).toEqual([{ name: "orders", isWritten: false }]);
});

test("a row whose unique value has been taken is a conflict, and the others are restored", async () => {
  const schema = `CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE);
    INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')`;
  const since = "INSERT INTO t VALUES (4, 'a')";
  const { undo, values } = await prepare(schema, "DELETE FROM t WHERE id < 3", since);
  const { plan } = await undo(["t"], { skipConflicts: true });
  expect(plan.conflicts).toMatchObject([{ row: { key: [1n] }, cause: { kind: "rejected" } }]);
  expect(values("SELECT id FROM t ORDER BY id")).toEqual([2, 3, 4]);
});

test.each([
  [[], "repeat the command with the tables to restore: items orders"],
  [["order"], "there was no table order before the mistake: check the name"],
])("the tables %j are refused with advice", async (tables, message) => {
  const { preview } = await prepare(SHOP, "DELETE FROM orders WHERE id = 1");
  await expect(preview(tables)).rejects.toMatchObject({ code: "INVALID_ARGUMENT", message });
});

test("a restored counter does not count the restored rows twice", async () => {
  const { preview, undo, values } = await prepare(COUNTER, "DELETE FROM orders WHERE id = 1");
  expect((await preview(["orders", "items"])).triggers).toMatchObject([{ name: "added" }]);
  await undo(["orders", "items"]);
  expect(values("SELECT items FROM orders")).toEqual([1, 1, 0]);
});

test("a trigger that would delete a row blocks the repair, unless it is kept from firing", async () => {
  const schema = `${SHOP}; CREATE TABLE notes (id INTEGER PRIMARY KEY); INSERT INTO notes VALUES (1);
    CREATE TRIGGER purge AFTER INSERT ON items BEGIN DELETE FROM notes; END`;
  const { undo, values } = await prepare(schema, "DELETE FROM items WHERE id = 10");
  expect(await undo(["items"])).toMatchObject({ kind: "blocked", effects: [{ kind: "deleted" }] });
  expect(values("SELECT id FROM items")).toEqual([20]);
  await undo(["items"], { withoutTriggers: ["purge"] });
  expect(values("SELECT id FROM items UNION ALL SELECT id FROM notes")).toEqual([10, 20, 1]);
  expect(values("SELECT name FROM sqlite_schema WHERE type = 'trigger'")).toEqual(["purge"]);
});

/** Runs a write just before the next transaction takes the lock. */
function beforeLock({ db, write }: Awaited<ReturnType<typeof prepare>>, sql: string) {
  const transaction = (run: never) => {
    write(sql);
    return db.transaction(run);
  };
  return Object.assign(Object.create(db), { transaction });
}

test("a write of the same value just before the lock is a conflict", async () => {
  const files = await prepare(SHOP, "UPDATE orders SET state = 'x'");
  const { planner, plan } = await files.preview(["orders"]);
  expect(plan.conflicts).toEqual([]);
  const db = beforeLock(files, "UPDATE orders SET state = 'x' WHERE id = 2");
  await repair(db, planner, { skipConflicts: true });
  expect(files.values("SELECT state FROM orders")).toEqual(["paid", "x", "open"]);
});

test.each([
  [[9_000, 4_000, 4_000, 2_000, 500], "committed"],
  [[9_000, 4_000, 4_000, 5_000, 6_000], expect.stringContaining("faster than this command")],
])("after rounds of %j ms, the lock is taken only if the replay has caught up", async (ms, end) => {
  const { preview, db, source } = await prepare(SHOP, "DELETE FROM items");
  const { planner } = await preview(["items"]);
  const rounds = [0, ...ms];
  source.catchUp = async () => rounds.shift() ?? 0;
  const leftAtLock: number[] = [];
  const transaction = (run: never) => {
    leftAtLock.push(rounds.length);
    return db.transaction(run);
  };
  const outcome = repair(Object.assign(Object.create(db), { transaction }), planner, {});
  expect(await outcome.then(({ kind }) => kind, String)).toEqual(end);
  expect(leftAtLock).toEqual(end === "committed" ? [0] : []);
});

test.each([
  [true, "faster than this command can replay"],
  [false, "the archive has not delivered"],
])("a timeout under the lock names its cause if isReplaying is %s", async (isReplaying, cause) => {
  const { db, source } = await prepare(SHOP, "DELETE FROM items");
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const catchUp = () => new Promise<number>(() => vi.runOnlyPendingTimers());
  const stuck = { ...source, isReplaying, catchUp };
  await expect(db.transaction((tx) => catchUpUnderLock(tx, stuck))).rejects.toThrow(cause);
});

test("columns that swap their places just before the lock stop the repair", async () => {
  const schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); INSERT INTO t VALUES (1, 1, 2)";
  const files = await prepare(schema, "DELETE FROM t");
  const { planner } = await files.preview(["t"]);
  const swap = `ALTER TABLE t DROP a; ALTER TABLE t RENAME b TO a; ALTER TABLE t ADD b`;
  await expect(repair(beforeLock(files, swap), planner, {})).rejects.toThrow("just altered");
});

test("a schema change that is rolled back leaves the columns their identity", async () => {
  const since = `SAVEPOINT s; ALTER TABLE orders DROP state; ROLLBACK TO s; RELEASE s;
    UPDATE orders SET state = 'x' WHERE id = 2`;
  const { undo, values } = await prepare(SHOP, "UPDATE orders SET state = 'x'", since);
  await undo(["orders"], { skipConflicts: true });
  expect(values("SELECT state FROM orders")).toEqual(["paid", "x", "open"]);
});

test("a later write is seen under any spelling of a key that ignores case", async () => {
  const schema =
    "CREATE TABLE t (k TEXT PRIMARY KEY COLLATE NOCASE, a); INSERT INTO t VALUES ('ann', 1)";
  const { undo } = await prepare(schema, "UPDATE t SET a = 0", "REPLACE INTO t VALUES ('ANN', 0)");
  expect((await undo(["t"])).plan.conflicts).toHaveLength(1);
});

test("a column that was dropped and added again gets the old values only on request", async () => {
  const since = "ALTER TABLE orders DROP state; ALTER TABLE orders ADD state";
  const { undo, values } = await prepare(SHOP, "DELETE FROM orders WHERE id = 3", since);
  await expect(undo(["orders"])).rejects.toThrow(/dropped the columns state.*--trust-ids/);
  await undo(["orders"], { trustsIds: true });
  expect(values("SELECT state FROM orders WHERE id = 3")).toEqual(["open"]);
});

test("an undo across a gap in the history is refused, unless keys and values are trusted", async () => {
  const { undo, source } = await prepare(SHOP, "UPDATE orders SET state = 'x'");
  source.gap = { reason: "the archive lacks entry 3", isReplaced: false };
  await expect(undo(["orders"])).rejects.toThrow(/lacks entry 3.*--trust-ids/);
  expect((await undo(["orders"], { trustsIds: true })).kind).toBe("committed");
});

test.each([
  ["an integer key", "c0 INTEGER PRIMARY KEY"],
  ["no key", "c0"],
])(
  "a table of 2,000 columns with %s gets its rows and values back",
  async (_, first) => {
    const names = Array.from({ length: 1_999 }, (_, at) => `c${at + 1}`);
    const schema = `CREATE TABLE t (${first}, ${names}); INSERT INTO t VALUES
    ${[1, 2].map((key) => `(${key}, ${names.map((_, at) => at)})`)}`;
    const wrong = `DELETE FROM t WHERE c0 = 1; UPDATE t SET ${names.map((name) => `${name} = -1`)}`;
    const { undo, rows } = await prepare(schema, wrong);
    await undo(["t"]);
    expect(rows("SELECT * FROM t")).toEqual([1, 2].map((key) => [key, ...names.keys()]));
  },
  60_000,
);

const NOTES = `CREATE TABLE note (id INTEGER PRIMARY KEY, body);
  CREATE TRIGGER added AFTER INSERT ON note
    BEGIN INSERT INTO search (rowid, body) VALUES (new.id, new.body); END;`;
const REMOVED = `CREATE TRIGGER removed AFTER DELETE ON note
  BEGIN INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body); END;`;

test.each([
  ["its triggers maintain", REMOVED, "DELETE FROM note", "", [], []],
  ["has missed a DELETE", "", "DELETE FROM note", "", [], ["search"]],
  ["has missed a DROP", REMOVED, "DROP TABLE note", NOTES, [], ["search"]],
  ["has its trigger turned off", REMOVED, "DELETE FROM note", "", ["added"], ["search"]],
])("a full-text index that %s is right afterwards", async (_, more, wrong, since, off, rebuilt) => {
  const schema = `CREATE VIRTUAL TABLE search USING fts5 (body, content = note, content_rowid = id);
    ${NOTES} ${more} INSERT INTO note VALUES (1, 'red apple'), (2, 'green pear')`;
  const { preview, undo, write, values } = await prepare(schema, wrong, since);
  expect((await preview(["note"], { withoutTriggers: off })).indexes).toEqual(rebuilt);
  await undo(["note"], { withoutTriggers: off });
  write("INSERT INTO search (search, rank) VALUES ('integrity-check', 1)");
  expect(values("SELECT rowid FROM search('pear')")).toEqual([2]);
});

test.each([
  ["CREATE VIRTUAL TABLE search USING fts5 (body, content = '')", ""],
  [
    "CREATE TABLE search (body)",
    "CREATE TRIGGER removed AFTER DELETE ON note BEGIN DELETE FROM search WHERE rowid = old.id; END",
  ],
])("a trigger may not add a dropped table's rows again after %s", async (index, more) => {
  const schema = `${index}; ${NOTES} ${more}; INSERT INTO note VALUES (1, 'red apple')`;
  const { undo } = await prepare(schema, "DROP TABLE note", NOTES + more);
  await expect(undo(["note"])).rejects.toThrow("Add --without-trigger added");
  expect((await undo(["note"], { withoutTriggers: ["added"] })).kind).toBe("committed");
});

test.each([
  [new BalsaError("NO_LEADER", "none"), "NO_LEADER: none; nothing was changed"],
  [new BalsaError("CLOSED", "gone", { outcome: "unknown" }), /^CLOSED: gone; all or none/],
  [new OperatorError("REFUSED", "too large"), /^too large$/],
])("a repair that fails with %s says what is known about the rows", async (error, message) => {
  const { db, preview } = await prepare(SHOP, "DELETE FROM items WHERE id = 10");
  const failing = Object.assign(db, { with: () => db, transaction: () => Promise.reject(error) });
  const { signal, onEvent } = recorder();
  const steps = new Undo({ range: { first: 2, last: 2 } } as UndoTarget, onEvent);
  await expect(steps.write(failing, await preview(["items"]), {}, signal)).rejects.toThrow(message);
});

const STAFF = `CREATE TABLE u (id INTEGER PRIMARY KEY, org, name, pos, b); CREATE INDEX i ON u (org, name);
  INSERT INTO u VALUES (1, 1, 'z', 1, 0), (2, 1, 'm', 2, 0), (3, 1, 'a', 3, 0)`;

test("a later UPDATE whose values depend on the order of its rows is replayed as it ran", async () => {
  const since = `UPDATE u SET pos = (SELECT max(pos) + 1 FROM u AS x WHERE x.org = u.org) WHERE org = 1;
    UPDATE u SET b = 1 WHERE pos = 1`;
  const { undo, values } = await prepare(STAFF, "UPDATE u SET pos = 0, b = 1", since);
  await undo(["u"], { skipConflicts: true });
  expect(values("SELECT b FROM u ORDER BY id")).toEqual([0, 0, 1]);
});

test("a trigger that reads the clock overwrites neither old nor later values", async () => {
  const schema = `${STAFF}; CREATE TRIGGER stamp AFTER UPDATE OF b ON u WHEN new.b = 0
    BEGIN UPDATE u SET pos = CURRENT_TIMESTAMP WHERE id = new.id; END`;
  const since = "UPDATE u SET pos = 9 WHERE id = 2";
  const { undo, values } = await prepare(schema, "UPDATE u SET b = 1", since);
  expect((await undo(["u"])).kind).toBe("blocked");
  await undo(["u"], { prefer: "current" });
  expect(values("SELECT pos + b FROM u ORDER BY id")).toEqual([1, 9, 3]);
});

const COPY = "CREATE TABLE c (id INTEGER PRIMARY KEY, org, name, pos, b)";
const SWAP = "DROP TABLE u; ALTER TABLE c RENAME TO u";
const DELETE = "DELETE FROM u WHERE id = 1";

test.each([
  ["changed keys", "", "UPDATE u SET id = id + 10", ""],
  [
    "renamed to old",
    "",
    DELETE,
    "ALTER TABLE u RENAME TO old; CREATE TABLE u AS SELECT * FROM old",
  ],
  [
    "no content to rebuild",
    `CREATE VIRTUAL TABLE f USING fts5 (x, content = '', contentless_delete = 1);
     INSERT INTO f (rowid, x) VALUES (1, 'z')`,
    `DELETE FROM f WHERE rowid = 1; ${DELETE}`,
    "",
  ],
  [
    "depends on their order",
    "CREATE UNIQUE INDEX one ON u (pos)",
    "UPDATE u SET b = 1",
    "UPDATE OR IGNORE u INDEXED BY i SET pos = 7, b = 1 WHERE org = 1",
  ],
  [
    "has not assigned them",
    "",
    "UPDATE u SET b = 7",
    `${COPY}; INSERT INTO c SELECT * FROM u; UPDATE c SET b = 7 WHERE id = 2; ${SWAP}`,
  ],
  [
    "dropped the columns b",
    "",
    "UPDATE u SET b = 1",
    `${COPY}; INSERT INTO c SELECT id, b, name, pos, org FROM u; ${SWAP}`,
  ],
])("an undo is refused with the reason: %s", async (reason, more, wrong, since) => {
  const { undo } = await prepare(`${STAFF}; ${more}`, wrong, since);
  await expect(undo(["u"], { skipConflicts: true })).rejects.toThrow(reason);
});

test.each([
  ["renames the copy", SWAP],
  [
    "copies the rows back",
    `DROP TABLE u; ${COPY.replace(" c ", " u ")};
     INSERT INTO u SELECT id, org, name, pos, b FROM c; DROP TABLE c`,
  ],
])("empty and equal columns survive a rebuild that %s", async (_, end) => {
  const list = `"id", "org", "name", "pos", "b"`;
  const since = `${COPY}; INSERT INTO c (${list}) SELECT ${list} FROM u; ${end}`;
  const { undo, values } = await prepare(STAFF, `${DELETE}; UPDATE u SET pos = NULL, b = 1`, since);
  await undo(["u"]);
  expect(values("SELECT pos + b FROM u ORDER BY id")).toEqual([1, 2, 3]);
});

test("a full-text index of a generated column is rebuilt", async () => {
  const schema = `CREATE TABLE doc (id INTEGER PRIMARY KEY, data, title AS (lower(data)));
    CREATE VIRTUAL TABLE f USING fts5 (title, content = doc, content_rowid = id);
    INSERT INTO doc VALUES (1, 'Apple'); INSERT INTO f (f) VALUES ('rebuild')`;
  const since = "INSERT INTO f (f) VALUES ('rebuild')";
  const { undo, values } = await prepare(schema, "UPDATE doc SET data = 'oops'", since);
  await undo(["doc"]);
  expect(values("SELECT rowid FROM f('apple')")).toEqual([1]);
});

const PLANS = (name: string) => `CREATE TABLE ${name} (id INTEGER PRIMARY KEY, plan, other);`;
const USERS = `${PLANS("u")} INSERT INTO u VALUES (1, 12, NULL), (2, 30, NULL);`;
const rebuild = (select: string) =>
  `${PLANS("new_u")} INSERT INTO new_u ${select}; DROP TABLE u; ALTER TABLE new_u RENAME TO u;`;

test.each(["id, plan, other FROM u", "u.id, u.plan AS plan, u.other FROM u ORDER BY id"])(
  "a table with an update trigger is followed through a rebuild that selects %s",
  async (columns) => {
    const trigger =
      "CREATE TRIGGER touch AFTER UPDATE OF other ON u BEGIN UPDATE u SET plan = 1; END";
    const since = rebuild(`SELECT ${columns}`);
    const { undo, values } = await prepare(USERS + trigger, "UPDATE u SET plan = 0", since);
    await undo(["u"]);
    expect(values("SELECT plan FROM u")).toEqual([12, 30]);
  },
);

test.each(["plan * 100", "0", "coalesce(other, 0)"])(
  "a column that a rebuild fills with %s is another one, although its values are equal",
  async (value) => {
    const since = rebuild(`SELECT id, ${value}, other FROM u`);
    const { undo } = await prepare(USERS, "UPDATE u SET plan = 0", since);
    await expect(undo(["u"])).rejects.toThrow("--trust-ids");
  },
);

const INDEXED = `${USERS} CREATE VIRTUAL TABLE f USING fts5 (plan, content = u, content_rowid = id);
  INSERT INTO f (f) VALUES ('rebuild');`;
const indexing = (event: string, value = "plan") =>
  `CREATE TRIGGER t${event.length} AFTER ${event} BEGIN INSERT INTO f (rowid, plan) VALUES (new.id, new.${value}); END;`;

test.each([
  indexing("INSERT ON u WHEN new.other"),
  indexing("INSERT ON u", "other"),
  "CREATE TRIGGER t AFTER UPDATE ON u WHEN new.other BEGIN DELETE FROM f WHERE rowid = old.id; END",
])("a full-text index is not rebuilt beside %s", async (trigger) => {
  const { undo } = await prepare(INDEXED + trigger, "DELETE FROM u WHERE id = 1");
  await expect(undo(["u"])).rejects.toThrow("selects or computes its text");
});

test("a full-text index is rebuilt after a faulty rebuild that has also added a row", async () => {
  const triggers = indexing("INSERT ON u") + indexing("UPDATE ON u WHEN old.plan IS NOT new.plan");
  const wrong = `${rebuild("SELECT * FROM u WHERE id = 1")} ${triggers} INSERT INTO u VALUES (3, 5, 0)`;
  const { preview } = await prepare(INDEXED + triggers, wrong);
  expect((await preview(["u"])).indexes).toEqual(["f"]);
});

test("rows that a faulty rebuild has lost are not added twice to a table that mirrors them", async () => {
  const triggers = `
    CREATE TRIGGER added AFTER INSERT ON u BEGIN INSERT INTO f VALUES (new.id); END;
    CREATE TRIGGER removed AFTER DELETE ON u BEGIN DELETE FROM f WHERE id = old.id; END`;
  const schema = `${USERS} CREATE TABLE f (id); INSERT INTO f VALUES (1), (2); ${triggers}`;
  const { undo } = await prepare(schema, rebuild("SELECT * FROM u WHERE id = 1") + triggers);
  await expect(undo(["u"])).rejects.toThrow("--without-trigger added");
});

const TOUCH = `CREATE TRIGGER touch AFTER UPDATE ON u
  BEGIN UPDATE u SET other = random() WHERE id = new.id; END;`;

test("a value that a trigger overwrites in every update is restored, and the trigger stays", async () => {
  const { undo, rows, values } = await prepare(USERS + TOUCH, "UPDATE u SET plan = 0");
  expect((await undo(["u"])).kind).toBe("committed");
  expect(rows("SELECT plan, other FROM u").join(" ")).toBe("12, 30,");
  expect(values("SELECT name FROM sqlite_schema WHERE type = 'trigger'")).toEqual(["touch"]);
});

test("a trigger that also copies the value that it overwrites blocks the repair", async () => {
  const copying = TOUCH.replace("END", "UPDATE latest SET at = new.other; END");
  const schema = `${USERS} CREATE TABLE latest (at); ${copying}`;
  const { undo, values } = await prepare(schema, "UPDATE u SET plan = 0");
  expect((await undo(["u"])).kind).toBe("blocked");
  expect(values("SELECT plan FROM u")).toEqual([0, 0]);
});

test.each(["random()", "n + 1"])(
  "a value in another table that the mistake's trigger has set to %s gets its old one",
  async (value) => {
    const schema = `${USERS} CREATE TABLE s (n); INSERT INTO s VALUES (7);
      CREATE TRIGGER t AFTER UPDATE ON u BEGIN UPDATE s SET n = ${value}; END`;
    const { undo, values } = await prepare(schema, "UPDATE u SET plan = 0");
    expect((await undo(["u"])).kind).toBe("committed");
    expect(values("SELECT n FROM s")).toEqual([7]);
  },
);

test.each([
  ["", "committed", 2],
  ["INSERT INTO u VALUES (3, 0, 0)", "blocked", 3],
])("a counter does not count the rows twice that a rebuild has lost: %s", async (more, kind, n) => {
  const triggers = `CREATE TRIGGER up AFTER INSERT ON u BEGIN UPDATE s SET n = n + 1; END;
    CREATE TRIGGER down AFTER DELETE ON u BEGIN UPDATE s SET n = n - 1; END;`;
  const schema = `${USERS} CREATE TABLE s (n); INSERT INTO s VALUES (2); ${triggers}`;
  const wrong = rebuild("SELECT * FROM u WHERE id = 1") + triggers + more;
  const { undo, values } = await prepare(schema, wrong);
  expect((await undo(["u"])).kind).toBe(kind);
  await undo(["u"], { prefer: "current" });
  expect(values("SELECT n FROM s UNION SELECT count(*) FROM u")).toEqual([n]);
});

test("a table is followed through a rebuild that fills a new column with SELECT *, 0", async () => {
  const since = rebuild("SELECT *, 0 FROM u").replace("other)", "other, age NOT NULL)");
  const { undo, values } = await prepare(USERS, "UPDATE u SET plan = 0", since);
  await undo(["u"]);
  expect(values("SELECT plan + age FROM u")).toEqual([12, 30]);
});

const POSTS =
  "CREATE TABLE p (id INTEGER PRIMARY KEY, body); INSERT INTO p VALUES (1, 'red'), (2, 'tan');";
const [ALL_POSTS, LOSE_POST] = ["SELECT id, body FROM p", "DELETE FROM p WHERE id = 1;"];
const indexOf = (module: string, select: string) =>
  `${POSTS} CREATE VIRTUAL TABLE f USING ${module}; INSERT INTO f (rowid, body) ${select}`;

test.each(
  ["fts5 (body, content = p, content_rowid = id)", "fts4 (body, content=p)"].flatMap((module) => [
    [module, `${ALL_POSTS} WHERE id = 1`, "", "had the text of all rows"],
    [module, "SELECT id, 'other' FROM p", "", "had the text of all rows"],
    [module, ALL_POSTS, "INSERT INTO p VALUES (3, 'draft')", "left out of it"],
    [module, ALL_POSTS, "", "committed"],
  ]),
)(
  "an index %s of %s is rebuilt only if it has all rows: %s",
  async (module, select, since, end) => {
    const { undo } = await prepare(indexOf(module, select), LOSE_POST, since);
    expect(await undo(["p"]).then(({ kind }) => kind, String)).toContain(end);
  },
);

test("an index with its own text must be restored with its table", async () => {
  const wrong = `${LOSE_POST} DELETE FROM f WHERE rowid = 1`;
  const { undo, values } = await prepare(indexOf("fts5 (body)", ALL_POSTS), wrong);
  await expect(undo(["p"])).rejects.toThrow("Name f too");
  await undo(["p", "f"]);
  expect(values("SELECT p.body FROM f('red') JOIN p ON id = f.rowid")).toEqual(["red"]);
});

const FILL = "INSERT INTO f (rowid, body) SELECT id, 'on ' || body FROM p;";
const NEW_INDEX = `CREATE VIRTUAL TABLE f USING fts5 (body); ${FILL}`;
const KEEPERS = `
  CREATE TRIGGER added AFTER INSERT ON p BEGIN INSERT INTO f (rowid, body) VALUES (new.id, new.body); END;
  CREATE TRIGGER removed AFTER DELETE ON p BEGIN DELETE FROM f WHERE rowid = old.id; END;`;
const [REFUSED, OOPS] = ["--ignore-index f", "UPDATE p SET body = 'oops'"];

test.each([
  [
    "has lost its orphans",
    NEW_INDEX,
    LOSE_POST,
    "DELETE FROM f WHERE rowid NOT IN (SELECT id FROM p)",
    REFUSED,
  ],
  ["was refilled", NEW_INDEX, OOPS, `DELETE FROM f; ${FILL}`, REFUSED],
  ["was created later", "", LOSE_POST, NEW_INDEX, REFUSED],
  ["was renamed", "", LOSE_POST, `${NEW_INDEX} ALTER TABLE f RENAME TO f2`, REFUSED],
  ["is contentless", "", LOSE_POST, NEW_INDEX.replace("(body)", "(body, content = '')"), REFUSED],
  [
    "has no update trigger",
    NEW_INDEX + KEEPERS,
    LOSE_POST + OOPS,
    `DELETE FROM f; ${FILL}`,
    REFUSED,
  ],
  [
    "had lost the row before",
    `${NEW_INDEX + KEEPERS} DELETE FROM f WHERE rowid = 1`,
    LOSE_POST,
    "",
    REFUSED,
  ],
  ["was only merged", NEW_INDEX, LOSE_POST, "INSERT INTO f (f) VALUES ('optimize')", "committed"],
  ["has triggers", NEW_INDEX + KEEPERS, LOSE_POST, "INSERT INTO p VALUES (3, 'new')", "committed"],
  ["has got triggers", "", LOSE_POST, NEW_INDEX + KEEPERS, "committed"],
  [
    "copies another table",
    "CREATE TABLE q (id, body)",
    LOSE_POST,
    NEW_INDEX.replace("FROM p", "FROM q"),
    "committed",
  ],
  [
    "copies a queue",
    "CREATE TABLE q (id, body)",
    LOSE_POST,
    `${NEW_INDEX.replace("FROM p", "FROM q")} DELETE FROM q`,
    REFUSED,
  ],
])("an index that %s allows an undo only if it stays right", async (_, more, wrong, since, end) => {
  const { undo, values } = await prepare(POSTS + more, wrong, since);
  const outcome = undo(["p"], { trustsIds: true });
  expect(await outcome.then(({ kind }) => kind, String)).toContain(end);
  const ignoredIndexes = values(
    "SELECT name FROM sqlite_schema WHERE sql LIKE '%fts5%'",
  ) as string[];
  await undo(["p"], { ignoredIndexes });
  expect(values("SELECT body FROM p WHERE id = 1")).toEqual(["red"]);
});
