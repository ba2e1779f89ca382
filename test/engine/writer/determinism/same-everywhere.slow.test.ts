/**
 * Behavior that SQLite leaves undefined, or that depends on the connection, must be the same on the
 * leader, on followers with different commit boundaries, and on a follower that restarts after
 * every entry. The last tests fail if a newer SQLite adds functions, modules or pragmas that have
 * not been classified yet.
 */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { freshPath, NEW_CONNECTION, openCore, TestLeader } from "../../support/engine-harness.ts";

function leaderWith(schema: string): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  return leader;
}

function expectSameEverywhere(leader: TestLeader): void {
  leader.commit();
  const content = readFileContent(leader.path);
  for (const size of [2, 1000]) {
    expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
  }
  const path = freshPath();
  for (const entry of leader.log) {
    const core = openCore({ path });
    expect(core.apply([entry]).mismatch).toBeNull();
    core.close();
  }
  expect(readFileContent(path)).toStrictEqual(content);
}

const ROWS = `
  CREATE TABLE t (id INTEGER PRIMARY KEY, g, v, w REAL);
  CREATE INDEX tg ON t(g); CREATE INDEX tv ON t(v, g);
  CREATE TABLE s (a, b);
  WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 400)
  INSERT INTO t SELECT i, (i * 7) % 11, char(97 + (i * 5) % 26), i / 7.0 FROM n`;

describe("rows without ORDER BY have the same order on all nodes", () => {
  test.each([
    ["INSERT … SELECT with LIMIT", "INSERT INTO s SELECT g, v FROM t WHERE g > 3 LIMIT 9"],
    ["ORDER BY with ties", "INSERT INTO s SELECT id, v FROM t ORDER BY v LIMIT 30"],
    [
      "a query with GROUP BY, DISTINCT and UNION",
      "INSERT INTO s SELECT g, count(*) FROM t GROUP BY g UNION SELECT DISTINCT v, 1 FROM t",
    ],
    ["group_concat()", "INSERT INTO s SELECT g, group_concat(id) FROM t WHERE v > 'f' GROUP BY g"],
    [
      "json_group_array()",
      "INSERT INTO s SELECT 1, json_group_array(v) FROM (SELECT v FROM t WHERE g < 5)",
    ],
    ["json_group_object()", "INSERT INTO s SELECT 1, json_group_object(v, id) FROM t"],
    [
      "a window without ORDER BY",
      "INSERT INTO s SELECT id, row_number() OVER (PARTITION BY g) FROM t LIMIT 50",
    ],
    ["UPDATE with LIMIT", "UPDATE t SET w = w + 1 WHERE g = 4 LIMIT 7"],
    ["DELETE with LIMIT", "DELETE FROM t WHERE v > 'c' LIMIT 7"],
    ["UPDATE FROM with several matches", "UPDATE s SET b = t.id FROM t WHERE t.g = s.a"],
    ["a bare column next to an aggregate", "INSERT INTO s SELECT id, count(*) FROM t GROUP BY g"],
    ["a scalar subquery with many rows", "UPDATE s SET b = (SELECT id FROM t WHERE g = 5)"],
    ["ORDER BY random()", "DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY random() LIMIT 5)"],
    ["RETURNING", "DELETE FROM t WHERE g IN (2, 9) RETURNING id, v"],
  ])("%s has the same result on all nodes", (_what, sql) => {
    const leader = leaderWith(ROWS);
    leader.run("INSERT INTO s SELECT g, v FROM t LIMIT 40");
    leader.run(sql);
    leader.run("ANALYZE");
    leader.run("DELETE FROM t WHERE id % 2");
    leader.run(sql);
    expectSameEverywhere(leader);
  });
});

