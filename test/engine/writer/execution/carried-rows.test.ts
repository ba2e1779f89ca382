/** Tests that child rows never pass to an unrelated table that replaces their parent. */

import Sqlite from "better-sqlite3";
import { expect, test } from "vitest";
import { expectSameOnFollowers, failureOf, TestLeader } from "../../support/engine-harness.ts";

const COLUMNS = "(id INTEGER PRIMARY KEY, name, role DEFAULT 'user')";
const CHILD = "(owner REFERENCES p ON DELETE CASCADE, name)";
const SCHEMA = `CREATE TABLE p ${COLUMNS}; CREATE TABLE c ${CHILD};
  INSERT INTO p (name) VALUES ('ada'), ('eva'); INSERT INTO c VALUES (1, 'ada'), (2, 'eva')`;
const RECREATE = `DROP TABLE p; CREATE TABLE p ${COLUMNS}`;
const SEED = "INSERT INTO p (name) VALUES ('zoe'), ('max')";
const OWNERS = "SELECT c.name AS child, p.name AS parent FROM c JOIN p ON id = owner ORDER BY 1";
const OWN = ["ada", "eva"].map((name) => ({ child: name, parent: name }));

const rebuild = (insert: string) =>
  `CREATE TABLE n ${COLUMNS}; INSERT INTO n ${insert}; DROP TABLE p; ALTER TABLE n RENAME TO p`;

function family(schema = SCHEMA): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  leader.commit();
  return leader;
}

function inTransaction(leader: TestLeader, script: string) {
  leader.transact("begin");
  for (const sql of script.split(";")) expect(leader.step(sql).kind, sql).toBe("answer");
  return leader.transact("commit");
}

test.each([
  `${RECREATE}; ${SEED}`,
  `${RECREATE}; INSERT INTO p (id, name) VALUES (1, 'ada'), (2, 'max')`,
  `${RECREATE}; ${SEED}; DELETE FROM c WHERE owner = 1`,
  `${RECREATE}; ${SEED}; ALTER TABLE c RENAME TO d; ALTER TABLE p RENAME TO q`,
  `${RECREATE}; ${SEED}; CREATE TABLE d ${CHILD}; INSERT INTO d SELECT * FROM c; DROP TABLE c`,
  `PRAGMA defer_foreign_keys = ON; ${RECREATE}; ${SEED}`,
  "DROP TABLE p; CREATE TABLE p (id INTEGER PRIMARY KEY, other); INSERT INTO p VALUES (1, 1), (2, 2)",
  rebuild("(name) SELECT name FROM p ORDER BY id DESC"),
  rebuild("SELECT NULL, name, role FROM p ORDER BY id DESC"),
  rebuild("SELECT row_number() OVER (ORDER BY id DESC), name, role FROM p"),
  rebuild("(id, name) SELECT 3 - owner AS id, name FROM c"),
])("a script or transaction is refused if it gives child rows to other parents: %s", (script) => {
  const leader = family();
  const refusal = { code: "REFUSED", message: expect.stringContaining("would attach rows of") };
  expect(failureOf(leader.script(script))).toMatchObject(refusal);
  leader.commit();
  expect(failureOf(inTransaction(leader, script))).toMatchObject(refusal);
  expect(leader.all(OWNERS)).toEqual(OWN);
  expectSameOnFollowers(leader);
});

test.each([
  rebuild("SELECT id, name, 'admin' FROM p"),
  rebuild('("name", "id", role) SELECT o.name, o."id", NULL FROM main.p AS o'),
  rebuild("(name) SELECT name FROM p ORDER BY id"),
  `${rebuild("SELECT * FROM p")}; UPDATE p SET role = 1; ${rebuild("SELECT * FROM p")}`,
  `CREATE TEMP TABLE b AS SELECT * FROM p; ${RECREATE}; INSERT INTO p SELECT id, name, 0 FROM b`,
  `${RECREATE}; INSERT INTO p (id, name) VALUES (2, 'eva'), (1, 'ada'), (3, 'max')`,
])("a rebuild that carries its rows over keeps their children: %s", (script) => {
  const leader = family();
  expect(inTransaction(leader, script).kind).toBe("proposal");
  leader.exec(script);
  expect(leader.all(OWNERS)).toEqual(OWN);
  expectSameOnFollowers(leader);
});

const REFILL = "INSERT INTO c VALUES (1, 'zoe')";

test.each([
  [SCHEMA, `DELETE FROM p; ${RECREATE}; ${SEED}; ${REFILL}`],
  [SCHEMA, `${RECREATE}; DELETE FROM c; ${SEED}; ${REFILL}`],
  [SCHEMA, `${RECREATE}; DROP TABLE c; CREATE TABLE c ${CHILD}; ${SEED}; ${REFILL}`],
  [SCHEMA, `PRAGMA foreign_keys = OFF; ${RECREATE}; ${SEED}; PRAGMA foreign_keys = ON`],
  [SCHEMA.replace("ON DELETE CASCADE", "DEFERRABLE INITIALLY DEFERRED"), `${RECREATE}; ${SEED}`],
])("replacing a parent's rows gives SQLite's result in case %#", (schema, script) => {
  const leader = family(schema);
  leader.exec(script);
  const control = new Sqlite(":memory:").exec(schema);
  control.exec(script.startsWith("PRAGMA") ? script : `BEGIN; ${script}; COMMIT`);
  expect(leader.all(OWNERS)).toEqual(control.prepare(OWNERS).all());
  expectSameOnFollowers(leader);
});
