/** Tests how the writer stores and enforces the limits of a database. */

import { readFileSync, statfsSync } from "node:fs";
import { expect, onTestFinished, test } from "vitest";
import { stripForSeed } from "../../../../src/engine/shared/copies/export-database.ts";
import { decodeOutcome, encodeOutcome } from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import {
  openDatabaseFile,
  withDatabaseFile,
} from "../../../../src/engine/shared/sqlite/database-file.ts";
import { fileLimits } from "../../../../src/engine/shared/sqlite/file-limits.ts";
import { Catalog, catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import {
  type DatabaseLimitsChange,
  limitsInEffect,
  UntrustedDatabases,
} from "../../../../src/model/database-limits.ts";
import { databaseTokenSetting } from "../../../../src/model/users.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { fileSize } from "../../../../src/std/files.ts";
import { encodeCatalogChange, limitsChange } from "../../../../src/wire/catalog-codec.ts";
import { encodeBatch, encodeStatement } from "../../../../src/wire/statement-codec.ts";
import { failureOf, TestLeader } from "../../support/engine-harness.ts";
import {
  catchUp,
  change,
  contentsOf,
  filesOf,
  leaderWith,
  load,
  on,
  readersOf,
} from "../../support/named-harness.ts";

const MIB = 1024 * 1024;
const SHA256 = "a".repeat(64);
const TOKEN = on("a", { user: "database:a", token: SHA256 });
const ADD = "INSERT INTO big VALUES (zeroblob(?))";

function tenants(): TestLeader {
  const leader = leaderWith("a", "b");
  for (const name of ["main", "a", "b"]) leader.script("CREATE TABLE big (data)", on(name));
  const { name, value } = databaseTokenSetting({
    sha256: SHA256,
    database: "a",
    role: "write",
    expiresMs: 0,
  });
  leader.set(name, value);
  leader.commit();
  return leader;
}

/** Returns "ok", the name of the limit that was hit, or the code of another failure. */
function resultOf(outcome: ExecuteOutcome): string {
  return "failure" in outcome ? (outcome.failure.facts["limit"] ?? outcome.failure.code) : "ok";
}

function limit(
  leader: TestLeader,
  name: string,
  limits: DatabaseLimitsChange,
  request = {},
): string {
  return resultOf(leader.execute(encodeCatalogChange(limitsChange(name, limits)), request));
}

function add(leader: TestLeader, bytes: number, request = on("a")): string {
  return resultOf(leader.batch([{ sql: ADD, args: [bytes] }], request));
}

function expectReplicated(leader: TestLeader): void {
  leader.commit();
  expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
}

test("a database at its size limit rejects growth, and accepts it again after a deletion", () => {
  const leader = tenants();
  limit(leader, "a", { maxBytes: 5.5 * MIB });
  for (let count = 0; count < 5; count += 1) expect(add(leader, MIB)).toBe("ok");
  expect(leader.batch([{ sql: ADD, args: [MIB] }], on("a"))).toMatchObject({
    kind: "failure",
    failure: { code: "LIMIT_EXCEEDED", facts: { limit: "maxBytes", value: `${5.5 * MIB}` } },
  });
  expect(add(leader, 6 * MIB, on("b"))).toBe("ok");
  limit(leader, "a", { maxBytes: 2.5 * MIB });
  for (const rowid of [0, 1, 2, 3, 4])
    leader.run("DELETE FROM big WHERE rowid = ?", [rowid], TOKEN);
  expect(add(leader, MIB)).toBe("ok");
  expectReplicated(leader);
});

test("the fast path cannot exceed the size limit", () => {
  const leader = tenants();
  limit(leader, "a", { maxBytes: 3 * MIB });
  expect([1, 1, 4 * MIB].map((bytes) => add(leader, bytes))).toEqual(["ok", "ok", "maxBytes"]);
});

test("a deletion cannot store data through a trigger or its result, but can update a full-text index", () => {
  const leader = tenants();
  const run = (sql: string) => resultOf(leader.batch([{ sql }], TOKEN));
  leader.script(
    `INSERT INTO t VALUES (1); INSERT INTO big VALUES (1); CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('x');
     CREATE TRIGGER keep AFTER DELETE ON t BEGIN INSERT INTO big VALUES (zeroblob(2e6)); END`,
    TOKEN,
  );
  limit(leader, "a", { maxBytes: 1 });
  expect(run("DELETE FROM t")).toBe("maxBytes");
  expect(run("DELETE FROM big RETURNING zeroblob(2e6)")).toBe("maxBytes");
  expect(run("INSERT INTO f VALUES ('y')")).toBe("maxBytes");
  const withQuery = [{ sql: "DELETE FROM big" }, { sql: "SELECT zeroblob(2e6)" }];
  expect(resultOf(leader.execute(encodeBatch(withQuery, undefined, "continue"), TOKEN))).toBe(
    "maxBytes",
  );
  expect(run("DELETE FROM f")).toBe("ok");
});

/**
 * Executes the write that a proposal asks for, as the node does.
 * @returns the result of the first write
 */
function withFollowUp(leader: TestLeader, outcome: ExecuteOutcome): string {
  const piped = decodeOutcome(Buffer.concat(encodeOutcome(outcome)));
  if (piped.kind === "proposal" && piped.followUp !== undefined)
    expect(resultOf(leader.execute(piped.followUp, on("a")))).toBe("ok");
  return resultOf(outcome);
}

/** Fills `note` with 1.6 MB of distinct words, and lowers the limit far below that. */
function oversized(schema: string): TestLeader {
  const leader = tenants();
  const filled = leader.script(
    `CREATE TABLE note (id INTEGER PRIMARY KEY, body); INSERT INTO t VALUES (1000); ${schema};
     WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n WHERE i < 49999)
     INSERT INTO note SELECT i / 50, group_concat(hex(randomblob(16)), ' ') FROM n GROUP BY 1`,
    on("a"),
  );
  expect(resultOf(filled)).toBe("ok");
  limit(leader, "a", { maxBytes: MIB / 4 });
  return leader;
}

const fullText = (options: string, deletion = "") => `
  CREATE VIRTUAL TABLE "F x" USING fts5(body, ${options});
  CREATE TRIGGER added AFTER INSERT ON note BEGIN INSERT INTO "F x" (rowid, body) VALUES (new.id, new.body); END;
  CREATE TRIGGER removed AFTER DELETE ON note BEGIN ${deletion || 'DELETE FROM "F x" WHERE rowid = old.id'}; END`;
const DELETE_COMMAND = `INSERT INTO "F x" ("F x", rowid, body) VALUES ('delete', old.id, old.body)`;
const NEW_NOTE = "INSERT INTO note (body) VALUES ('hello')";

test.each([
  ["its own content", fullText("prefix = 3")],
  ["external content", fullText("content = note, content_rowid = id", DELETE_COMMAND)],
  ["contentless_delete", fullText("content = '', contentless_delete = 1")],
])(
  "an oversized database can be emptied and used again if it has a full-text index with %s",
  (_what, schema) => {
    const leader = oversized(schema);
    const run = (sql: string) => withFollowUp(leader, leader.script(sql, on("a")));
    expect(run(NEW_NOTE)).toBe("maxBytes");
    expect(run("DELETE FROM note WHERE id % 20 = 0; UPDATE t SET n = n - 50")).toBe("ok");
    leader.transact("begin", on("a"));
    for (const sql of [
      "UPDATE t SET n = 500",
      "DELETE FROM note WHERE id % 2 = 0",
      "UPDATE t SET n = 499",
    ])
      expect(resultOf(leader.step(sql))).toBe("ok");
    expect(withFollowUp(leader, leader.transact("commit"))).toBe("ok");
    expect([NEW_NOTE, "DELETE FROM note", NEW_NOTE].map(run)).toEqual(["maxBytes", "ok", "ok"]);
    expectReplicated(leader);
  },
);

test("the commands of a contentless index count as deletions, and only many of them cause a merge", () => {
  const leader = oversized(fullText("content = ''"));
  const remove = (where: string) =>
    leader.script(
      `INSERT INTO "F x" ("F x", rowid, body) SELECT 'delete', id, body FROM note WHERE ${where}`,
      on("a"),
    );
  expect(Object.keys(remove("id < 100"))).toEqual(["kind", "payload", "result"]);
  expect(remove("id BETWEEN 100 AND 199")).toHaveProperty("followUp");
});

test("an oversized database can be emptied through a cascade whose trigger keeps a larger copy", () => {
  const leader = oversized(`CREATE TABLE part (note REFERENCES note ON DELETE CASCADE);
    CREATE TRIGGER added AFTER INSERT ON note BEGIN INSERT INTO part VALUES (new.id); END;
    CREATE TRIGGER audit AFTER DELETE ON part BEGIN INSERT INTO big VALUES (zeroblob(3000)); END`);
  const run = (sql: string) => resultOf(leader.script(sql, on("a")));
  expect(["DELETE FROM note", "DROP TABLE big", NEW_NOTE].map(run)).toEqual(["ok", "ok", "ok"]);
});

test("a deletion lets its transaction add only as much as it has freed", () => {
  const leader = oversized("SELECT 1");
  const run = (sql: string) => resultOf(leader.script(sql, on("a")));
  expect(run("DELETE FROM note WHERE id = 0; UPDATE t SET n = zeroblob(1e5)")).toBe("maxBytes");
  leader.transact("begin", on("a"));
  const steps = [
    leader.step("DELETE FROM note WHERE id < 100"),
    leader.step(ADD, [1e5]),
    leader.step(ADD, [2e5]),
  ];
  expect(steps.map(resultOf)).toEqual(["ok", "ok", "maxBytes"]);
  leader.transact("commit");
  expect(add(leader, 1)).toBe("maxBytes");
});

test("repeated deletions cannot grow a database without end", () => {
  const leader = oversized(
    "CREATE TRIGGER keep AFTER DELETE ON note BEGIN INSERT INTO big VALUES (zeroblob(1e6)); END",
  );
  const remove = (id: number) =>
    resultOf(leader.script(`DELETE FROM note WHERE id = ${id}`, on("a")));
  expect([1, 2, 3, 4].map(remove)).toEqual(["ok", "ok", "ok", "maxBytes"]);
});

test("a step that is rejected before earlier writes have committed ends its transaction", () => {
  const leader = tenants();
  limit(leader, "a", { maxBytes: 3 * MIB });
  const insert = (bytes: number) =>
    encodeBatch([{ sql: "INSERT INTO big VALUES (?)", args: [Buffer.alloc(bytes)] }]);
  leader.execute(insert(1), on("a"));
  leader.begin(insert(1), on("a"));
  expect(leader.transact({ kind: "run", batch: insert(4 * MIB) }, on("a"))).toMatchObject({
    kind: "broken",
    failure: { code: "LIMIT_EXCEEDED" },
  });
});

test("without a size limit, only a token is bounded, by a quarter of the available space", () => {
  const leader = tenants();
  leader.core.space.setLimit({ bytes: 42 * MIB, reason: "" });
  expect(add(leader, 1)).toBe("ok");
  expect([9 * MIB, 3 * MIB].map((bytes) => add(leader, bytes, TOKEN))).toEqual(["ok", "maxBytes"]);
  expect(add(leader, 4 * MIB)).toBe("ok");
  limit(leader, "a", { maxBytes: 20 * MIB });
  expect(add(leader, 1, TOKEN)).toBe("ok");
});

test("a read-only database refuses every write, and still runs queries", () => {
  const leader = tenants();
  for (const bytes of [1, 1]) add(leader, bytes);
  limit(leader, "a", { readOnly: true });
  expect(add(leader, 1)).toBe("readOnly");
  for (const sql of ["DELETE FROM big", "DROP TABLE t", "PRAGMA user_version = 1", "ANALYZE"])
    expect(resultOf(leader.script(sql, on("a")))).toBe("readOnly");
  expect(leader.script("WITH c AS (SELECT 1) SELECT * FROM c", on("a")).kind).toBe("answer");
  expectReplicated(leader);
});

test("a former leader applies entries regardless of the limits that it last enforced", () => {
  const leader = tenants();
  limit(leader, "a", { readOnly: true, maxBytes: 1 });
  expect(add(leader, 1)).toBe("readOnly");
  leader.commit();
  const next = new TestLeader({ path: leader.follower() });
  next.log.push(...leader.log);
  limit(next, "a", { readOnly: null });
  expect(add(next, 1)).toBe("maxBytes");
  limit(next, "a", { maxBytes: null });
  expect(add(next, 1)).toBe("ok");
  catchUp(leader.core, next.log);
  leader.log.splice(0, Infinity, ...next.log);
  expect(add(leader, 1)).toBe("ok");
});

test("the defaults apply to named databases without a value of their own", () => {
  const leader = tenants();
  limit(leader, "*", { readOnly: true });
  limit(leader, "b", { readOnly: false });
  expect(["main", "a", "b"].map((name) => add(leader, 1, on(name)))).toEqual([
    "ok",
    "readOnly",
    "ok",
  ]);
});

test.each([
  [{}, {}, [undefined, 1_000]],
  [{}, { writeMs: 5 }, [undefined, 5]],
  [{ writeMs: 7 }, { writeMs: 5 }, [7, 7]],
])(
  "with the limits %j and the defaults %j, a user and a token get %j ms",
  (own, defaults, expected) => {
    expect(
      [false, true].map((isToken) => limitsInEffect("a", own, defaults, isToken).writeMs),
    ).toEqual(expected);
  },
);

test("a protected database is neither dropped nor replaced, and limits outlast a replace but not a drop", () => {
  const [leader, source] = [tenants(), leaderWith("main")];
  source.core.close();
  const file = readFileSync(source.path);
  limit(leader, "*", { protected: true });
  limit(leader, "a", { readOnly: true });
  expect(resultOf(change(leader, "drop", "a"))).toBe("protected");
  expect(resultOf(load(leader, "replace", "a", file))).toBe("protected");
  expect(resultOf(change(leader, "drop", "_s"))).toBe("ok");
  limit(leader, "a", { protected: false });
  expect(resultOf(load(leader, "replace", "a", file))).toBe("ok");
  expect(resultOf(leader.script("CREATE TABLE u (n)", on("a")))).toBe("readOnly");
  for (const verb of ["drop", "create"] as const) change(leader, verb, "a");
  expect(resultOf(leader.script("CREATE TABLE u (n)", on("a")))).toBe("ok");
  expectReplicated(leader);
});

test("a restored catalog keeps the limits and the defaults", () => {
  const leader = tenants();
  limit(leader, "*", { protected: true });
  limit(leader, "a", { maxBytes: 5 });
  leader.commit();
  leader.core.close();
  const path = catalogPath(leader.path);
  stripForSeed(path);
  expect(withDatabaseFile(path, {}, (file) => new Catalog(file).limits.inEffect("a"))).toEqual({
    protected: true,
    maxBytes: 5,
  });
});

test("only an administrator changes limits, and only to valid values for an existing database", () => {
  const leader = tenants();
  leader.set("user.ana", "write");
  for (const request of [TOKEN, { user: "ana" }])
    expect(limit(leader, "a", {}, request)).toBe("PERMISSION_DENIED");
  expect(limit(leader, "unknown", {})).toBe("NO_SUCH_DATABASE");
  expect(() => limitsChange("a", { maxBytes: Number.NaN })).toThrow(/maxBytes must be/);
  for (const limits of [
    "",
    "null",
    '{"size":1}',
    '{"maxBytes":0}',
    '{"writeMs":"1"}',
    '{"readOnly":1}',
  ]) {
    const outcome = leader.execute(encodeCatalogChange({ verb: "limit", name: "a", limits }));
    expect(failureOf(outcome).code).toBe("INVALID_ARGUMENT");
  }
});

/** Sorts 24 MB, which exceeds SQLite's memory for a sort. */
const SORT = `WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2400)
  SELECT sum(length(b)) FROM (SELECT DISTINCT printf('%10000d', i) AS b FROM c)`;

/** Limits files as if this much disk space were spare. The free space of /dev does not change. */
function withSpare(bytes: number): void {
  const { bavail, bsize } = statfsSync("/dev");
  fileLimits.install({ dir: "/dev", minFreeBytes: bavail * bsize - bytes });
  onTestFinished(() => fileLimits.install(null));
}

test("a token's reads get less temporary space than a user's, also in a transaction", () => {
  withSpare(64 * MIB);
  const { readers, read } = readersOf(tenants().path);
  expect(() => readers.start(encodeStatement({ sql: SORT }), "a", SHA256)).toThrow(
    /temporaryBytes/,
  );
  readers.start(new Uint8Array(0), "a", SHA256);
  const step = () => readers.next(encodeBatch([{ sql: SORT }])).bytes.toString();
  for (const answer of [step(), step()]) expect(answer).toContain("temporaryBytes");
  readers.stop();
  expect(read("a", SORT)).toEqual([24e6]);
});

test("temporary files are bounded for a leader's writes, but not for log entries", () => {
  withSpare(32 * MIB);
  const leader = tenants();
  expect(resultOf(leader.script(`INSERT INTO big ${SORT}`, on("a")))).toBe("ok");
  leader.commit();
  expect(resultOf(leader.script(`INSERT INTO big ${SORT}`, TOKEN))).toBe("temporaryBytes");
  withSpare(0);
  catchUp(new TestLeader().core, leader.log);
  expect(resultOf(tenants().script(`INSERT INTO big ${SORT}`))).toBe("temporaryBytes");
});

test.each([40, 120])(
  "a token's huge insert is stopped before its WAL fills %i MiB of space",
  (mib) => {
    withSpare(0);
    const leader = tenants();
    leader.core.space.setLimit({ bytes: 40 * MIB, reason: "" });
    expect(add(leader, 1)).toBe("ok");
    // With ample space, the insert takes the fast path.
    leader.core.space.setLimit({ bytes: mib * MIB, reason: "" });
    expect(add(leader, 100 * MIB, TOKEN)).toBe("journalBytes");
    expect(fileSize(`${filesOf(leader.path).get("a")}-wal`)).toBeLessThanOrEqual(16 * MIB);
  },
);

test("a token cannot grow a WAL without end while a read pins it", async () => {
  const leader = tenants();
  leader.core.space.setLimit({ bytes: 40 * MIB, reason: "" });
  const reader = openDatabaseFile(filesOf(leader.path).get("a") ?? "").exec(
    "BEGIN; SELECT * FROM t",
  );
  const rewrite = () => {
    const outcome = leader.script(
      "REPLACE INTO big (rowid, data) VALUES (1, zeroblob(2e6))",
      TOKEN,
    );
    leader.commit();
    return resultOf(outcome);
  };
  expect(Array.from({ length: 16 }, rewrite).at(-1)).toBe("journalBytes");
  reader.close();
  await expect.poll(rewrite, { timeout: 20_000 }).toBe("ok");
});

test("a token cannot grow the schema beyond its limit, but can use and shrink a larger one", () => {
  const leader = tenants();
  const run = (sql: string, request = TOKEN) => resultOf(leader.batch([{ sql }], request));
  const copy = "CREATE TABLE copy AS SELECT * FROM wide";
  expect(run(`CREATE TABLE wide (${"c".repeat(300_000)})`)).toBe("ok");
  expect(run(copy)).toBe("schemaBytes");
  expect(run(`ALTER TABLE big ADD ${"d".repeat(300_000)}`)).toBe("schemaBytes");
  expect(run(copy, on("a"))).toBe("ok");
  expect(add(leader, 1, TOKEN)).toBe("ok");
  expect(run("CREATE TABLE IF NOT EXISTS big (data)")).toBe("ok");
  expect(run("DROP TABLE big")).toBe("ok");
  expectReplicated(leader);
});

test.for([
  ["a token", TOKEN, "SESSION_EXPIRED"],
  ["a user", on("a"), "ok"],
] as const)(
  "40 MiB of unacknowledged results of %s evict a session only for a token",
  ([, sender, expected]) => {
    const leader = tenants();
    const sql = "INSERT INTO big VALUES (1) RETURNING zeroblob(?)";
    const write = (session: number, sequence: number) =>
      resultOf(leader.batch([{ sql, args: [4 * MIB] }], { ...sender, session, sequence }));
    const sessions = Array.from({ length: 10 }, () => leader.openSession(undefined, 0, sender));
    for (const session of sessions) expect(write(session, 1)).toBe("ok");
    expect(write(sessions[0] ?? 0, 2)).toBe(expected);
  },
);

test("a token's ANALYZE cannot store huge samples", () => {
  const leader = tenants();
  expect(resultOf(leader.script("CREATE INDEX i ON big (data); ANALYZE", TOKEN))).toBe("ok");
  for (const more of [1, 2, 3, 4, 5]) add(leader, 4 * MIB + more);
  expect(resultOf(leader.script("ANALYZE", TOKEN))).toBe("schemaBytes");
});

test("a token's PRAGMA optimize obeys the limits, and does not make its database untrusted", () => {
  const leader = tenants();
  const rows = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 3000)";
  leader.script(`CREATE INDEX i ON big (data); ${rows} INSERT INTO big SELECT i FROM n`, on("a"));
  limit(leader, "a", { readOnly: true });
  expect(resultOf(leader.script("PRAGMA optimize", TOKEN))).toBe("readOnly");
  limit(leader, "a", { readOnly: null });
  expect(leader.script("PRAGMA optimize", TOKEN).kind).toBe("proposal");
  expectReplicated(leader);
  expect(untrustedIn(leader.path)).toEqual([]);
});