test("double-quoted strings are treated as column names on every node", () => {
  const leader = leaderWith("CREATE TABLE t (a, \"b c\" DEFAULT 'x')");
  expect(leader.fail('INSERT INTO t(a) VALUES ("no column")').message).toMatch(/no such column/);
  expect(leader.fail('CREATE INDEX i ON t("no column")').message).toMatch(/no such column/);
  leader.run('UPDATE t SET a = "b c"');
  leader.run('INSERT INTO t(a) VALUES (1) RETURNING "b c"');
  expectSameEverywhere(leader);
});

describe("values that depend on how they are computed", () => {
  test("floating-point sums and their text representations are the same on all nodes", () => {
    const leader = leaderWith(ROWS);
    const sum = "INSERT INTO s SELECT sum(w * 0.1), avg(w) FROM t";
    leader.run(sum);
    leader.run("CREATE INDEX tw ON t(w DESC)");
    leader.run(`${sum} WHERE w > 0`);
    leader.run(
      `INSERT INTO s SELECT printf('%!.17g %.30f %e %g', w, w, w, w), CAST(w AS TEXT) FROM t`,
    );
    leader.run(
      `INSERT INTO s VALUES (0.1 + 0.2, 1e400), (-0.0, 9007199254740993.0), (1/3.0, '1e-320' + 0)`,
    );
    leader.run("INSERT INTO s SELECT exp(w / 90), sin(w) || pow(w, 0.5) FROM t");
    leader.run("INSERT INTO s VALUES (round(2.5), round(1.005, 2)), (typeof(1e15), 1e15)");
    expectSameEverywhere(leader);
    expect(leader.all("SELECT printf('%!.17g', 0.1) AS x")).toStrictEqual([{ x: "0.1" }]);
  });

  test("json_each() and json_tree() return the same ids, order and JSONB on all nodes", () => {
    const leader = leaderWith("CREATE TABLE s (a, b)");
    const json = `'{"b":[1,{"c":null}],"a":2.50,"a":3}'`;
    leader.run(`INSERT INTO s SELECT id || type, fullkey FROM json_tree(${json})`);
    leader.run(`INSERT INTO s SELECT id, atom FROM json_each(jsonb(${json}))`);
    leader.run(
      `INSERT INTO s VALUES (hex(jsonb(${json})), jsonb_set(${json}, '$.b[#]', random()))`,
    );
    expectSameEverywhere(leader);
  });

  test("rowids have the same types and are reused in the same way on all nodes", () => {
    const leader = leaderWith(
      "CREATE TABLE t (a); CREATE TABLE s (a); INSERT INTO t VALUES (1), (2), (3)",
    );
    leader.run("INSERT INTO s SELECT typeof(rowid) FROM t");
    leader.run("DELETE FROM t WHERE rowid = 3");
    expect(leader.run("INSERT INTO t VALUES (4)").lastInsertRowid).toBe(3);
    leader.run("DELETE FROM t");
    expect(leader.run("INSERT INTO t VALUES (5)").lastInsertRowid).toBe(1);
    leader.run("INSERT INTO t(rowid, a) VALUES (-9, 6)");
    expect(leader.run("INSERT INTO t VALUES (7)").lastInsertRowid).toBe(2);
    expectSameEverywhere(leader);
  });

  test("an exhausted AUTOINCREMENT sequence causes the same error on all nodes", () => {
    const leader = leaderWith("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a)");
    leader.run("INSERT INTO t(a) VALUES (1)");
    leader.run("UPDATE sqlite_sequence SET seq = 9223372036854775807");
    leader.commit();
    expect(leader.fail("INSERT INTO t(a) VALUES (2)")).toMatchObject({
      code: "SQLITE_FULL",
      message: expect.stringContaining("AUTOINCREMENT"),
    });
    leader.reopen();
    // The key can reach the maximum even though the sequence has not.
    leader.run("UPDATE sqlite_sequence SET seq = 1");
    leader.run("UPDATE t SET id = 9223372036854775806");
    leader.commit();
    expect(leader.fail("INSERT INTO t(a) VALUES (2), (3), (4)")).toMatchObject({
      code: "SQLITE_FULL",
    });
    leader.reopen();
    leader.run("UPDATE t SET id = 1");
    leader.run("UPDATE sqlite_sequence SET seq = 'no number'");
    leader.run("INSERT INTO t(a) VALUES (3)");
    leader.run("DELETE FROM sqlite_sequence");
    leader.run("INSERT INTO t(a) VALUES (4)");
    expectSameEverywhere(leader);
  });

  test("an AUTOINCREMENT key that a trigger has moved to the end causes SQLITE_FULL", () => {
    const leader = leaderWith(`
      CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a NOT NULL);
      CREATE TRIGGER move AFTER INSERT ON t BEGIN UPDATE t SET id = 9223372036854775806; END`);
    leader.run("INSERT INTO t(a) VALUES (1)");
    leader.commit();
    // The ignored row uses up the largest rowid.
    expect(leader.fail("INSERT OR IGNORE INTO t(a) VALUES (NULL), (2)").code).toBe("SQLITE_FULL");
  });

  test("a sequence that an ignored row of the same statement exhausts does not restart the writer", () => {
    const leader = leaderWith("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a NOT NULL)");
    const insert = "INSERT OR IGNORE INTO t VALUES (9223372036854775807, NULL), (NULL, 2)";
    expect(leader.script(insert)).toMatchObject({
      scope: "database",
      failure: { code: "SQLITE_FULL" },
    });
  });

  test.each([
    "INSERT INTO t SELECT s.'rootpage' FROM sqlite_schema AS s",
    "CREATE VIEW v AS SELECT 'sqlite_master'.'RootPage' FROM 'sqlite_master'",
    "INSERT INTO t SELECT name FROM sqlite_schema JOIN (SELECT 2 AS 'rootpage') USING ('rootpage')",
    "INSERT INTO t VALUES (1); SELECT s.'rootpage' FROM sqlite_schema AS s",
  ])("a write cannot read rootpage by putting its name in single quotes: %s", (sql) => {
    expect(leaderWith("CREATE TABLE t (a)").script(sql)).toMatchObject({
      failure: { code: "REFUSED" },
    });
  });

  test("a value can be as long as the longest JavaScript string, but not longer", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    const { code } = leader.fail("INSERT INTO t VALUES (length(zeroblob(536870889)))");
    expect(code).toBe("SQLITE_TOOBIG");
    leader.run("INSERT INTO t VALUES (length(zeroblob(536870888)))");
    expectSameEverywhere(leader);
  });

  test("collations and LIKE are case-insensitive only for ASCII letters", () => {
    const leader = leaderWith(
      "CREATE TABLE t (a TEXT COLLATE NOCASE UNIQUE, b TEXT COLLATE RTRIM)",
    );
    leader.run("INSERT INTO t VALUES ('Ä', 'x  '), ('ä', 'x')");
    expect(
      leader.all("SELECT 'Ä' LIKE 'ä' AS l, upper('ä') AS u, 'A' LIKE 'a' AS a"),
    ).toStrictEqual([{ l: 0, u: "ä", a: 1 }]);
    expect(leader.fail("INSERT INTO t VALUES ('A', ''), ('a', '')").code).toBe(
      "SQLITE_CONSTRAINT_UNIQUE",
    );
    leader.run("UPDATE t SET b = 'same' WHERE b = 'x '");
    expectSameEverywhere(leader);
  });
});

