/**
 * Tests exactly-once writes: duplicates, late writes, session expiry and session limits must behave
 * identically on all nodes.
 */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { DEFAULT_SESSION_LIMITS } from "../../../../src/engine/writer/database/sessions.ts";
import {
  failureOf,
  freshPath,
  onlyResult,
  openCore,
  TestLeader,
  TIME_MS,
} from "../../support/engine-harness.ts";

const INSERT = [{ sql: "INSERT INTO t(a) VALUES (?) RETURNING id, random() AS r", args: [1] }];
const HOUR_MS = 3_600_000;

function leaderWithTable(options: ConstructorParameters<typeof TestLeader>[0] = {}): TestLeader {
  const leader = new TestLeader(options);
  leader.exec("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE)");
  return leader;
}

const rowsOf = (leader: TestLeader) => leader.all("SELECT count(*) AS n FROM t")[0]?.["n"];

test("sessions are numbered consecutively from 1, even across a restart", () => {
  const leader = leaderWithTable();
  expect([leader.openSession(), leader.openSession()]).toStrictEqual([1, 2]);
  leader.commit();
  leader.reopen();
  expect(leader.openSession()).toBe(3);
});

test("a session from another cluster is rejected even if both clusters have opened the same number of sessions", () => {
  const [former, restored] = [leaderWithTable(), leaderWithTable()];
  const session = former.openSession(TIME_MS, 123_456_789);
  const other = restored.openSession(TIME_MS, 987_654_321);
  const late = restored.batch(INSERT, { session, sequence: 50, acknowledgedThrough: 49 });
  expect(failureOf(late).code).toBe("SESSION_EXPIRED");
  expect(restored.batch(INSERT, { session: other, sequence: 1 }).kind).toBe("proposal");
  expect(restored.openSession(TIME_MS, 5)).toBe(other + 1);
  restored.commit();
  restored.follower();
});

test("a duplicate in the same SQLite transaction returns the original response and changes nothing", () => {
  const leader = leaderWithTable();
  const session = leader.openSession();
  const first = leader.batch(INSERT, { session, sequence: 1 });
  const again = leader.batch(INSERT, { session, sequence: 1, seed: 999 });
  expect(again.kind).toBe("answer");
  expect(onlyResult(again)).toStrictEqual(onlyResult(first));
  expect(rowsOf(leader)).toBe(1);
  expect(leader.log).toHaveLength(3);
});

test("a duplicate returns the original response after a commit, after a restart and on another node", () => {
  const leader = leaderWithTable();
  const session = leader.openSession();
  const first = leader.batch(INSERT, { session, sequence: 1 });
  leader.commit();
  expect(leader.batch(INSERT, { session, sequence: 1 })).toMatchObject({
    kind: "answer",
    index: 3,
  });
  leader.reopen();
  const again = leader.batch(INSERT, { session, sequence: 1 });
  expect(again).toMatchObject({ kind: "answer", index: 3 });
  expect(onlyResult(again)).toStrictEqual(onlyResult(first));

  const follower = openCore({ path: freshPath() });
  follower.apply(leader.log);
  const successor = new TestLeader({ path: leader.follower() });
  expect(onlyResult(successor.batch(INSERT, { session, sequence: 1 }))).toStrictEqual(
    onlyResult(first),
  );
  expect(rowsOf(successor)).toBe(1);
});

test("an uncommitted write is executed again when it is retried", () => {
  const leader = leaderWithTable();
  const session = leader.openSession();
  leader.commit();
  leader.batch(INSERT, { session, sequence: 1 });
  // The write is uncommitted and missing from the next writer's log.
  leader.log.length = 2;
  leader.reopen();
  expect(leader.batch(INSERT, { session, sequence: 1 }).kind).toBe("proposal");
});