test("the writer reports a pinned WAL, and stops a token before its checkpoint would take long", () => {
  const leader = tenants();
  const { readers, read } = readersOf(leader.path);
  readers.hold();
  read("a");
  const grow = (mebibytes: number) => {
    for (let done = 0; done < mebibytes; done += 4) add(leader, 4 * MIB);
    leader.commit();
    // A measurement of the WAL is otherwise reused for a while.
    leader.script("INSERT OR ROLLBACK INTO big (rowid) VALUES (1)", on("a"));
    return [leader.core.namedUsage()?.pinned, add(leader, 1, TOKEN)];
  };
  expect([4, 64, 192].map(grow)).toEqual([
    [[], "ok"],
    [["a"], "ok"],
    [["a"], "journalBytes"],
  ]);
});

/** Lists the untrusted databases, according to a catalog. */
function untrustedIn(path: string): string[] {
  return withDatabaseFile(catalogPath(path), { readonly: true }, (database) =>
    ["a", "b"].filter((name) => new Catalog(database).isUntrusted(name)),
  );
}

const TRIGGER =
  "CREATE TRIGGER copy AFTER INSERT ON big BEGIN INSERT INTO t VALUES (random()); END";

test.for([
  ["a token's trigger", TRIGGER, TOKEN, ["a"]],
  ["a token's constraint", "ALTER TABLE big ADD more CHECK (more > 0)", TOKEN, ["a"]],
  ["a token's DROP", "DROP TABLE big", TOKEN, ["a"]],
  ["a token's ANALYZE", "ANALYZE", TOKEN, []],
  ["a token's row", "INSERT INTO big VALUES (1)", TOKEN, []],
  ["a token's DDL without effect", "CREATE TABLE IF NOT EXISTS big (data)", TOKEN, []],
  ["a token's failed DDL", `${TRIGGER}; SELECT * FROM missing`, TOKEN, []],
  ["a user's trigger", TRIGGER, on("a"), []],
] as const)(
  "every node agrees whether %s makes its database untrusted",
  ([, sql, sender, expected]) => {
    const leader = tenants();
    leader.script(sql, sender);
    leader.script("INSERT INTO t VALUES (1)", TOKEN);
    leader.commit();
    expect([untrustedIn(leader.path), untrustedIn(leader.follower())]).toEqual([
      expected,
      expected,
    ]);
  },
);