describe("time, random values and connection state are the same on all nodes", () => {
  const NOW = "strftime('%Y-%m-%d %H:%M:%f', 'now')";
  test.each([
    [
      "a DEFAULT clause",
      `CREATE TABLE x (id INTEGER PRIMARY KEY, a DEFAULT (${NOW}), r DEFAULT (random()))`,
      "INSERT INTO x DEFAULT VALUES",
    ],
    [
      "a CHECK constraint",
      "CREATE TABLE x (a CHECK (a <= unixepoch(CURRENT_TIMESTAMP) AND abs(random()) >= 0))",
      "INSERT INTO x VALUES (unixepoch())",
    ],
    [
      "a trigger",
      `CREATE TABLE x (a, b); CREATE TRIGGER xt AFTER INSERT ON s BEGIN INSERT INTO x VALUES (${NOW}, random()); END`,
      "INSERT INTO s VALUES (1, 2), (3, 4)",
    ],
    [
      "a trigger's WHEN clause",
      `CREATE TABLE x (a); CREATE TRIGGER xt AFTER INSERT ON s WHEN random() % 2 = 0 AND date() > '2' BEGIN
        INSERT INTO x VALUES (new.a); END`,
      "INSERT INTO s SELECT id, 1 FROM t",
    ],
    [
      "a view",
      `CREATE VIEW x AS SELECT id, ${NOW} AS at, random() AS r FROM t`,
      "INSERT INTO s SELECT at, r FROM x WHERE id < 9",
    ],
    [
      "an upsert",
      "CREATE UNIQUE INDEX x ON t(id)",
      `INSERT INTO t(id) VALUES (3), (4) ON CONFLICT(id) DO UPDATE SET v = ${NOW} || random()`,
    ],
    [
      "an FTS5 insert",
      "CREATE VIRTUAL TABLE x USING fts5(a)",
      `INSERT INTO x VALUES (${NOW} || ' ' || hex(randomblob(3)))`,
    ],
    [
      "a full-text query",
      "CREATE VIRTUAL TABLE x USING fts5(a); INSERT INTO x VALUES ('2024'), ('1999')",
      "INSERT INTO s SELECT rowid, a FROM x WHERE x MATCH strftime('%Y', 'now')",
    ],
    [
      "an R*Tree insert",
      "CREATE VIRTUAL TABLE x USING rtree(id, x0, x1)",
      "INSERT INTO x SELECT NULL, abs(random()) % 9, unixepoch() FROM t LIMIT 9",
    ],
    [
      "LIMIT and OFFSET",
      "CREATE TABLE x (a)",
      "INSERT INTO x SELECT id FROM t LIMIT abs(random()) % 20 OFFSET unixepoch() % 7",
    ],
    [
      "IN, EXISTS and CASE",
      "CREATE TABLE x (a)",
      `INSERT INTO x SELECT CASE WHEN id IN (SELECT abs(random()) % 50 FROM t) THEN random() ELSE date() END
        FROM t WHERE EXISTS (SELECT random())`,
    ],
    [
      "a recursive CTE",
      "CREATE TABLE x (a)",
      `WITH RECURSIVE n(i, r) AS (VALUES (1, 0) UNION ALL SELECT i + 1, random() FROM n WHERE i < 9) INSERT
        INTO x SELECT r || date() FROM n`,
    ],
    [
      "a window frame",
      "CREATE TABLE x (a)",
      "INSERT INTO x SELECT max(random()) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t",
    ],
    ["CREATE TABLE AS", "SELECT 1", `CREATE TABLE x AS SELECT random() AS r, ${NOW} AS at FROM t`],
    [
      "a trigger that calls last_insert_rowid() and changes()",
      `CREATE TABLE x (a, b); CREATE TRIGGER xt AFTER UPDATE ON t BEGIN INSERT INTO x VALUES
        (last_insert_rowid(), changes()); END`,
      "UPDATE t SET v = last_insert_rowid() || changes() WHERE id < 5",
    ],
  ])(
    "nondeterministic functions in %s return the same values on all nodes",
    (_where, schema, sql) => {
      const leader = leaderWith(ROWS);
      if (schema !== "SELECT 1") leader.exec(schema);
      leader.connection = NEW_CONNECTION;
      leader.timeMs += 86_400_123;
      leader.run(sql);
      leader.timeMs += 5;
      if (!sql.startsWith("CREATE")) leader.run(sql);
      expectSameEverywhere(leader);
    },
  );

  test.each(["random()", "randomblob(3)", "CURRENT_TIMESTAMP", "last_insert_rowid()", "changes()"])(
    "%s is rejected in an index and in a generated column",
    (expression) => {
      const leader = leaderWith("CREATE TABLE t (a, b)");
      for (const sql of [
        `CREATE INDEX i ON t(${expression})`,
        `CREATE INDEX i ON t(a) WHERE ${expression} > 5`,
        `CREATE TABLE g (a, b, c AS (${expression}))`,
        `CREATE TABLE g (a, b, c AS (${expression}) STORED)`,
      ]) {
        expect(leader.fail(sql).message, sql).toMatch(/non-deterministic functions prohibited/);
      }
    },
  );
});

