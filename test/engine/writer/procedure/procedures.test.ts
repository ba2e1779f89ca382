/** Procedure calls in the state machine: what they log, what they return, and how they fail. */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import type { ProcedureFunction } from "../../../../src/engine/writer/procedure/procedure-run.ts";
import type { StateMachineOptions } from "../../../../src/engine/writer/state-machine/state-machine-options.ts";
import { BalsaError } from "../../../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../../../src/model/limits.ts";
import type { ProcedureTransaction } from "../../../../src/model/procedure.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { asResent, decodeReturned, encodeCall } from "../../../../src/wire/procedure-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import {
  actionOf,
  expectSameOnFollowers,
  failureOf,
  type Request,
  TestLeader,
} from "../../support/engine-harness.ts";

const SCHEMA = "CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT UNIQUE, data)";
const INSERT = "INSERT INTO city (name) VALUES (?)";
const CALL = encodeCall("run", [], Infinity);

function setUp(schema = SCHEMA, options: Partial<StateMachineOptions> = {}) {
  const procedures = new Map<string, ProcedureFunction>();
  const leader = new TestLeader({ ...options, procedures: () => procedures });
  leader.exec(schema);
  const call = (procedure: ProcedureFunction, request: Request = {}, batch = CALL) => {
    procedures.set("run", procedure);
    return leader.execute(batch, request);
  };
  const names = () => leader.all("SELECT name FROM city ORDER BY id").map((row) => row["name"]);
  return { leader, call, names, procedures };
}

function returned(outcome: ExecuteOutcome): unknown {
  if (!("result" in outcome)) throw new Error(JSON.stringify(outcome));
  return decodeReturned(outcome.result);
}

/** Returns the code of the error that the function throws. */
function codeOf(run: () => unknown): unknown {
  try {
    return run();
  } catch (error) {
    return (error as { code: string }).code;
  }
}

describe("a write that is built with tx.sql", () => {
  const insert = (tx: ProcedureTransaction, name: string) =>
    tx.sql`INSERT INTO city (name) VALUES (${name}) RETURNING id`;

  test.for<[string, (tx: ProcedureTransaction) => unknown]>([
    ["on its own", (tx) => insert(tx, "Faro")],
    ["as a copy", (tx) => insert(tx, "Faro").pluck()],
    ["inside another query", (tx) => tx.sql`WITH n AS (SELECT 1) ${insert(tx, "Faro")}`],
    ["in a nested transaction", (tx) => tx.transaction(() => void insert(tx, "Faro"))],
  ])("fails the call if it never runs %s", ([, build]) => {
    const { call, names } = setUp();
    const outcome = call((tx) => void [build(tx), insert(tx, "Porto").run()]);
    expect(failureOf(outcome)).toMatchObject({ message: expect.stringContaining("never ran it") });
    expect(names()).toEqual([]);
  });

  test("may run as a copy, in another query or in a batch, or be left by a rollback", () => {
    const { call, names } = setUp();
    call((tx) => {
      insert(tx, "Braga").pluck().get();
      tx.sql`WITH n AS (SELECT 1) ${insert(tx, "Faro")}`.run();
      tx.batch([insert(tx, "Porto")]);
      codeOf(() => tx.transaction(() => [insert(tx, "Faro"), insert(tx, "Tomar")][0]?.run()));
      tx.sql`SELECT 1`;
    });
    expect(names()).toEqual(["Braga", "Faro", "Porto"]);
  });
});

