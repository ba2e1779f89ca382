/** Foreign keys that are turned off for one request, as migration tools do to rebuild a table. */

import { describe, expect, test } from "vitest";
import { readFileContent } from "../../src/machine/content/content-digest.ts";
import { decodeCommand } from "../../src/wire/log-codec.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import { failureOf, TestLeader } from "./support/machine-harness.ts";

const REBUILD = `
  CREATE TABLE new_box (id INTEGER PRIMARY KEY, kind TEXT DEFAULT 'b');
  INSERT INTO new_box SELECT * FROM box; DROP TABLE box; ALTER TABLE new_box RENAME TO box;`;
const DRIZZLE = `PRAGMA foreign_keys=OFF; ${REBUILD} PRAGMA foreign_keys=ON;`;
const PRISMA = `PRAGMA defer_foreign_keys=ON; ${DRIZZLE} PRAGMA defer_foreign_keys=OFF;`;
const DUMP = `PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; ${REBUILD} COMMIT;`;
const DEFERRED = `PRAGMA defer_foreign_keys = ON; ${REBUILD}`;
const ORPHAN = "INSERT INTO note (box) VALUES (99)";

function boxes(): TestLeader {
  const leader = new TestLeader();
  leader.exec(`
    CREATE TABLE box (id INTEGER PRIMARY KEY, kind TEXT DEFAULT 'a');
    CREATE TABLE note (id INTEGER PRIMARY KEY, box REFERENCES box(id) ON DELETE CASCADE);
    INSERT INTO box (id) VALUES (1), (2); INSERT INTO note (box) VALUES (1), (2)`);
  return leader;
}

const notes = (leader: TestLeader) => leader.all("SELECT count(*) AS n FROM note")[0]?.["n"];

describe("a script that rebuilds a table keeps its child rows", () => {
  test.each([
    ["a script of Drizzle's", DRIZZLE],
    ["a script of Prisma's", PRISMA],
    ["a dump", DUMP],
    ["with deferred keys alone", DEFERRED],
  ])("%s", (_whose, script) => {
    const leader = boxes();
    leader.exec(script);
    expect(notes(leader)).toBe(2);
    // Later requests have foreign keys again.
    expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    leader.run("DELETE FROM box WHERE id = 1");
    expect(notes(leader)).toBe(1);
    leader.commit();
    const content = readFileContent(leader.path);
    for (const size of [1, 2, 100]) {
      expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
    }
  });

  test("a batch that rebuilds a table keeps its child rows", () => {
    const leader = boxes();
    const statements = [OFF, ...REBUILD.split(";").filter((sql) => sql.trim() !== ""), ON];
    const outcome = leader.batch(statements.map((sql) => ({ sql })));
    expect(outcome.kind).toBe("proposal");
    expect(notes(leader)).toBe(2);
  });
});