test.for([
  ["commit", ["a"]],
  ["rollback", []],
] as const)(
  "a token's transaction with DDL ends with %s, and leaves %j untrusted",
  ([end, expected]) => {
    const leader = tenants();
    leader.transact("begin", TOKEN);
    for (const sql of [TRIGGER, "INSERT INTO big VALUES (1)"]) leader.step(sql, [], TOKEN);
    leader.transact(end, TOKEN);
    add(leader, 1);
    leader.commit();
    expect([untrustedIn(leader.path), untrustedIn(leader.follower())]).toEqual([
      expected,
      expected,
    ]);
  },
);

test.for(["a", "*"])("a token cannot overrule an administrator who has trusted %s", (name) => {
  const leader = tenants();
  limit(leader, name, { untrusted: false });
  leader.script(TRIGGER, TOKEN);
  leader.commit();
  expect([untrustedIn(leader.path), untrustedIn(leader.follower())]).toEqual([[], []]);
});

test("the node's list of untrusted databases follows the catalog", () => {
  const leader = tenants();
  const untrusted = new UntrustedDatabases();
  const after = (_change: unknown) => {
    leader.commit();
    const changes = leader.core.takeTrustChanges();
    if (changes !== null) untrusted.update(changes);
    return ["main", "a", "b"].filter((name) => untrusted.has(name)).join();
  };
  expect([
    after(null),
    after(leader.script(TRIGGER, TOKEN)),
    after(leader.reopen()),
    after(limit(leader, "*", { untrusted: true })),
    after(limit(leader, "b", { untrusted: false })),
    after(limit(leader, "*", { untrusted: null })),
    after(change(leader, "drop", "a")),
  ]).toEqual(["", "a", "a", "a,b", "a", "a", ""]);
  expect(limit(leader, "main", { untrusted: true })).toBe("INVALID_ARGUMENT");
});

test("a user's writes to an untrusted database get the disk limits of its tokens", () => {
  const leader = tenants();
  const { readers, read } = readersOf(leader.path);
  readers.hold();
  read("a");
  for (let done = 0; done < 260; done += 4) add(leader, 4 * MIB);
  leader.commit();
  // A measurement of the WAL is otherwise reused for a while.
  leader.script("INSERT OR ROLLBACK INTO big (rowid) VALUES (1)", on("a"));
  expect(add(leader, 1)).toBe("ok");
  limit(leader, "a", { untrusted: true });
  expect(add(leader, 1)).toBe("journalBytes");
});
