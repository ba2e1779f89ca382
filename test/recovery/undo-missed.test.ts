/** Tests which rows a later statement would have matched without a mistake. */

import { expect, onTestFinished, test } from "vitest";
import { temporaryDirectory } from "./recorder.ts";
import { mistakeOnFiles } from "./undo-on-files.ts";

const SHOP = `
  CREATE TABLE maker (id INTEGER PRIMARY KEY, land);
  CREATE TABLE item (id INTEGER PRIMARY KEY, maker INT, unit TEXT COLLATE NOCASE, price, half AS (price / 2));
  CREATE INDEX by_unit ON item (unit);
  CREATE TABLE bell (n);
  CREATE VIEW dear AS SELECT * FROM item WHERE price > 10;
  INSERT INTO maker VALUES (1, 'us'), (2, 'de');
  INSERT INTO item VALUES (1, 1, 'usd', 10), (2, 2, 'eur', 20), (3, 2, 'eur', 30), (9, 2, 'yen', 1)`;
const CONVERT = "UPDATE item SET price = price * 100";
const onBell = (body: string) =>
  `CREATE TRIGGER ring AFTER INSERT ON bell WHEN new.n > 1 BEGIN ${body}; END; INSERT INTO bell VALUES (1), (2)`;

async function prepare() {
  const wrong = "DELETE FROM item WHERE id < 9; DELETE FROM maker WHERE id = 1";
  const files = await mistakeOnFiles(temporaryDirectory(), SHOP, wrong);
  onTestFinished(files.close);
  return files;
}

test.each<[string, number[], ...unknown[]]>([
  [CONVERT, [1, 2, 3]],
  [`${CONVERT} WHERE unit = 'USD'`, [1]],
  [`${CONVERT} WHERE unit = 'yen' RETURNING id`, []],
  [`${CONVERT} WHERE maker = '1' OR half = 15`, [1, 3]],
  [`${CONVERT} WHERE rowid = 2`, [2]],
  ["UPDATE main.item SET price = ? WHERE `main`.`item`.`id` IN (?, ?)", [3], 1, 3, 9],
  ["UPDATE OR IGNORE item AS i SET price = unit IS DISTINCT FROM 1 WHERE i.id = 2", [2]],
  ["DELETE FROM item WHERE price < 15", [1]],
  [`${CONVERT} WHERE maker IN (SELECT id FROM maker WHERE land = 'us')`, [1]],
  [`${CONVERT} FROM maker AS m WHERE m.id = item.maker AND land = 'de'`, [2, 3]],
  [`WITH c AS (SELECT id FROM item WHERE price = 20) ${CONVERT} WHERE id IN c`, [2]],
  [`${CONVERT} WHERE id IN (SELECT id FROM dear)`, [2, 3]],
  [`${CONVERT} WHERE id IN (SELECT id FROM item WHERE unit = 'eur' LIMIT 1)`, [2, 3]],
  ["DELETE FROM item WHERE id NOT IN (SELECT id FROM item ORDER BY id DESC LIMIT 3)", [1]],
  ["DELETE FROM item WHERE id < (SELECT id FROM item ORDER BY id DESC LIMIT 1 OFFSET 1)", [1, 2]],
  [`${CONVERT} WHERE id = 9 AND random() NOT NULL`, [1, 2, 3]],
  [`${CONVERT} WHERE iif(id = 1, json(unit), 0)`, [1, 2, 3]],
  ["INSERT INTO item VALUES (9, 0, '', 0) ON CONFLICT DO UPDATE SET price = 2", []],
  [
    "INSERT INTO item SELECT id, 0, '', 0 FROM item WHERE 1 ON CONFLICT DO UPDATE SET price = 2",
    [1, 2, 3],
  ],
  ["REPLACE INTO item SELECT id, maker, unit, price * 100 FROM item", [1, 2, 3]],
  ["INSERT INTO bell VALUES (9); REPLACE INTO item SELECT n, 0, '', 0 FROM bell", []],
  ["INSERT INTO item SELECT id + 10, maker, unit, price FROM item", []],
  [`CREATE TEMP TABLE todo AS SELECT id FROM item; ${CONVERT} WHERE id IN temp.todo`, [1, 2, 3]],
  [
    `INSERT INTO bell SELECT id FROM dear; ALTER TABLE bell RENAME TO b; ${CONVERT} FROM b WHERE n = id`,
    [1, 2, 3],
  ],
  [`INSERT INTO bell SELECT id FROM item; ${CONVERT} WHERE item.id = 2`, [2]],
  [`INSERT INTO bell VALUES (2); ${CONVERT} WHERE id IN bell`, [2]],
  [
    `CREATE VIRTUAL TABLE f USING fts5 (unit, content = item); INSERT INTO f (f) VALUES ('rebuild');
    ${CONVERT} WHERE id IN (SELECT rowid FROM f WHERE f MATCH 'eur')`,
    [1, 2, 3],
  ],
  ["DELETE FROM item WHERE id IN (SELECT id FROM item ORDER BY id DESC LIMIT -1 OFFSET 100)", []],
  ["DELETE FROM item WHERE id IN (SELECT id FROM item ORDER BY id DESC LIMIT 2, 1)", [1, 2]],
  [`ALTER TABLE item RENAME unit TO money; ${CONVERT} WHERE money = 'usd'`, [1]],
  [`ALTER TABLE item ADD done INT DEFAULT '0'; ${CONVERT} WHERE done = 0 AND id > 2`, [3]],
  [onBell(`${CONVERT} WHERE id = new.n`), [2]],
  [`${onBell(`${CONVERT} WHERE id = new.n + 7`)}; INSERT INTO bell SELECT id FROM item`, [1, 2, 3]],
  [
    `${onBell(`${CONVERT} WHERE id = 9`)}; ALTER TABLE item RENAME id TO k; ALTER TABLE bell RENAME TO b`,
    [],
  ],
])("%s conflicts with the deleted rows %j", async (sql, ids, ...args) => {
  const { write, preview } = await prepare();
  write(sql, ...args);
  const { plan } = await preview(["item"]);
  const found = plan.conflicts.map(({ row, cause }) => [Number(row.key[0]), cause]);
  expect(found).toEqual(ids.map((id) => [id, { kind: "missed", write: 3 }]));
  expect(plan.writes.size).toBe(3 - ids.length);
});