describe("a call that succeeds", () => {
  test("statements return the same results as in better-sqlite3", () => {
    const program = (tx: Pick<ProcedureTransaction, "prepare">) => {
      const insert = tx.prepare("INSERT INTO city (name, data) VALUES (:name, :data)");
      const select = tx.prepare("SELECT * FROM city WHERE id >= ? ORDER BY id");
      return [
        insert.run({ name: "Faro", data: Buffer.of(1, 2) }),
        codeOf(() => insert.run({ name: "Faro", data: null })),
        insert.run({ name: "Porto", data: 1.5 }),
        tx.prepare("UPDATE city SET data = data").run(),
        tx.prepare("INSERT INTO city (name) VALUES ('a'), ('b') RETURNING name").get(),
        [select.get(1), select.get(9), select.all([2]), [...select.iterate(2)]],
        [select.pluck().all(1), select.raw().get(2)],
        select.raw().safeIntegers().get(2),
        tx
          .prepare("SELECT ?, changes(), last_insert_rowid()")
          .raw()
          .safeIntegers()
          .get(2n ** 62n),
        tx
          .prepare(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n",
          )
          .get(),
        codeOf(() => tx.prepare("SELECT * FROM nowhere").all()),
      ];
    };
    const { leader, call } = setUp();
    const control = new Database(":memory:").exec(SCHEMA) as unknown as ProcedureTransaction;
    expect(returned(call(program))).toStrictEqual(program(control));
    expectSameOnFollowers(leader);
  });

  test("only writes are logged, and followers compute the same time and random values", () => {
    const { leader, call } = setUp();
    call((tx) => {
      const drawn = tx.prepare("SELECT random()").pluck().get();
      for (let count = 0; count < 3; count += 1) {
        tx.prepare("INSERT INTO city (name, data) VALUES (random() || datetime(), ?)").run(
          drawn ?? 0,
        );
      }
    });
    expect(actionOf(leader.log.at(-1), "transaction")).toMatchObject({
      procedure: "run",
      steps: { length: 3 },
    });
    expectSameOnFollowers(leader);
  });

  test("a savepoint undoes only its own changes when its function throws", () => {
    const { leader, call, names } = setUp();
    call((tx) => {
      tx.transaction(() => tx.prepare(INSERT).run("kept"));
      codeOf(() =>
        tx.transaction(() => {
          tx.exec("INSERT INTO city (name) VALUES ('undone'); DELETE FROM city WHERE id = 1");
          tx.prepare(INSERT).run("undone");
        }),
      );
    });
    expect(names()).toEqual(["kept"]);
    expectSameOnFollowers(leader);
  });

  test("full-text commands can be committed and rolled back", () => {
    const { leader, call } = setUp(`${SCHEMA}; CREATE VIRTUAL TABLE note USING fts5(text)`);
    const write = (tx: ProcedureTransaction) => {
      tx.exec(
        "INSERT INTO note VALUES ('a'); INSERT INTO note(note, rank) VALUES ('automerge', 2)",
      );
      return tx.prepare("SELECT count(*) FROM note('a')").pluck().get();
    };
    failureOf(call((tx) => [write(tx), JSON.parse("")]));
    expect(returned(call(write))).toBe(1);
    expectSameOnFollowers(leader);
  });
});

describe("a call that is sent twice", () => {
  test("a new leader without the procedure returns the stored result", () => {
    const { leader, call, names } = setUp();
    const request = { session: leader.openSession(), sequence: 1 };
    const first = returned(call((tx) => [tx.prepare(INSERT).run("Faro"), 1n], request));
    leader.reopen();
    expect(returned(leader.execute(CALL, request))).toStrictEqual(first);
    expect(names()).toEqual(["Faro"]);
  });

  test("a delayed first attempt cannot write after the retry has only read", () => {
    const { leader, call, names } = setUp();
    const request = { session: leader.openSession(), sequence: 1 };
    const claim: ProcedureFunction = (tx) => {
      const city = tx.prepare("SELECT id FROM city").get();
      return city === undefined ? 0 : tx.prepare("DELETE FROM city").run().changes;
    };
    expect(call(claim).kind).toBe("answer");
    expect(returned(call(claim, request, asResent(CALL)))).toBe(0);
    leader.run(INSERT, ["Faro"]);
    expect(returned(call(claim, request))).toBe(0);
    expect(names()).toEqual(["Faro"]);
    expectSameOnFollowers(leader);
  });
});

