/** Tests the comparison, the plan, the triggers and the repair of an undo on plain SQLite files. */

import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import { OperatorError } from "../../src/model/operator.ts";
import { LaterWrites } from "../../src/recovery/undo/later-writes.ts";
import { Mistake } from "../../src/recovery/undo/mistake.ts";
import { previewUndo, type UndoChoices } from "../../src/recovery/undo/preview.ts";
import { type RepairOptions, repair, stateIn } from "../../src/recovery/undo/repair.ts";
import { Undo, type UndoTarget } from "../../src/recovery/undo/undo.ts";
import { asDatabase, writeFile } from "./plain-files.ts";
import { recorder, temporaryDirectory } from "./recorder.ts";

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
  const dir = temporaryDirectory();
  const write = (name: string, ...scripts: string[]) =>
    writeFile(join(dir, name), scripts.join(";"));
  const paths = { before: write("before.db", schema), after: write("after.db", schema, wrong) };
  const mistake = new Mistake(paths, []);
  const now = new Sqlite(write("now.db", schema, wrong, since));
  onTestFinished(() => {
    mistake.close();
    now.close();
  });
  const db = asDatabase(now);
  const changes = await mistake.changes(async () => {});
  const later = new LaterWrites("main", { first: 2, last: 2 }, "balsa");
  const preview = (tables: string[], choices: Partial<UndoChoices> = {}) => {
    const all = { tables, trustsIds: false, withoutTriggers: [], ...choices };
    return previewUndo({ mistake, changes, later }, all, stateIn(db));
  };
  const undo = async (tables: string[], options: RepairOptions & Partial<UndoChoices> = {}) =>
    repair(db, (await preview(tables, options)).inputs, options);
  const values = (sql: string) => now.prepare(sql).pluck().all();
  return { db, now, changes, preview, undo, values };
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

test("the repair plans again, and so sees a write that has arrived since the preview", async () => {
  const { db, now, preview } = await prepare(SHOP, "UPDATE orders SET state = 'x' WHERE id = 1");
  const { inputs, plan } = await preview(["orders"]);
  expect(plan.conflicts).toEqual([]);
  now.exec("UPDATE orders SET state = 'sent' WHERE id = 1");
  expect((await repair(db, inputs, {})).plan.conflicts).toHaveLength(1);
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