test("writes are accepted in any order, but are rejected once their responses have been acknowledged", () => {
  const leader = leaderWithTable();
  const session = leader.openSession();
  const write = (sequence: number, acknowledgedThrough = 0) =>
    leader.batch([{ sql: "INSERT INTO t(a) VALUES (?)", args: [sequence] }], {
      session,
      sequence,
      acknowledgedThrough,
    });
  expect(write(3).kind).toBe("proposal");
  expect(write(1).kind).toBe("proposal");
  expect(write(2, 1).kind).toBe("proposal");
  expect(failureOf(write(1)).code).toBe("SEQUENCE_EXPIRED");
  expect(write(2).kind).toBe("answer");
  expect(write(3).kind).toBe("answer");
  // A write whose sequence number was acknowledged before it arrived is rejected.
  expect(write(9, 8).kind).toBe("proposal");
  expect(failureOf(write(5))).toMatchObject({ code: "SEQUENCE_EXPIRED", outcome: "unknown" });
  expect(write(10, 8).kind).toBe("proposal");
});

test("a failed write can be retried with the same sequence number", () => {
  const leader = leaderWithTable();
  const session = leader.openSession();
  const insert = (a: number) =>
    leader.batch([{ sql: "INSERT INTO t(a) VALUES (?)", args: [a] }], { session, sequence: 2 });
  leader.run("INSERT INTO t(a) VALUES (5)");
  expect(failureOf(insert(5)).code).toBe("SQLITE_CONSTRAINT_UNIQUE");
  expect(insert(6).kind).toBe("proposal");
  expect(insert(5).kind).toBe("answer");
});

test("the results of reads are not stored in the session", () => {
  const leader = leaderWithTable();
  const session = leader.openSession();
  const read = [{ sql: "SELECT count(*) AS n FROM t" }];
  expect(onlyResult(leader.batch(read, { session, sequence: 1 })).rows).toEqual([{ n: 0 }]);
  leader.run("INSERT INTO t(a) VALUES (1)");
  expect(onlyResult(leader.batch(read, { session, sequence: 1 })).rows).toEqual([{ n: 1 }]);
});

test.each([
  ["an unknown session", { session: 77, sequence: 1 }, "SESSION_EXPIRED"],
  ["no sequence number", { session: 1, sequence: 0 }, "INVALID_ARGUMENT"],
  [
    "an acknowledgment of its own response",
    { session: 1, sequence: 3, acknowledgedThrough: 3 },
    "INVALID_ARGUMENT",
  ],
])("a write with %s is rejected without being executed", (_what, request, code) => {
  const leader = leaderWithTable();
  leader.openSession();
  expect(failureOf(leader.batch(INSERT, request)).code).toBe(code);
  expect(rowsOf(leader)).toBe(0);
});

describe("expiry", () => {
  test("a session expires one hour of log time after its last write", () => {
    const leader = leaderWithTable();
    const session = leader.openSession();
    const write = (sequence: number, timeMs: number) =>
      leader.batch(
        INSERT.map(({ sql }) => ({ sql, args: [sequence] })),
        { session, sequence, timeMs },
      );
    expect(write(1, TIME_MS + HOUR_MS).kind).toBe("proposal");
    expect(write(2, TIME_MS + 2 * HOUR_MS).kind).toBe("proposal");
    expect(failureOf(write(3, TIME_MS + 3 * HOUR_MS + 1)).code).toBe("SESSION_EXPIRED");
    expect(rowsOf(leader)).toBe(2);
    // The log time of a failed request does not count.
    expect(write(3, TIME_MS + 2 * HOUR_MS + 1).kind).toBe("proposal");
  });

  test("an expired session's row is deleted when another session is opened", () => {
    const leader = leaderWithTable();
    leader.openSession();
    leader.openSession(TIME_MS + HOUR_MS + 1);
    leader.commit();
    const ids = (path: string) => {
      const database = new Database(path, { readonly: true });
      const rows = database.prepare("SELECT id FROM balsa_session").pluck().all();
      database.close();
      return rows;
    };
    expect(ids(leader.path)).toStrictEqual([2]);
    expect(ids(leader.follower())).toStrictEqual([2]);
  });

  test("log time does not decrease when the clock runs backwards", () => {
    const leader = leaderWithTable();
    const at = (timeMs: number) =>
      leader.run("INSERT INTO t(a) VALUES (unixepoch('subsec')) RETURNING a", [], { timeMs })
        .rows[0]?.["a"];
    const [first, second] = [at(TIME_MS + 5000), leader.fail("INSERT INTO t(a) SELECT a FROM t")];
    expect([first, second.code]).toStrictEqual([
      (TIME_MS + 5000) / 1000,
      "SQLITE_CONSTRAINT_UNIQUE",
    ]);
    const outcome = leader.run("SELECT unixepoch('subsec') AS a", [], { timeMs: TIME_MS });
    expect(outcome.rows).toStrictEqual([{ a: (TIME_MS + 5000) / 1000 }]);
    leader.commit();
    expect(leader.core.state.timeMs).toBe(TIME_MS + 5000);
    leader.reopen();
    expect(leader.core.state.timeMs).toBe(TIME_MS + 5000);
  });

  test("the least recently used session is evicted when the session limit is reached", () => {
    const sessionLimits = { ...DEFAULT_SESSION_LIMITS, sessions: 2 };
    const leader = leaderWithTable({ sessionLimits });
    const [one, two] = [leader.openSession(), leader.openSession()];
    leader.batch(INSERT, { session: one, sequence: 1, timeMs: TIME_MS + 1 });
    const three = leader.openSession(TIME_MS + 2);
    const write = (session: number) =>
      leader.batch([{ sql: "UPDATE t SET a = a" }], { session, sequence: 2 });
    expect(failureOf(write(two)).code).toBe("SESSION_EXPIRED");
    expect([write(one).kind, write(three).kind]).toStrictEqual(["proposal", "proposal"]);
  });
});