describe("deferred foreign keys without dropped tables", () => {
  const PARENTS = `
    CREATE TABLE p (id INTEGER PRIMARY KEY, name);
    CREATE TABLE c (parent, id REFERENCES p(id) ON UPDATE CASCADE ON DELETE CASCADE);
    INSERT INTO p VALUES (1, 'one'), (2, 'two'); INSERT INTO c VALUES ('one', 1), ('two', 2)`;
  const SWAP =
    "UPDATE p SET id = 3 WHERE id = 1; UPDATE p SET id = 1 WHERE id = 2; UPDATE p SET id = 2 WHERE id = 3";

  test.each([SWAP, "DELETE FROM p WHERE id = 1; INSERT INTO p VALUES (1, 'new')"])(
    "ON UPDATE and ON DELETE act: %s",
    (sql) => {
      const leader = new TestLeader();
      leader.exec(PARENTS);
      leader.exec(`PRAGMA defer_foreign_keys = ON; ${sql}`);
      const wrong = "SELECT parent, name FROM c JOIN p USING (id) WHERE parent <> name";
      expect(leader.all(wrong)).toEqual([]);
      leader.commit();
      expect(readFileContent(leader.follower())).toStrictEqual(readFileContent(leader.path));
    },
  );

  test("keys are checked at the end of the request, and at once in the next", () => {
    const leader = new TestLeader();
    leader.exec(PARENTS);
    const orphan = "INSERT INTO c VALUES ('x', 9)";
    leader.exec(`PRAGMA defer_foreign_keys = ON; ${orphan}; INSERT INTO p VALUES (9, 'x')`);
    for (const sql of [
      `PRAGMA defer_foreign_keys = ON; ${orphan.replace("9", "8")}`,
      orphan.replace("9", "8"),
    ]) {
      expect(failureOf(leader.script(sql)).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    }
    leader.commit();
  });

  test("rows cannot be updated beside a dropped table, because ON UPDATE would not act", () => {
    const leader = new TestLeader();
    leader.exec(`${PARENTS}; CREATE TABLE old (a)`);
    const both = `PRAGMA defer_foreign_keys = ON; ${SWAP}; DROP TABLE old`;
    expect(failureOf(leader.script(both)).code).toBe("REFUSED");
  });
});

const OFF = "PRAGMA foreign_keys = OFF";
const ON = "PRAGMA foreign_keys = ON";

test("a request without foreign keys is undone if a key is violated at its end", () => {
  const leader = boxes();
  leader.commit();
  const before = readFileContent(leader.path);
  const failure = failureOf(leader.script(`${OFF}; ${ORPHAN}; ${ON}`));
  expect(failure).toMatchObject({ code: "SQLITE_CONSTRAINT_FOREIGNKEY" });
  expect(failure.message).toMatch(/more rows of note have no parent/);
  expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  leader.commit();
  expect(readFileContent(leader.path)).toStrictEqual(before);
});

test("rows that had no parent before do not block a request without foreign keys, but further ones do", () => {
  const leader = boxes();
  leader.set("foreign_keys", "off");
  leader.exec(`${ORPHAN}; CREATE TABLE odd (x REFERENCES note(box)); INSERT INTO odd VALUES (1)`);
  leader.set("foreign_keys", "on");
  leader.exec(DRIZZLE);
  leader.exec(`${OFF}; ALTER TABLE note RENAME TO remark; ${ON}`);
  expect(
    failureOf(leader.script(`${OFF}; INSERT INTO remark (box) VALUES (98); ${ON}`)),
  ).toMatchObject({
    code: "SQLITE_CONSTRAINT_FOREIGNKEY",
  });
  leader.exec(`${OFF}; DELETE FROM remark WHERE box = 99; ${ON}`);
  leader.commit();
  expect(readFileContent(leader.follower(() => 100))).toStrictEqual(readFileContent(leader.path));
});

describe("a transaction that begins without foreign keys", () => {
  function begun(): TestLeader {
    const leader = boxes();
    leader.commit();
    expect(leader.transact("begin", { writeOptions: { foreignKeys: false } }).kind).toBe("answer");
    return leader;
  }

  test("a transaction without foreign keys can rebuild a table, and keeps its child rows", () => {
    const leader = begun();
    for (const sql of REBUILD.split(";").filter((part) => part.trim() !== "")) {
      expect(leader.step(sql).kind, sql).toBe("answer");
    }
    expect(leader.step(OFF).kind).toBe("answer");
    expect(leader.transact("commit").kind).toBe("proposal");
    leader.commit();
    expect(notes(leader)).toBe(2);
    expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    leader.commit();
    const content = readFileContent(leader.path);
    for (const size of [1, 2, 100]) {
      expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
    }
  });

  test("a transaction without foreign keys is undone if a key is violated at its end", () => {
    const leader = begun();
    expect(leader.step(ORPHAN).kind).toBe("answer");
    expect(failureOf(leader.transact("commit")).message).toMatch(
      /more rows of note have no parent/,
    );
    leader.commit();
    expect(notes(leader)).toBe(2);
    expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  });

  test("foreign keys are on again after a transaction that was rolled back or wrote nothing", () => {
    for (const end of ["rollback", "commit"] as const) {
      const leader = begun();
      if (end === "rollback") leader.step(ORPHAN);
      leader.transact(end);
      leader.commit();
      expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    }
  });
});

test("a duplicate of a request without foreign keys takes effect once", () => {
  const leader = boxes();
  const session = leader.openSession();
  const request = { session, sequence: 1 };
  const first = leader.script(`${OFF}; INSERT INTO box (id) VALUES (3); ${ON}`, request);
  expect(first.kind).toBe("proposal");
  expect(decodeCommand(leader.log.at(-1)!.payload).writeOptions).toEqual({ foreignKeys: false });
  const again = leader.script(`${OFF}; INSERT INTO box (id) VALUES (3); ${ON}`, request);
  expect(again).toMatchObject({ kind: "answer" });
  expect(leader.all("SELECT count(*) AS n FROM box")).toEqual([{ n: 3 }]);
});

test.each([
  [
    "alone",
    (leader: TestLeader) => leader.batch([{ sql: OFF }]),
    /one script or batch.*balsa setting|balsa setting.*one script or batch/,
  ],
  ["in a transaction", (leader: TestLeader) => leader.step(OFF), /use exec\(\) or batch\(\)/],
])(
  "%s, foreign_keys = OFF is refused with the way out, and turns nothing off",
  (where, send, way) => {
    const leader = boxes();
    if (where !== "alone") leader.transact("begin");
    const failure = failureOf(send(leader));
    expect(failure).toMatchObject({ code: "REFUSED", message: expect.stringMatching(way) });
    if (where !== "alone") leader.transact("commit");
    expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  },
);

test("a PRAGMA that changes nothing is accepted everywhere", () => {
  const leader = boxes();
  for (const sql of [ON, "PRAGMA recursive_triggers = 0", "PRAGMA defer_foreign_keys = ON"]) {
    expect(leader.batch([{ sql }]).kind).toBe("answer");
  }
  leader.exec(`${ON}; INSERT INTO box (id) VALUES (3)`);
  leader.transact("begin");
  expect(leader.step(ON).kind).toBe("answer");
  leader.transact("commit");
  const going = encodeBatch([{ sql: OFF }, { sql: ORPHAN }], undefined, "continue");
  expect(leader.execute(going).kind).toBe("answer");
  expect(leader.batch([{ sql: "PRAGMA recursive_triggers = ON" }]).kind).toBe("failure");
});

test("a script that turns recursive triggers on is refused, and the error names that statement", () => {
  const leader = boxes();
  const off = "PRAGMA recursive_triggers = OFF";
  const on = "PRAGMA recursive_triggers = ON";
  const expected = {
    code: "REFUSED",
    message: expect.stringContaining("balsa setting recursive_triggers on"),
  };
  const first = failureOf(leader.script(`${on}; DELETE FROM note; ${off}`));
  expect(first).toMatchObject({ ...expected, statementIndex: 0 });
  const second = failureOf(leader.script(`DELETE FROM note; ${on}; DELETE FROM box; ${off}`));
  expect(second).toMatchObject({ ...expected, statementIndex: 1 });
});

test("a script that turns foreign keys off needs nothing special if the cluster has them off", () => {
  const leader = boxes();
  leader.set("foreign_keys", "off");
  leader.exec(`${OFF}; ${ORPHAN}`);
  for (const script of [DRIZZLE, PRISMA, DEFERRED]) leader.exec(script);
  expect(leader.batch([{ sql: OFF }]).kind).toBe("answer");
  expect(failureOf(leader.batch([{ sql: ON }])).message).toContain("balsa setting foreign_keys on");
  leader.commit();
  leader.follower();
});
