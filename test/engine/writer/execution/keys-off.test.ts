/**
 * Tests turning foreign keys off for a single request, as migration tools do to rebuild a table.
 */

import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { decodeCommand } from "../../../../src/wire/log-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import {
  expectSameOnFollowers,
  failureOf,
  NEW_CONNECTION,
  TestLeader,
} from "../../support/engine-harness.ts";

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

describe("a script that rebuilds a table", () => {
  test.each([
    ["a Drizzle script", DRIZZLE],
    ["a Prisma script", PRISMA],
    ["a dump", DUMP],
    ["a script that only defers foreign keys", DEFERRED],
    ["a script without any pragma", REBUILD],
  ])("%s keeps the child rows of the table that it rebuilds", (_whose, script) => {
    const leader = boxes();
    leader.exec(script);
    expect(notes(leader)).toBe(2);
    // Foreign keys are enforced again in later requests.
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
    "ON UPDATE and ON DELETE actions still run for %s",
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

  test("deferred foreign keys are checked at the end of the request, and are no longer deferred in the next request", () => {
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

  test("ON UPDATE actions also run in a request that drops a table", () => {
    const leader = new TestLeader();
    leader.exec(`${PARENTS}; CREATE TABLE old (a)`);
    leader.exec(`PRAGMA defer_foreign_keys = ON; ${SWAP}; DROP TABLE old`);
    expect(leader.all("SELECT id FROM c ORDER BY parent")).toEqual([{ id: 2 }, { id: 1 }]);
  });

  test.each(["commit", "rollback"] as const)(
    "a transaction defers foreign keys only until its %s",
    (end) => {
      const leader = boxes();
      leader.transact("begin");
      for (const sql of [
        "PRAGMA defer_foreign_keys = ON",
        ORPHAN,
        "INSERT INTO box (id) VALUES (99)",
      ]) {
        expect(leader.step(sql).kind).toBe("answer");
      }
      leader.transact(end);
      expect(leader.fail("INSERT INTO note (box) VALUES (98)").code).toBe(
        "SQLITE_CONSTRAINT_FOREIGNKEY",
      );
      expectSameOnFollowers(leader);
    },
  );
});

describe("DROP TABLE with foreign keys on", () => {
  const ORPHANED = {
    code: "SQLITE_CONSTRAINT_FOREIGNKEY",
    message: expect.stringMatching(/DROP TABLE would leave rows of (note|pin) without a parent/),
  };
  const schema = (leader: TestLeader) =>
    leader.all("SELECT name, sql FROM sqlite_schema WHERE name <> 'box'");

  test.each(["box", "IF EXISTS main.[BOX];", "'box'"])(
    "DROP TABLE %s of a parent fails, and with foreign keys off leaves the other tables unchanged",
    (name) => {
      const leader = boxes();
      leader.exec(`
      CREATE TABLE pin (a REFERENCES"Box" ON DELETE RESTRICT, b REFERENCES box ON DELETE SET NULL);
      CREATE VIRTUAL TABLE words USING fts5(word); INSERT INTO pin VALUES (1, 2)`);
      const before = schema(leader);
      expect(leader.fail(`DROP TABLE ${name}`)).toMatchObject(ORPHANED);
      leader.connection = { ...NEW_CONNECTION, keys: "off" };
      leader.run(`DROP TABLE ${name}`);
      expect(schema(leader)).toEqual(before);
      expect([notes(leader), leader.all("SELECT * FROM pin")]).toEqual([2, [{ a: 1, b: 2 }]]);
      expectSameOnFollowers(leader);
    },
  );

  test("foreign key actions still run after a failed request that dropped the parent table", () => {
    const leader = boxes();
    expect(leader.script("DROP TABLE box; SELECT * FROM missing").kind).toBe("failure");
    leader.run("DELETE FROM box WHERE id = 1");
    expect(notes(leader)).toBe(1);
    expectSameOnFollowers(leader);
  });

  test.each([
    ["a rebuild that loses a row", REBUILD.replace("FROM box", "FROM box WHERE id = 1")],
    ["a renamed parent", "ALTER TABLE box RENAME TO old; DROP TABLE old"],
    ["a new parent without the key", "DROP TABLE box; CREATE TABLE box (other)"],
    ["deferred keys", "PRAGMA defer_foreign_keys = ON; DROP TABLE box"],
  ])("a script or transaction with %s fails, and changes nothing", (_what, script) => {
    const leader = boxes();
    expect(failureOf(leader.script(script))).toMatchObject(ORPHANED);
    leader.commit();
    leader.transact("begin");
    for (const sql of [OFF, ...script.split(";").filter((sql) => sql.trim() !== "")])
      leader.step(sql);
    expect(failureOf(leader.transact("commit"))).toMatchObject(ORPHANED);
    expect(leader.all("SELECT id FROM box")).toHaveLength(2);
    expectSameOnFollowers(leader);
  });

  test.each([
    "DROP TABLE box; DROP TABLE note",
    "DROP TABLE note; DROP TABLE box",
    "DELETE FROM box; DROP TABLE box",
    "DELETE FROM box; DROP TABLE box; CREATE TABLE box (other)",
  ])("%s succeeds, because it leaves no orphans", (script) => {
    const leader = boxes();
    leader.exec(script);
    expectSameOnFollowers(leader);
  });

  test("a rebuild tolerates old orphans, but not new ones in their place", () => {
    const leader = boxes();
    leader.set("foreign_keys", "off");
    leader.exec(`${ORPHAN}; ${ORPHAN}`);
    leader.set("foreign_keys", "on");
    leader.exec(REBUILD);
    leader.exec("CREATE TABLE pin (note REFERENCES note); INSERT INTO pin VALUES (1)");
    expect(leader.fail("DROP TABLE note")).toMatchObject(ORPHANED);
    leader.commit();
    leader.run("DELETE FROM note WHERE box = 99");
    expect(leader.fail("DROP TABLE box")).toMatchObject(ORPHANED);
  });

  test("a script that turns foreign keys on is checked on a connection that has them off", () => {
    const leader = boxes();
    leader.connection = { ...NEW_CONNECTION, keys: "off" };
    expect(failureOf(leader.script(`${ON}; DROP TABLE box`))).toMatchObject(ORPHANED);
  });

  test("a libSQL client can rebuild a table in several requests after turning foreign keys off", () => {
    const leader = boxes();
    leader.connection = { rowid: null, changes: null, keys: "unknown" };
    expect(leader.fail("DROP TABLE box")).toMatchObject(ORPHANED);
    for (const sql of [OFF, ...REBUILD.split(";").slice(0, -1), ON])
      expect(leader.batch([{ sql }]).kind).toBe("proposal");
    expect(leader.all("SELECT * FROM note JOIN box ON box.id = box")).toHaveLength(2);
  });
});

test("a connection with foreign keys off gets a separate transaction only when foreign keys could affect the write", () => {
  const leader = boxes();
  leader.connection = { ...NEW_CONNECTION, keys: "off" };
  const isApart = (sql: string) => {
    leader.run(sql);
    return decodeCommand(leader.log.at(-1)!.payload).writeOptions?.foreignKeys === false;
  };
  expect(isApart("INSERT INTO box (id) VALUES (3)")).toBe(false);
  expect(isApart("INSERT INTO note (box) VALUES (1)")).toBe(false);
  expect(isApart("DELETE FROM box WHERE id = 3")).toBe(true);
  expect(isApart(ORPHAN)).toBe(true);
  expect(isApart("DELETE FROM box")).toBe(true);
  expect(notes(leader)).toBe(4);
  expectSameOnFollowers(leader);
});

test("foreign_keys = OFF on a libSQL stream survives a writer restart and blocks cascades until it is turned back on", () => {
  const leader = boxes();
  leader.connection = { rowid: null, changes: null, keys: "unknown" };
  expect(leader.batch([{ sql: OFF }]).kind).toBe("proposal");
  leader.commit();
  leader.reopen();
  expect(leader.fail("DELETE FROM box").code).toBe("REFUSED");
  expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  expect(leader.batch([{ sql: ON }]).kind).toBe("proposal");
  expect(leader.batch([{ sql: ON }]).kind).toBe("answer");
  leader.run("DELETE FROM box");
  expect(notes(leader)).toBe(0);
  expectSameOnFollowers(leader);
});

const OFF = "PRAGMA foreign_keys = OFF";
const ON = "PRAGMA foreign_keys = ON";

test("a request with foreign keys off is rolled back if it leaves a foreign key violated", () => {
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

test("a request with foreign keys off tolerates existing orphan rows but fails if it adds new ones", () => {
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

describe("a transaction that begins with foreign keys off", () => {
  function begun(): TestLeader {
    const leader = boxes();
    leader.commit();
    expect(leader.transact("begin", { writeOptions: { foreignKeys: false } }).kind).toBe("answer");
    return leader;
  }

  test("a transaction with foreign keys off can rebuild a table without losing its child rows", () => {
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

  test("a transaction with foreign keys off is rolled back if it leaves a foreign key violated", () => {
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

test("a request with foreign keys off takes effect only once when it is retried", () => {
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

test("foreign_keys = OFF is rejected as a standalone statement and has no effect in a transaction", () => {
  const leader = boxes();
  const message = expect.stringMatching(/balsa setting.*one script or batch/);
  expect(leader.fail(OFF)).toMatchObject({ code: "REFUSED", message });
  leader.transact("begin");
  expect(leader.step(OFF).kind).toBe("answer");
  expect(failureOf(leader.step(ORPHAN)).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  leader.transact("commit");
});

test.each([
  `PRAGMA journal_mode = WAL; ${OFF}`,
  `SELECT 1; ${OFF}; CREATE TABLE IF NOT EXISTS z (a); PRAGMA foreign_keys`,
  `DELETE FROM note; ${OFF}; ${OFF}`,
])("%s is refused, because its pragma can only be meant for later requests", (script) => {
  const leader = boxes();
  const message = expect.stringContaining("later writes would still cascade");
  const refusal = { code: "REFUSED", message, statementIndex: 1 };
  expect(failureOf(leader.script(script))).toMatchObject(refusal);
  expect(failureOf(leader.batch(script.split(";").map((sql) => ({ sql }))))).toMatchObject(refusal);
  expect(notes(leader)).toBe(2);
  leader.set("foreign_keys", "off");
  expect(leader.script(script).kind).not.toBe("failure");
});

test.each([
  `${OFF}; BEGIN TRANSACTION; CREATE TABLE z (a); COMMIT`,
  `${OFF}; CREATE TABLE z (a); INSERT INTO z VALUES (1); ${OFF}`,
  `${OFF}; DROP TABLE IF EXISTS z`,
  `${OFF}; CREATE TABLE z (a); ${ON}`,
])("%s is accepted, because it uses its pragma or sets it back", (script) => {
  const leader = boxes();
  leader.exec(script);
  expectSameOnFollowers(leader);
});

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

test("a script that turns recursive triggers on is rejected with the index of the offending statement", () => {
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

test("a script that turns foreign keys off runs normally if they are already off for the cluster", () => {
  const leader = boxes();
  leader.set("foreign_keys", "off");
  leader.exec(`${OFF}; ${ORPHAN}`);
  for (const script of [DRIZZLE, PRISMA, DEFERRED]) leader.exec(script);
  expect(leader.batch([{ sql: OFF }]).kind).toBe("answer");
  expect(failureOf(leader.batch([{ sql: ON }])).message).toContain("balsa setting foreign_keys on");
  leader.commit();
  leader.follower();
});

test("with foreign keys off, a foreign key action that would fail does not raise an error", () => {
  const leader = boxes();
  leader.exec(`
    CREATE TRIGGER keep BEFORE DELETE ON note BEGIN SELECT RAISE(ROLLBACK, 'no'); END;
    CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p UNIQUE DEFAULT 0 REFERENCES p ON DELETE SET DEFAULT);
    INSERT INTO p VALUES (0), (1), (2); INSERT INTO c VALUES (1), (2)`);
  leader.connection = { ...NEW_CONNECTION, keys: "off" };
  leader.run("DELETE FROM box");
  leader.run("DELETE FROM p WHERE id > 0");
  expect(notes(leader)).toBe(2);
  expectSameOnFollowers(leader);
});

describe.each(["default", "off"] as const)(
  "a script on a connection whose foreign key mode is %s",
  (keys) => {
    const DELETE = "DELETE FROM box WHERE id = 1";
    const connected = () => Object.assign(boxes(), { connection: { ...NEW_CONNECTION, keys } });

    test.each([
      `${OFF}; CREATE TABLE x (a); ${ON}; ${DELETE}`,
      `${DRIZZLE} ${DELETE}`,
      `${ON}; ${DELETE}; ${DRIZZLE}`,
      `${ON}; BEGIN; ${OFF}; ${DELETE}; COMMIT`,
    ])("a DELETE cascades wherever SQLite would have foreign keys on in %s", (script) => {
      const leader = connected();
      leader.exec(script);
      expect(notes(leader)).toBe(1);
      expectSameOnFollowers(leader);
    });

    test.each([DELETE, ORPHAN])(
      "a script is rejected if it needs foreign keys off for %s and on for a later statement",
      (sql) => {
        const leader = connected();
        const failure = failureOf(leader.script(`${OFF}; ${sql}; ${ON}; DELETE FROM box`));
        expect(failure).toMatchObject({ code: "REFUSED", statementIndex: 1 });
        expect(notes(leader)).toBe(2);
      },
    );
  },
);

describe("deferred violations in a request that rebuilds their parent", () => {
  const ALTER = "ALTER TABLE p ALTER COLUMN n TO n TEXT";
  const REFILL =
    "DROP TABLE p; CREATE TABLE p (id INTEGER PRIMARY KEY, n); INSERT INTO p VALUES (1, 1)";
  function deferred(): TestLeader {
    const leader = new TestLeader();
    leader.exec(`
      CREATE TABLE p (id INTEGER PRIMARY KEY, n); CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED);
      INSERT INTO p VALUES (1, 1); INSERT INTO c VALUES (1)`);
    return leader;
  }

  test.each([ALTER, REFILL])(
    "an orphan row cannot be committed by following it with %s",
    (rebuild) => {
      const leader = deferred();
      const failure = failureOf(leader.script(`INSERT INTO c VALUES (9); ${rebuild}`));
      expect(failure.code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
      leader.exec(rebuild);
      expectSameOnFollowers(leader);
    },
  );

  test("a violation that is fixed later in the request commits after ALTER COLUMN, but is rejected after DROP TABLE", () => {
    const leader = deferred();
    const around = (sql: string) =>
      `INSERT INTO c VALUES (1), (2); ${sql}; INSERT INTO p VALUES (2, 2)`;
    expect(failureOf(leader.script(around(REFILL))).code).toBe("REFUSED");
    leader.exec(around(ALTER));
    expectSameOnFollowers(leader);
  });

  test("ALTER COLUMN accepts a parent table whose rows reference later rows", () => {
    const leader = new TestLeader();
    leader.exec(`
      CREATE TABLE p (id INTEGER PRIMARY KEY, n, up REFERENCES p); CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);
      INSERT INTO p VALUES (1, 1, 2), (2, 2, NULL); INSERT INTO c VALUES (2), (2); ${ALTER}`);
    leader.run("DELETE FROM p");
    expect(leader.all("SELECT * FROM c")).toEqual([]);
    expectSameOnFollowers(leader);
  });
});

test.each(["SELECT 1", "INSERT INTO box (id) VALUES ('x')"])(
  "followers accept a transaction whose orphans the leader counted in %s, which they skip",
  (first) => {
    const leader = boxes();
    const off = { ...NEW_CONNECTION, keys: "off" } as const;
    leader.connection = off;
    leader.run(ORPHAN);
    leader.commit();
    leader.transact("begin", { writeOptions: { foreignKeys: false } });
    leader.connection = NEW_CONNECTION;
    leader.step(first);
    leader.connection = off;
    leader.step("DELETE FROM note");
    leader.connection = NEW_CONNECTION;
    leader.step(ORPHAN);
    expect(leader.transact("commit").kind).toBe("proposal");
    leader.commit();
    expectSameOnFollowers(leader);
  },
);