describe("a session whose responses are not acknowledged", () => {
  const update = [{ sql: "UPDATE t SET a = a" }];
  const large = [{ sql: "INSERT INTO t(a) VALUES (random()) RETURNING hex(zeroblob(300))" }];

  test("a write that is too far ahead of the last acknowledged write is rejected", () => {
    const sessionLimits = { ...DEFAULT_SESSION_LIMITS, remembered: 3 };
    const leader = leaderWithTable({ sessionLimits });
    const session = leader.openSession();
    const write = (sequence: number, acknowledgedThrough = 0) =>
      leader.batch(update, { session, sequence, acknowledgedThrough });
    for (const sequence of [1, 2, 3]) expect(write(sequence).kind).toBe("proposal");
    const refusal = { code: "LIMIT_EXCEEDED", facts: { limit: "remembered", value: "3" } };
    expect(failureOf(write(4))).toMatchObject(refusal);
    expect(failureOf(write(2 ** 50, 1))).toMatchObject(refusal);
    expect(write(4, 1).kind).toBe("proposal");
    expect(write(2 ** 50, 2 ** 50 - 1).kind).toBe("proposal");
    expect(failureOf(write(5, 4)).code).toBe("SEQUENCE_EXPIRED");
  });

  test("while stored responses are at their size limit, only the oldest outstanding write is accepted", () => {
    const sessionLimits = { ...DEFAULT_SESSION_LIMITS, rememberedBytes: 1000 };
    const leader = leaderWithTable({ sessionLimits });
    const session = leader.openSession();
    const write = (sequence: number, acknowledgedThrough = 0) =>
      leader.batch(large, { session, sequence, acknowledgedThrough });
    expect([write(2).kind, write(3).kind]).toStrictEqual(["proposal", "proposal"]);
    const refusal = {
      code: "OVERLOADED",
      outcome: "not-applied",
      facts: { limit: "rememberedBytes", value: "1000" },
    };
    expect(failureOf(write(4))).toMatchObject(refusal);
    expect(rowsOf(leader)).toBe(2);
    expect(write(1).kind).toBe("proposal");
    expect(failureOf(write(4))).toMatchObject(refusal);
    // The rejected sequence number can be reused.
    expect(write(4, 3).kind).toBe("proposal");
  });

  test("a write is rejected if its response alone exceeds the limit", () => {
    const sessionLimits = { ...DEFAULT_SESSION_LIMITS, rememberedBytes: 500 };
    const leader = leaderWithTable({ sessionLimits });
    const session = leader.openSession();
    expect(failureOf(leader.batch(large, { session, sequence: 1 })).code).toBe("LIMIT_EXCEEDED");
    expect(rowsOf(leader)).toBe(0);
  });

  test("a COMMIT writes only the new responses to disk", () => {
    const leader = leaderWithTable();
    const session = leader.openSession();
    const write = (sequence: number, length: number) =>
      leader.run("INSERT INTO t(a) VALUES (?) RETURNING hex(zeroblob(?))", [sequence, length], {
        session,
        sequence,
      });
    for (let i = 1; i <= 300; i++) write(i, i % 3 === 0 ? 8_000 : 20);
    leader.commit();
    leader.core.checkpoint();
    for (let i = 301; i <= 310; i++) {
      write(i, 20);
      leader.commit();
    }
    // Each commit writes a few pages and the open block, whereas all responses together take 1.6
    // MB.
    expect(leader.core.walSize().uncopied).toBeLessThan(10 * 64 * 1024);
  });
});

