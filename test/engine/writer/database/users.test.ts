/**
 * Tests the per-user checks that the writer makes when it executes a request, and which entries
 * carry a seed.
 */

import { expect, test } from "vitest";
import { decodeCommand } from "../../../../src/wire/log-codec.ts";
import {
  expectSameOnFollowers,
  failureOf,
  leaderWithSchema,
} from "../../support/engine-harness.ts";

const INSERT = [{ sql: "INSERT INTO t VALUES (1)" }];

function leaderWithUsers() {
  const leader = leaderWithSchema("CREATE TABLE t (a)");
  leader.set("user.ana", "write");
  leader.set("user.eva", "write");
  return leader;
}

test("a session cannot be used by another user, even after a restart", () => {
  const leader = leaderWithUsers();
  const first = leader.openSession();
  leader.transact("openSession", { user: "ana" });
  for (const sequence of [1, 2]) {
    for (const session of [first, first + 1]) {
      const foreign = { session, sequence, user: "eva" };
      expect(failureOf(leader.batch(INSERT, foreign)).code).toBe("SESSION_EXPIRED");
      expect(failureOf(leader.transact("begin", foreign)).code).toBe("SESSION_EXPIRED");
      expect(failureOf(leader.transact("resolveTransaction", foreign)).code).toBe(
        "SESSION_EXPIRED",
      );
    }
    expect(leader.batch(INSERT, { session: first + 1, sequence, user: "ana" }).kind).toBe(
      "proposal",
    );
    leader.commit();
    leader.reopen();
  }
  expectSameOnFollowers(leader);
});

test.each(["", "read"])(
  "a queued write is rejected if its user's role has changed to %j",
  (role) => {
    const leader = leaderWithUsers();
    leader.set("user.ana", role);
    const asAna = { user: "ana" };
    for (const outcome of [leader.batch(INSERT, asAna), leader.transact("begin", asAna)]) {
      expect(failureOf(outcome)).toMatchObject({
        code: "PERMISSION_DENIED",
        outcome: "not-applied",
      });
    }
  },
);

test("a queued write is rejected if its token has been removed", () => {
  const leader = leaderWithUsers();
  const withToken = { user: "ana", token: "a".repeat(64) };
  leader.set(`token.${withToken.token}`, "ana 0");
  expect(leader.batch(INSERT, withToken).kind).toBe("proposal");
  expect(Buffer.from(leader.log.at(-1)?.payload ?? []).includes(withToken.token)).toBe(false);
  leader.set(`token.${withToken.token}`, "");
  for (const outcome of [leader.batch(INSERT, withToken), leader.transact("begin", withToken)]) {
    expect(failureOf(outcome)).toMatchObject({ code: "UNAUTHENTICATED", outcome: "not-applied" });
  }
});

test("a queued write is rejected if its token has expired", () => {
  const leader = leaderWithUsers();
  const withToken = { user: "ana", token: "a".repeat(64) };
  leader.set(`token.${withToken.token}`, "ana 1");
  expect(failureOf(leader.batch(INSERT, withToken))).toMatchObject({ code: "UNAUTHENTICATED" });
});

test("a settings change is rejected unless its user is an administrator at execution time", () => {
  const leader = leaderWithUsers();
  leader.commit();
  const promote = { kind: "setting", setting: { name: "user.ana", value: "admin" } } as const;
  expect(failureOf(leader.transact(promote, { user: "ana" })).code).toBe("PERMISSION_DENIED");
  expect(leader.transact(promote, { user: "admin" }).kind).toBe("proposal");
});

test("only log entries that use random values include a seed", () => {
  const leader = leaderWithSchema("CREATE TABLE t (a DEFAULT (randomblob(8)))");
  const lastSeed = () => decodeCommand(leader.log.at(-1)!.payload).seed.length;
  // The third execution of a statement takes the fast path.
  for (let round = 0; round < 3; round += 1) {
    leader.run("INSERT INTO t DEFAULT VALUES");
    expect(lastSeed()).toBe(32);
    leader.run("INSERT INTO t VALUES (1)");
    expect(lastSeed()).toBe(0);
  }
  leader.transact("begin");
  leader.step("INSERT INTO t VALUES (random())");
  leader.step("INSERT INTO t VALUES (2)");
  leader.transact("commit");
  expect(lastSeed()).toBe(32);
  expectSameOnFollowers(leader);
});
