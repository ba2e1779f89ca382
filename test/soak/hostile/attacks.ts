/**
 * Generates SQL that tries to harm a cluster: statements that fail partway through, use a lot of
 * memory or time, change the schema during other requests, or access Balsa's own tables. All of
 * them use tables whose names begin with `h`.
 */

type Random = () => number;

const TABLES = ["h0", "h1", "h2", "h3"];
const COLUMNS = ["id", "a", "b", "c"];
const VALUES = [
  ...["NULL", "0", "1", "-1", "1.5", "'text'", "''", "x''", "x'00ff'", "9223372036854775807"],
  ...["-9223372036854775808", "9007199254740993", "1e308", "'1'", "'{bad'", "'[1,2,{\"a\":3}]'"],
  ...["zeroblob(100)", "hex(randomblob(20))", "random()", "CURRENT_TIMESTAMP", "char(0)"],
];
/** Some of these expressions fail, either always or only for certain rows. */
const EXPRESSIONS = [
  ...["$c", "$v", "$c || $v", "$c + $v", "abs($c)", "json_extract($c, '$')", "json($c)"],
  ...["length($c)", "CAST($c AS INTEGER)", "(SELECT max($c) FROM $t)", "$c COLLATE NOCASE"],
  ...["printf('%s', $c)", "(SELECT value FROM json_each($c))", "substr($c, $v)", "$c IS $v"],
  ...["(SELECT sum($c) FROM $t)", "coalesce($c, $v)", "unhex($c)", "$c REGEXP $v", "$c MATCH 'a'"],
  ...["last_insert_rowid()", "changes()", "total_changes()", "sqlite_version()", "rowid"],
];