test("the total size of all sessions' responses is limited, even across a restart", () => {
  const sessionLimits = { ...DEFAULT_SESSION_LIMITS, allRememberedBytes: 4_000 };
  const leader = leaderWithTable({ sessionLimits });
  const large = [{ sql: "INSERT INTO t(a) VALUES (random()) RETURNING hex(zeroblob(500))" }];
  const sessions = Array.from({ length: 6 }, () => leader.openSession());
  const write = (session: number, sequence: number, acknowledgedThrough = 0) => {
    leader.timeMs += 1;
    return leader.batch(large, { session, sequence, acknowledgedThrough });
  };
  const ends: string[] = [];
  for (const session of sessions) {
    write(session, 1);
    if (session === 3) {
      leader.commit();
      leader.core.close();
      leader.core = openCore({ path: leader.path, sessionLimits });
    }
    // Acknowledged responses do not count.
    if (session <= 2) write(session, 2, 1);
  }
  const small = [{ sql: "UPDATE t SET a = a" }];
  for (const session of sessions) {
    const outcome = leader.batch(small, { session, sequence: 3, timeMs: leader.timeMs });
    ends.push(outcome.kind === "failure" ? outcome.failure.code : outcome.kind);
  }
  const expired = Array.from({ length: 3 }, () => "SESSION_EXPIRED");
  expect(ends).toStrictEqual([...expired, "proposal", "proposal", "proposal"]);
});

test("larger-than-average sessions are evicted before smaller ones", () => {
  const sessionLimits = { ...DEFAULT_SESSION_LIMITS, allRememberedBytes: 40_000 };
  const leader = leaderWithTable({ sessionLimits });
  const write = (session: number, sequence: number, bytes: number) => {
    leader.timeMs += 1;
    const sql = "INSERT INTO t(a) VALUES (random()) RETURNING hex(zeroblob(?))";
    return leader.batch([{ sql, args: [bytes] }], { session, sequence });
  };
  const small = Array.from({ length: 10 }, () => leader.openSession());
  for (const session of small) write(session, 1, 1);
  const large = Array.from({ length: 5 }, () => leader.openSession());
  for (let sequence = 1; sequence <= 9; sequence++) {
    for (const session of large) write(session, sequence, 1_000);
  }
  expect(small.map((session) => write(session, 2, 1).kind)).toStrictEqual(
    small.map(() => "proposal"),
  );
  leader.commit();
});