test.each<[string, number[]]>([
  [CONVERT, []],
  [`${CONVERT} WHERE unit = 'USD'`, [1]],
  [`${CONVERT} WHERE unit <> 'yen'`, []],
  [`${CONVERT} WHERE half = 5 AND random() NOT NULL`, []],
  [`${CONVERT} WHERE id IN (SELECT id FROM item WHERE unit = 'eur')`, [2]],
  [`${CONVERT} WHERE id IN (SELECT id FROM dear)`, []],
  ["DELETE FROM item WHERE unit = 'eur' AND price < 25", [2]],
  [onBell(`${CONVERT} WHERE id = new.n AND unit = 'eur'`), [2]],
  [`INSERT INTO bell SELECT id FROM item WHERE unit = 'usd'; ${CONVERT} WHERE id IN bell`, [1, 2]],
  ["INSERT INTO item VALUES (1, 0, '', 0) ON CONFLICT DO UPDATE SET price = 2", []],
])("%s conflicts with the changed rows %j", async (sql, ids) => {
  const wrong = "UPDATE item SET unit = 'oops' WHERE id < 3";
  const { write, preview, close } = await mistakeOnFiles(temporaryDirectory(), SHOP, wrong);
  onTestFinished(close);
  write(sql);
  const { plan } = await preview(["item"]);
  const found = plan.conflicts.map(({ row, cause }) => [Number(row.key[0]), cause]);
  expect(found).toEqual(ids.map((id) => [id, { kind: "missed", write: 3 }]));
  expect(plan.writes.size).toBe(2 - ids.length);
});

test("a condition on two changed columns sees the earlier value of one and the later of the other", async () => {
  const wrong = "UPDATE item SET unit = 'oops', maker = 0 WHERE id < 3";
  const { write, preview, close } = await mistakeOnFiles(temporaryDirectory(), SHOP, wrong);
  onTestFinished(close);
  write(`UPDATE item SET unit = 'gbp'; ${CONVERT} WHERE unit = 'GBP' AND maker = '2'`);
  const { conflicts } = (await preview(["item"])).plan;
  const missed = conflicts.filter(({ cause }) => cause.kind === "missed");
  expect(missed.map(({ row }) => row.key)).toEqual([[2n]]);
});

test("a row that a later write has missed comes back as it was only on request", async () => {
  const { write, undo, values } = await prepare();
  write(`${CONVERT} WHERE unit <> 'eur'`);
  expect((await undo(["item"])).kind).toBe("unchanged");
  await undo(["item"], { skipConflicts: true });
  expect(values("SELECT price FROM item ORDER BY id")).toEqual([20, 30, 100]);
  await undo(["item"], { trustsIds: true });
  expect(values("SELECT price FROM item ORDER BY id")).toEqual([10, 20, 30, 100]);
});