const SCHEMA = [
  "CREATE TABLE IF NOT EXISTS $t (id INTEGER PRIMARY KEY, a, b, c)",
  "CREATE TABLE IF NOT EXISTS $t (id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE, b NOT NULL, c)",
  "CREATE TABLE IF NOT EXISTS $t (id INTEGER PRIMARY KEY, a INTEGER, b TEXT UNIQUE, c ANY) STRICT",
  "CREATE TABLE IF NOT EXISTS $t (id, a PRIMARY KEY, b, c CHECK (c IS NOT 7)) WITHOUT ROWID",
  "CREATE TABLE IF NOT EXISTS $t (id INTEGER PRIMARY KEY, a REFERENCES $t ON DELETE CASCADE, b, c)",
  "CREATE TABLE IF NOT EXISTS $t (id INTEGER PRIMARY KEY, a, b AS (abs(a)) STORED, c AS (a || 1))",
  "CREATE VIRTUAL TABLE IF NOT EXISTS $t USING fts5(id, a, b, c)",
  "CREATE VIRTUAL TABLE IF NOT EXISTS $t USING fts4(id, a, b, c)",
  "CREATE VIRTUAL TABLE IF NOT EXISTS $t USING rtree(id, a, b)",
  "DROP TABLE IF EXISTS $t",
  "DROP TABLE IF EXISTS $t",
  "ALTER TABLE $t ADD COLUMN d DEFAULT $v",
  "ALTER TABLE $t DROP COLUMN d",
  "ALTER TABLE $t RENAME COLUMN c TO b2",
  "CREATE INDEX IF NOT EXISTS $ti ON $t($c, $e)",
  "CREATE UNIQUE INDEX IF NOT EXISTS $tu ON $t($c) WHERE $c = $v",
  "DROP INDEX IF EXISTS $ti",
  "DROP INDEX IF EXISTS $tu",
  "CREATE TRIGGER IF NOT EXISTS $tr AFTER INSERT ON $t BEGIN INSERT INTO $t(a) VALUES (new.a); END",
  "CREATE TRIGGER IF NOT EXISTS $tr BEFORE UPDATE ON $t WHEN new.$c = $v BEGIN SELECT RAISE($r); END",
  "CREATE TRIGGER IF NOT EXISTS $tr AFTER DELETE ON $t BEGIN UPDATE $t SET $c = $e; END",
  "DROP TRIGGER IF EXISTS $tr",
  "ANALYZE",
  "REINDEX",
];
const WRITES = [
  "INSERT INTO $t($c) VALUES ($v)",
  "INSERT INTO $t($c) VALUES ($v), ($v), ($v)",
  "INSERT INTO $t(a, b) SELECT $e, $e FROM $t LIMIT 500",
  "INSERT OR REPLACE INTO $t(id, a, b) VALUES ($v, $v, $v), ($v, $v, $v)",
  "INSERT OR IGNORE INTO $t(id, a, b) SELECT $e, $e, $e FROM $t LIMIT 500",
  "INSERT OR FAIL INTO $t(id, a, b) VALUES ($v, $v, $v), ($v, $v, $v)",
  "INSERT OR ROLLBACK INTO $t(id, a) VALUES ($v, $v), ($v, $v)",
  "INSERT INTO $t(id, a) VALUES ($v, $v) ON CONFLICT DO UPDATE SET $c = $e RETURNING *",
  "INSERT INTO $t(id, a) VALUES ((SELECT id FROM $t WHERE a >= 0 LIMIT 1), $v)",
  "UPDATE $t SET $c = $e WHERE $c < $v",
  "UPDATE OR REPLACE $t SET id = $e, $c = $e",
  "UPDATE OR IGNORE $t SET id = id + 1 RETURNING $c",
  "UPDATE $t SET $c = o.$c FROM $t AS o WHERE o.id <> $t.id AND o.$c = $v",
  "DELETE FROM $t WHERE $e",
  "DELETE FROM $t WHERE id IN (SELECT id FROM $t ORDER BY random() LIMIT 5)",
  "INSERT INTO $t($t) VALUES ('rebuild')",
  "INSERT INTO $t($t) VALUES ('optimize')",
  "INSERT INTO $t($t, rank) VALUES ('automerge', 0)",
];
/** Statements that use a lot of time, memory or recursion. */
const HEAVY = [
  "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT count(*) FROM r",
  "WITH RECURSIVE r(n) AS (SELECT 1 UNION SELECT n + 1 FROM r) SELECT max(n) FROM r",
  "INSERT INTO $t(a) WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT n FROM r",
  "INSERT INTO $t(a) SELECT count(DISTINCT hex(n) || n) FROM (" +
    "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r LIMIT 30000000) SELECT n FROM r)",
  "INSERT INTO $t(a) SELECT length(group_concat(hex(zeroblob(1000000)))) FROM json_each('[1,2,3,4,5,6,7,8,9]')",
  "INSERT INTO $t(a) VALUES (zeroblob(900000000))",
  "SELECT hex(zeroblob(400000000))",
  "SELECT hex(randomblob(50000000)), hex(randomblob(50000000))",
  "INSERT INTO $t(a) SELECT printf('%.*c', 300000000, 'x')",
  "SELECT replace(hex(zeroblob(100000)), '0', hex(zeroblob(5000)))",
  "SELECT * FROM $t, $t AS x, $t AS y, $t AS z ORDER BY random()",
  "SELECT json_array_length('[' || replace(hex(zeroblob(5000000)), '0', '1,') || '1]')",
  "SELECT json('$deep(2000,[,])')",
  "SELECT $deep(900,abs(,)) FROM $t",
  "SELECT $deep(3000,(,))",
  "SELECT 1 WHERE 1 IN ($list(20000))",
  "INSERT INTO $t(a) VALUES $rows(5000)",
  "SELECT 1 /* $list(30000) */",
  "CREATE TABLE IF NOT EXISTS $t (id, a, b, c, $columns(1500))",
  "SELECT a LIKE '%_%_%_%_%_%_%_%_%_%_%_%b' FROM $t",
  "SELECT hex(zeroblob(20000)) GLOB '*0*0*0*0*0*0*0*0*1'",
];
/** Statements that access the internal state of Balsa, the node or the connection. */
const FORBIDDEN = [
  ...["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT balsa_request", "RELEASE balsa_transaction"],
  ...["ROLLBACK TO balsa_request", "END", "VACUUM", "VACUUM INTO '/tmp/x'", "DETACH main"],
  ...["ATTACH ':memory:' AS x", "PRAGMA writable_schema = 1", "PRAGMA journal_mode = DELETE"],
  ...[
    "PRAGMA wal_checkpoint(TRUNCATE)",
    "PRAGMA locking_mode = EXCLUSIVE",
    "PRAGMA page_size = 512",
  ],
  ...["DELETE FROM balsa_session", "DROP TABLE balsa_meta", "UPDATE balsa_meta SET rowid = rowid"],
  ...[
    "ALTER TABLE balsa_meta RENAME TO h9",
    "DELETE FROM sqlite_schema",
    "DELETE FROM sqlite_stat1",
  ],
  ...[
    "UPDATE sqlite_sequence SET seq = 9223372036854775807 WHERE name LIKE 'h%'",
    "PRAGMA optimize",
  ],
  ...[
    "PRAGMA recursive_triggers = ON",
    "PRAGMA recursive_triggers = OFF",
    "PRAGMA integrity_check",
  ],
  ...["CREATE TEMP TABLE x (y)", "SELECT load_extension('x')", "SELECT fts3_tokenizer('simple')"],
  ...["", ";;;", "--", "/*", "SELECT", "'", "SELECT \u0000", "EXPLAIN $w", "EXPLAIN QUERY PLAN $w"],
];
const READS = [
  "SELECT * FROM $t",
  "SELECT $e FROM $t WHERE $c = $v ORDER BY $e",
  "SELECT $c, count(*), sum($c) FROM $t GROUP BY $c HAVING $e",
  "SELECT ntile($v) OVER (ORDER BY $c) FROM $t",
  "SELECT * FROM $t WHERE $t MATCH $v",
  "SELECT * FROM pragma_table_info('$t')",
  "SELECT * FROM sqlite_schema",
];