test("the session table is identical regardless of commit boundaries and returns the original responses", () => {
  const leader = leaderWithTable();
  const sessions = [leader.openSession(), leader.openSession(), leader.openSession()];
  const lengths = [1, 40, 900, 3_000, 9_000];
  const answers = new Map<string, unknown>();
  for (let i = 1; i <= 40; i++) {
    // Swap each pair of sequence numbers.
    const sequence = i % 2 === 0 ? i - 1 : i + 1;
    const timeMs = TIME_MS + i * 10;
    for (const session of sessions) {
      const acknowledgedThrough = Math.max(0, i - 4 - ((session * i) % 50));
      const length = lengths[(i * session) % 5] ?? 0;
      const sql = `INSERT INTO t(a) VALUES (random()) RETURNING a, hex(zeroblob(${length}))`;
      const outcome = leader.batch([{ sql }], { session, sequence, acknowledgedThrough, timeMs });
      answers.set(`${session} ${sequence}`, onlyResult(outcome));
    }
    if (i % 7 === 0) leader.commit();
    if (i % 17 === 0) leader.reopen();
  }
  leader.commit();
  const remembered = (path: string) => {
    const database = new Database(path, { readonly: true });
    const all = database.prepare("SELECT *, hex(answers) AS answers FROM balsa_session").all();
    database.close();
    return all;
  };
  expect(remembered(leader.path).length).toBeGreaterThan(15);
  for (const size of [7, 1000]) {
    const path = leader.follower(() => size);
    expect(remembered(path)).toStrictEqual(remembered(leader.path));
    const successor = new TestLeader({ path });
    for (const session of sessions) {
      for (let sequence = 1; sequence <= 40; sequence++) {
        const again = successor.batch(INSERT, { session, sequence, timeMs: TIME_MS + 400 });
        if (again.kind !== "answer") expect(failureOf(again).code).toBe("SEQUENCE_EXPIRED");
        else expect(onlyResult(again)).toStrictEqual(answers.get(`${session} ${sequence}`));
      }
      const last = successor.batch(INSERT, { session, sequence: 40, timeMs: TIME_MS + 400 });
      expect(last.kind).toBe("answer");
    }
  }
});

describe("the order of a session's writes", () => {
  function ordered() {
    const leader = leaderWithTable();
    const session = leader.openSession();
    const numbers = (sequence: number) => ({ session, sequence, follows: sequence - 1 });
    const write = (sequence: number, sql = `INSERT INTO t(a) VALUES (${sequence})`) =>
      leader.batch([{ sql }], numbers(sequence));
    return { leader, numbers, write };
  }

  test("a write is refused until the write that it follows has run, also after a restart", () => {
    const { leader, write } = ordered();
    write(1);
    leader.commit();
    leader.reopen();
    expect(failureOf(write(3)).code).toBe("OUT_OF_ORDER");
    expect([write(2).kind, write(3).kind]).toEqual(["proposal", "proposal"]);
  });

  test.each(["INSERT INTO t(a) VALUES (1)", "SELECT 1", "ATTACH 'x' AS x"])(
    "a write can follow one that has no log entry: %s",
    (sql) => {
      const { write } = ordered();
      write(1);
      expect(write(2, sql).kind).not.toBe("proposal");
      expect(write(3).kind).toBe("proposal");
    },
  );

  test("no write follows one that its client resends after creating the blob tables", () => {
    const { leader, write } = ordered();
    leader.exec("CREATE TABLE pet (picture REFERENCES db_blob)");
    write(1, "INSERT INTO pet VALUES (NULL)");
    expect(failureOf(write(2)).code).toBe("OUT_OF_ORDER");
  });

  test("a write that has failed does not take effect when it is resent after a later one", () => {
    const { leader, write } = ordered();
    const duplicate = "INSERT INTO t(a) VALUES (1)";
    write(1);
    write(2, duplicate);
    write(3);
    expect(failureOf(write(2, duplicate)).code).toBe("SQLITE_CONSTRAINT_UNIQUE");
    write(4, "DELETE FROM t WHERE a = 1");
    expect(write(2, duplicate)).toMatchObject({ failure: { code: "TRANSACTION_ABORTED" } });
    leader.commit();
    expect(leader.all("SELECT a FROM t")).toEqual([{ a: 3 }]);
    leader.follower();
  });

  test("a write follows a transaction that its client has rolled back, but not one that was aborted", () => {
    const { leader, numbers, write } = ordered();
    leader.transact("begin", numbers(1));
    leader.transact("rollback", { ...numbers(1), session: 0 });
    expect(failureOf(write(2)).code).toBe("OUT_OF_ORDER");
    leader.transact("begin", numbers(1));
    leader.transact("rollback", numbers(1));
    expect(write(2).kind).toBe("proposal");
  });

  test("writes that do not ask for an order run as they arrive", () => {
    const { leader, numbers } = ordered();
    const write = (sequence: number) =>
      leader.batch([{ sql: "DELETE FROM t" }], { ...numbers(sequence), follows: undefined }).kind;
    expect([write(2), write(1)]).toEqual(["proposal", "proposal"]);
  });
});