describe("a call that fails", () => {
  const limits = { ...DEFAULT_LIMITS, requestBytes: 2_000 };
  const swallow = (sql: string, ...args: never[]): ProcedureFunction => {
    return (tx) => void codeOf(() => tx.prepare(sql).run(...args));
  };
  const fail = (error: unknown) => () => {
    throw error;
  };

  test.for<[string, ProcedureFunction, string, RegExp]>([
    ["throws a string", fail("no funds"), "PROCEDURE_FAILED", /^no funds$/],
    ["throws an unprintable value", fail(Object.create(null)), "PROCEDURE_FAILED", /converted/],
    ["throws a BalsaError", fail(new BalsaError("NOT_LEADER", "x")), "PROCEDURE_FAILED", /^x$/],
    [
      "violates a constraint",
      (tx) => tx.prepare(INSERT).run("a"),
      "SQLITE_CONSTRAINT_UNIQUE",
      /name/,
    ],
    ["returns a promise", async () => {}, "REFUSED", /must be synchronous/],
    [
      "awaits in a savepoint",
      (tx) => void tx.transaction(async () => {}),
      "REFUSED",
      /synchronous/,
    ],
    ["returns a Map", () => new Map(), "INVALID_ARGUMENT", /result of run .* Map/],
    ["returns too much", () => "x".repeat(1_950), "LIMIT_EXCEEDED", /requestBytes/],
    ["ignores a refused schema change", swallow("DROP TABLE city"), "REFUSED", /in a procedure/],
    ["ignores a refused COMMIT", swallow("COMMIT"), "REFUSED", /COMMIT/],
    [
      "ignores a bad parameter",
      swallow(INSERT, undefined as never),
      "INVALID_ARGUMENT",
      /undefined/,
    ],
    [
      "ignores a limit",
      swallow(INSERT, "x".repeat(1_920) as never),
      "LIMIT_EXCEEDED",
      /transaction/,
    ],
    [
      "reads rows from a write",
      (tx) => codeOf(() => tx.prepare(INSERT).get("b")),
      "REFUSED",
      /run\(\)/,
    ],
  ])("a procedure that %s changes nothing", ([, procedure, code, message]) => {
    const { leader, call, names } = setUp(SCHEMA, { limits });
    const outcome = call((tx) => {
      tx.prepare(INSERT).run("a");
      return procedure(tx);
    });
    expect(failureOf(outcome)).toMatchObject({ code, message: expect.stringMatching(message) });
    expect([names(), leader.log.length]).toEqual([[], 1]);
  });

  test("the failure has the name, code and location of the thrown error", () => {
    const error = Object.assign(new RangeError("no funds"), { code: 42 });
    expect(failureOf(setUp().call(fail(error))).facts).toEqual({
      procedure: "run",
      name: "RangeError",
      code: "42",
      location: expect.stringContaining("procedures.test.ts"),
    });
  });

  test("a deferred foreign key is checked when the procedure returns", () => {
    const child = "CREATE TABLE street (city REFERENCES city DEFERRABLE INITIALLY DEFERRED)";
    const { call } = setUp(`${SCHEMA}; ${child}`);
    const outcome = call((tx) => tx.exec("INSERT INTO street VALUES (1)"));
    expect(failureOf(outcome).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  });

  test("catching the error of INSERT OR ROLLBACK does not revive the transaction", () => {
    const { call } = setUp();
    const outcome = call((tx) => {
      const insert = tx.prepare("INSERT OR ROLLBACK INTO city (name) VALUES (?)");
      for (const name of ["a", "a", "b"]) codeOf(() => insert.run(name));
    });
    expect(outcome.kind).toBe("broken");
  });

  test("catching every error does not keep a row that Balsa rejected on the fast path", () => {
    const { leader, call, names } = setUp();
    const sql = "INSERT INTO city (id, name) VALUES (?, ?)";
    for (const id of [1, 2]) leader.run(sql, [id, `${id}`]);
    const outcome = call(swallow(sql, (2n ** 63n - 1n) as never, "last" as never));
    expect(failureOf(outcome).code).toBe("REFUSED");
    expect(names()).toEqual(["1", "2"]);
  });

  test("a full disk fails a call that inserts, but not a call that deletes", () => {
    const { leader, call } = setUp();
    leader.run(INSERT, ["Faro"]);
    leader.core.space.setLimit({ bytes: 0, reason: "the disk is full" });
    expect(failureOf(call(swallow(INSERT, "Porto" as never))).code).toBe("NO_SPACE");
    expect(call(swallow("DELETE FROM city")).kind).toBe("proposal");
  });

  test("a statement that was kept from an earlier call is refused", () => {
    const { call, names } = setUp();
    let kept: ReturnType<ProcedureTransaction["prepare"]> | undefined;
    const procedure: ProcedureFunction = (tx) => {
      kept ??= tx.prepare("INSERT INTO city (name) VALUES (random())");
      codeOf(() => kept?.run());
    };
    call(procedure);
    expect(failureOf(call(procedure)).message).toMatch(/from an earlier call/);
    expect(names()).toHaveLength(1);
  });

  test.for(["nothing", "constructor", "__proto__"])("the name %s is unknown", (name) => {
    const outcome = setUp().leader.execute(encodeCall(name, [], Infinity));
    expect(failureOf(outcome)).toMatchObject({
      code: "NO_SUCH_PROCEDURE",
      facts: { procedure: name },
    });
  });

  test("a batch with both a call and statements is rejected in either order", () => {
    const { call, names } = setUp();
    const statements = encodeBatch([{ sql: INSERT, args: ["a"] }]);
    for (const parts of [
      [CALL, statements],
      [statements, CALL],
    ]) {
      expect(failureOf(call(() => {}, {}, Buffer.concat(parts))).code).toBe("INVALID_ARGUMENT");
    }
    expect(names()).toEqual([]);
  });
});
