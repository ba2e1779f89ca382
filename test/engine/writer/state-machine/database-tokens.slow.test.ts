/**
 * Tests how the writer stores the tokens for one database, and how the writer and the readers check
 * them.
 */

import { readFileSync } from "node:fs";
import { expect, onTestFinished, test } from "vitest";
import { DatabaseReaders } from "../../../../src/engine/reader/database-readers.ts";
import { catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import type { DatabaseToken } from "../../../../src/model/database-tokens.ts";
import { databaseTokenSetting, tokenSetting } from "../../../../src/model/users.ts";
import { hashToken } from "../../../../src/tls/token.ts";
import { decodeCatalogAnswer, encodeCatalogChange } from "../../../../src/wire/catalog-codec.ts";
import { OpenSessionResponseCodec } from "../../../../src/wire/generated/codecs.ts";
import { encodeStatement } from "../../../../src/wire/statement-codec.ts";
import { failureOf, openCore, TestLeader } from "../../support/engine-harness.ts";
import { filesOf } from "../../support/named-harness.ts";

const INSERT = [{ sql: "INSERT INTO t VALUES (1)" }];
const SELECT = encodeStatement({ sql: "SELECT * FROM t" });
const ACME: DatabaseToken = {
  sha256: hashToken("a"),
  database: "acme",
  role: "write",
  expiresMs: 0,
  createdMs: 0,
};
const OTHER: DatabaseToken = { ...ACME, sha256: hashToken("b"), database: "other" };

function create(leader: TestLeader, name: string): void {
  leader.execute(encodeCatalogChange({ verb: "create", name }));
  leader.script("CREATE TABLE t (n)", { writeOptions: { database: name } });
}

function add(leader: TestLeader, token: DatabaseToken) {
  const { name, value } = databaseTokenSetting(token);
  return leader.set(name, value);
}

function leaderWithTokens(): TestLeader {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (n)");
  for (const token of [ACME, OTHER]) {
    create(leader, token.database);
    add(leader, token);
  }
  leader.commit();
  return leader;
}

function as({ sha256, database: own }: DatabaseToken, database = own) {
  return { user: `database:${own}`, token: sha256, writeOptions: { database } };
}

function readersOf(path: string): DatabaseReaders {
  const readers = new DatabaseReaders({ path });
  onTestFinished(() => readers.close());
  return readers;
}

function tokensIn(path: string, ...keys: string[]): DatabaseToken[] {
  return decodeCatalogAnswer(readersOf(path).readCatalog({ subject: "tokens", keys }).bytes);
}

test("token hashes are in no file that a client's SQL opens, even after ANALYZE", () => {
  const leader = leaderWithTokens();
  leader.exec("ANALYZE");
  leader.commit();
  leader.core.close();
  const files = [catalogPath(leader.path), ...filesOf(leader.path).values()];
  const withHash = files.filter((file) => readFileSync(file).includes(ACME.sha256));
  expect(withHash).toEqual([catalogPath(leader.path)]);
});

test("the writer executes a token's requests only in its own database", () => {
  const leader = leaderWithTokens();
  expect(leader.batch(INSERT, as(ACME)).kind).toBe("proposal");
  const drop = encodeCatalogChange({ verb: "drop", name: "other" });
  const setting = { kind: "setting", setting: { name: "foreign_keys", value: "off" } } as const;
  const outcomes = [
    ...["other", "unknown", "main"].flatMap((name) => [
      leader.batch(INSERT, as(ACME, name)),
      leader.transact("begin", as(ACME, name)),
      leader.transact("openSession", as(ACME, name)),
      leader.execute(drop, as(ACME, name)),
    ]),
    leader.batch(INSERT, { user: "database:acme", token: ACME.sha256 }),
    leader.execute(drop, as(ACME)),
    leader.transact(setting, as(ACME)),
  ];
  const failures = new Set(outcomes.map((outcome) => JSON.stringify(failureOf(outcome))));
  expect([...failures]).toEqual([expect.stringContaining("PERMISSION_DENIED")]);
});

test("a queued write is rejected if its token is read-only, expired, removed or for another database", () => {
  const leader = leaderWithTokens();
  const reading = { ...ACME, sha256: hashToken("c"), role: "read" } as const;
  const expired = { ...ACME, sha256: hashToken("d"), expiresMs: 1 };
  for (const token of [reading, expired]) add(leader, token);
  leader.set(`token.${ACME.sha256}`, "");
  const codeOf = (token: DatabaseToken) => failureOf(leader.batch(INSERT, as(token))).code;
  expect(codeOf(reading)).toBe("PERMISSION_DENIED");
  for (const token of [expired, ACME, { ...OTHER, database: "acme" }])
    expect(codeOf(token)).toBe("UNAUTHENTICATED");
});

test("a token cannot use the session of a user in its database", () => {
  const leader = leaderWithTokens();
  const opened = leader.transact("openSession", { writeOptions: { database: "acme" } });
  if (opened.kind !== "proposal") throw new Error(opened.kind);
  const { session } = OpenSessionResponseCodec.decode(opened.result);
  const outcome = leader.batch(INSERT, { ...as(ACME), session, sequence: 1 });
  expect(failureOf(outcome).code).toBe("SESSION_EXPIRED");
});

test("a token does not reach a new database with the name of its dropped one", () => {
  const leader = leaderWithTokens();
  const readers = readersOf(leader.path);
  expect(readers.start(SELECT, "acme", ACME.sha256).done).toBe(true);
  leader.execute(encodeCatalogChange({ verb: "drop", name: "acme" }));
  expect(failureOf(leader.batch(INSERT, as(ACME))).code).toBe("UNAUTHENTICATED");
  create(leader, "acme");
  expect(failureOf(leader.batch(INSERT, as(ACME))).code).toBe("UNAUTHENTICATED");
  leader.commit();
  for (const statement of [SELECT, new Uint8Array(0)]) {
    for (const database of ["acme", "other", "main"])
      expect(() => readers.start(statement, database, ACME.sha256)).toThrow(/token was removed/);
  }
  expect(readers.start(SELECT, "other", OTHER.sha256).done).toBe(true);
});

test("a database has at most 8 tokens, and adding one again changes nothing", () => {
  const leader = leaderWithTokens();
  const numbered = (n: number) => ({ ...ACME, sha256: hashToken(`${n}`) });
  for (let n = 2; n <= 8; n += 1) expect(add(leader, numbered(n)).kind).toBe("proposal");
  expect(add(leader, ACME).kind).toBe("answer");
  expect(failureOf(add(leader, numbered(9))).message).toMatch(/limit of 8 tokens/);
  leader.set(`token.${ACME.sha256}`, "");
  expect(add(leader, numbered(9)).kind).toBe("proposal");
});

test.each([
  ["database:unknown 0 read", "NO_SUCH_DATABASE"],
  ["database:main 0 read", "REFUSED"],
  ["database:* 0 read", "REFUSED"],
  ["database:acme 0 admin", "REFUSED"],
  ["database:acme 0", "REFUSED"],
  ["database:acme NaN read", "REFUSED"],
])("the token setting %j fails with %s", (value, code) => {
  expect(failureOf(leaderWithTokens().set(`token.${hashToken("c")}`, value)).code).toBe(code);
});

test("a follower has the same tokens, and counts the same revocations", () => {
  const leader = leaderWithTokens();
  const kept = { ...OTHER, sha256: hashToken("c"), expiresMs: 4_000_000_000_000 };
  add(leader, kept);
  leader.execute(encodeCatalogChange({ verb: "drop", name: "acme" }));
  leader.set(`token.${OTHER.sha256}`, "");
  leader.set("user.ana", "read");
  leader.set("user.ana", "");
  leader.commit();
  const follower = leader.follower();
  for (const path of [leader.path, follower])
    expect(tokensIn(path, ACME.sha256, OTHER.sha256, "other")).toEqual([kept]);
  for (const { state } of [leader.core, openCore({ path: follower })])
    expect(state.settings.users).toEqual({ roles: {}, tokens: {}, revocations: 2 });
});

test("a dated token has its entry's time on every node, and keeps it if the request is repeated", () => {
  const leader = leaderWithTokens();
  const readers = readersOf(leader.path);
  const read = () =>
    decodeCatalogAnswer(readers.readCatalog({ subject: "tokens", keys: ["acme"] }).bytes);
  expect(read()).toEqual([ACME]);
  const dated = { ...ACME, sha256: "f".repeat(64), createdMs: 4_000_000_000_000 };
  const settings = [
    databaseTokenSetting(dated),
    tokenSetting(hashToken("e"), { user: "admin", expiresMs: 0 }),
  ];
  for (const timeMs of [dated.createdMs, dated.createdMs + 1])
    for (const setting of settings) {
      leader.transact({ kind: "setting", setting: { ...setting, isDated: true } }, { timeMs });
      leader.commit();
    }
  expect(read()).toEqual([ACME, dated]);
  const follower = leader.follower();
  expect(tokensIn(follower, "acme")).toEqual([ACME, dated]);
  for (const { state } of [leader.core, openCore({ path: follower })])
    expect(Object.values(state.settings.users.tokens)).toMatchObject([
      { createdMs: dated.createdMs },
    ]);
});

test("SQL can neither read nor list the table of tokens", () => {
  const leader = leaderWithTokens();
  for (const table of ["balsa_token", "'balsa_token'"])
    expect(leader.fail(`SELECT * FROM ${table}`).code).toBe("REFUSED");
  expect(leader.all("SELECT name FROM sqlite_schema")).toEqual([{ name: "t" }]);
});