/**
 * All functions, modules and pragmas in this version of SQLite. When a new one appears, add it
 * here, and also add it to statement-policy.ts if its result is node-specific.
 */
const CLASSIFIED = {
  /**
   * Each function is deterministic, replaced by Balsa, or allowed only in reads (see
   * statement-policy.ts).
   */
  functions: `-> ->> abs acos acosh asin asinh atan atan2 atanh avg bm25 ceil ceiling changes char coalesce concat concat_ws cos
    cosh
    count cume_dist current_date current_time current_timestamp date datetime degrees dense_rank exp first_value floor format
    fts3_tokenizer fts5 fts5_get_locale fts5_insttoken fts5_locale fts5_source_id geopoly_area geopoly_bbox geopoly_blob
    geopoly_ccw geopoly_contains_point geopoly_debug geopoly_group_bbox geopoly_json geopoly_overlap geopoly_regular
    geopoly_svg geopoly_within geopoly_xform glob group_concat hex highlight if ifnull iif instr json json_array
    json_array_insert json_array_length json_error_position json_extract json_group_array json_group_object json_insert
    json_object json_patch json_pretty json_quote json_remove json_replace json_set json_type json_valid jsonb jsonb_array
    jsonb_array_insert jsonb_extract jsonb_group_array jsonb_group_object jsonb_insert jsonb_object jsonb_patch jsonb_remove
    jsonb_replace jsonb_set julianday lag last_insert_rowid last_value lead length like likelihood likely ln load_extension
    log log10 log2 lower ltrim match matchinfo max median min mod nth_value ntile nullif octet_length offsets optimize
    percent_rank percentile percentile_cont percentile_disc pi pow power printf quote radians random randomblob rank replace
    round row_number rtreecheck rtreedepth rtreenode rtrim sign sin sinh snippet soundex sqlite_compileoption_get
    sqlite_compileoption_used sqlite_log sqlite_source_id sqlite_version sqrt strftime string_agg substr substring subtype sum
    tan tanh time timediff total total_changes trim trunc typeof unhex unicode unistr unistr_quote unixepoch unlikely upper
    zeroblob`,
  modules: "dbstat fts3 fts3tokenize fts4 fts4aux fts5 fts5vocab geopoly rtree rtree_i32",
  pragmas: `analysis_limit application_id auto_vacuum automatic_index busy_timeout cache_size cache_spill case_sensitive_like
    cell_size_check checkpoint_fullfsync collation_list compile_options count_changes data_version database_list
    defer_foreign_keys empty_result_callbacks encoding foreign_key_check foreign_key_list foreign_keys freelist_count
    full_column_names fullfsync function_list hard_heap_limit ignore_check_constraints incremental_vacuum index_info
    index_list index_xinfo integrity_check journal_mode journal_size_limit legacy_alter_table locking_mode max_page_count
    mmap_size module_list optimize page_count page_size pragma_list query_only quick_check read_uncommitted
    recursive_triggers reverse_unordered_selects schema_version secure_delete short_column_names shrink_memory
    soft_heap_limit synchronous table_info table_list table_xinfo temp_store temp_store_directory threads trusted_schema
    user_version wal_autocheckpoint wal_checkpoint writable_schema`,
  collations: "BINARY NOCASE RTRIM",
};
const words = (text: string) => text.split(/\s+/);