/** The cumulative percentage of each kind of attack. */
const KINDS: readonly (readonly [bound: number, texts: readonly string[]])[] = [
  [15, SCHEMA],
  [65, WRITES],
  [68, HEAVY],
  [74, FORBIDDEN],
  [100, READS],
];

export function attack(random: Random): string {
  return fill(pick(kindOf(random() * 100), random), random);
}

/** Returns an attack that takes little time and memory. */
export function quickAttack(random: Random): string {
  for (;;) {
    const texts = kindOf(random() * 100);
    if (texts !== HEAVY) return fill(pick(texts, random), random);
  }
}

function kindOf(percent: number): readonly string[] {
  return KINDS.find(([bound]) => percent < bound)?.[1] ?? WRITES;
}

function pick<T>(items: readonly T[], random: Random): T {
  return items[Math.floor(random() * items.length)] as T;
}

/**
 * Expands `$w` to a write and `$e` to an expression, whose own placeholders are then expanded in
 * turn.
 */
function fill(text: string, random: Random): string {
  return text
    .replace(/\$w/g, () => pick(WRITES, random))
    .replace(/\$e/g, () => pick(EXPRESSIONS, random))
    .replace(/\$deep\((\d+),([^,]*),([^)]*\)?)\)/g, (_, times, open, close) => {
      return `${open.repeat(Number(times))}1${close.repeat(Number(times))}`;
    })
    .replace(/\$(list|rows|columns)\((\d+)\)/g, (_, kind, count) => repeated(kind, Number(count)))
    .replace(/\$r\b/g, () =>
      pick(["ABORT, 'no'", "FAIL, 'no'", "IGNORE", "ROLLBACK, 'no'"], random),
    )
    .replace(/\$t/g, () => pick(TABLES, random))
    .replace(/\$c/g, () => pick(COLUMNS, random))
    .replace(/\$v/g, () => pick(VALUES, random));
}

function repeated(kind: string, count: number): string {
  const one = kind === "rows" ? "(1)" : "1";
  return Array.from({ length: count }, (_, at) => (kind === "columns" ? `x${at}` : one)).join(",");
}