describe("the bundled SQLite has no unknown functions, modules or pragmas", () => {
  test.each([
    ["functions", "SELECT DISTINCT name FROM pragma_function_list ORDER BY name"],
    // SQLite registers a pragma's module on first use.
    ["modules", "SELECT name FROM pragma_module_list WHERE name NOT LIKE 'pragma%' ORDER BY name"],
    ["pragmas", "SELECT name FROM pragma_pragma_list ORDER BY name"],
    ["collations", "SELECT name FROM pragma_collation_list ORDER BY name"],
  ] as const)("all of SQLite's %s have been classified", (kind, sql) => {
    const database = new Database(":memory:");
    const found = database.prepare(sql).pluck().all();
    database.close();
    expect(found).toStrictEqual(words(CLASSIFIED[kind]));
  });

  const SHARED = ["table_info(t)", "table_xinfo(t)", "index_list(t)", "foreign_key_list(t)"];
  const WRITES = ["application_id", "incremental_vacuum", "user_version"];

  /** Pragmas that are accepted but ignored (see statement-policy.ts). */
  const ACCEPTED = words(
    `analysis_limit auto_vacuum automatic_index busy_timeout cache_size cache_spill checkpoint_fullfsync fullfsync journal_mode
      journal_size_limit mmap_size optimize page_size read_uncommitted shrink_memory soft_heap_limit synchronous temp_store
      threads wal_autocheckpoint wal_checkpoint`,
  );

  test("a pragma with a value is rejected unless it is replicated or ignored", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    leader.commit();
    const known = new Set([...SHARED.map((text) => text.split("(")[0]), ...WRITES]);
    const taken = words(CLASSIFIED.pragmas).filter((name) => {
      if (known.has(name) || name.endsWith("_check") || name.startsWith("index_")) return false;
      if (name === "table_list") return false;
      return leader.batch([{ sql: `PRAGMA ${name} = 5` }]).kind !== "failure";
    });
    expect(taken).toStrictEqual(ACCEPTED);
  });

  test("a table-valued pragma is rejected in a write unless it depends only on the schema", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    const shared = /^(table_x?info|index_(list|x?info)|foreign_key_list)$/;
    for (const name of words(CLASSIFIED.pragmas).filter((each) => !shared.test(each))) {
      for (const table of [`pragma_${name}`, `"PRAGMA_${name}"`, `main.[pragma_${name}]`]) {
        const { code } = leader.fail(`INSERT INTO t SELECT 1 FROM ${table}`);
        expect(code, table).toBe("REFUSED");
      }
    }
  });

  test("every function either returns the same result on followers or is rejected in a write", () => {
    const leader = leaderWith(
      "CREATE TABLE t (a); CREATE TABLE s (a); INSERT INTO t VALUES (1), (2), (0.5)",
    );
    const attempts = ["", "a", "a, 1", "a, '$', 1", "a, 1, 2, 3"];
    let done = 0;
    for (const name of words(CLASSIFIED.functions).filter((each) => /^\w/.test(each))) {
      if (name === "match" || name.startsWith("current_")) continue;
      for (const args of attempts) {
        const sql = `INSERT INTO s SELECT ${name}(${args}) ${OVER.has(name) ? "OVER (ORDER BY a)" : ""} FROM t`;
        const outcome = leader.batch([{ sql }]);
        expect(outcome.kind, sql).not.toBe("broken");
        if (outcome.kind === "proposal") done += 1;
      }
    }
    expect(done).toBeGreaterThan(150);
    expectSameEverywhere(leader);
  });
});

const OVER = new Set(
  words(
    "cume_dist dense_rank first_value lag last_value lead nth_value ntile percent_rank rank row_number",
  ),
);
