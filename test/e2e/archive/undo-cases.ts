/** Mistakes for `undo.test.ts`. The cases of a list share a database, so their names differ. */

export interface UndoCase {
  readonly title: string;
  readonly schema: string;
  readonly mistake: string;
  /** The tables of an earlier undo, which precedes the later writes. */
  readonly first?: readonly string[];
  readonly later?: string;
  readonly tables: readonly string[];
  readonly query: string;
  readonly result: string;
  readonly prints?: string | readonly string[];
  readonly isSilentOn?: string;
}

const ID = "id INTEGER PRIMARY KEY AUTOINCREMENT";

function on(event: string, table: string, body: string, when = "1"): string {
  const name = `${table}_${event.split(" ")[0]?.toLowerCase()}`;
  return `CREATE TRIGGER ${name} AFTER ${event} ON ${table} WHEN ${when} BEGIN ${body}; END;`;
}

/** Sales, and their totals for each day that has any. */
function totals(name: string): string {
  const add = `INSERT INTO ${name}_days VALUES (new.day, 1, new.total)
    ON CONFLICT DO UPDATE SET n = n + 1, sum = sum + new.total`;
  const remove = `UPDATE ${name}_days SET n = n - 1, sum = sum - old.total WHERE day = old.day;
    DELETE FROM ${name}_days WHERE n = 0`;
  return `CREATE TABLE ${name} (${ID}, day, total); CREATE TABLE ${name}_days (day PRIMARY KEY, n, sum);
    ${on("INSERT", name, add)} ${on("DELETE", name, remove)} ${on("UPDATE", name, `${remove}; ${add}`)}
    INSERT INTO ${name} (day, total) VALUES (1, 0.1), (1, 0.2), (1, 0.7), (2, 5)`;
}

/** Orders that have lowered a stock from 100 to 68. */
function stock(name: string): string {
  return `CREATE TABLE ${name} (${ID}, amount); CREATE TABLE ${name}_stock (id INTEGER PRIMARY KEY, n);
    ${on("INSERT", name, `UPDATE ${name}_stock SET n = n - new.amount`)}
    INSERT INTO ${name}_stock VALUES (1, 100); INSERT INTO ${name} (amount) VALUES (2), (30);`;
}

/** A post with two comments, and a counter that the triggers set to these expressions. */
function counter(name: string, up: string, down: string): string {
  return `CREATE TABLE ${name}_posts (id INTEGER PRIMARY KEY, n DEFAULT 0, updated_at);
    CREATE TABLE ${name} (${ID}, post DEFAULT 1 REFERENCES ${name}_posts ON DELETE CASCADE);
    ${on("INSERT", name, `UPDATE ${name}_posts SET n = ${up}`)}
    ${on("DELETE", name, `UPDATE ${name}_posts SET n = ${down}`)}
    INSERT INTO ${name}_posts (id) VALUES (1); INSERT INTO ${name} (post) VALUES (1), (1);`;
}

function users(name: string, options = ""): string {
  return `CREATE TABLE ${name} (name TEXT PRIMARY KEY, mail, role DEFAULT 'user') ${options};
    INSERT INTO ${name} VALUES ('ann', 'a', 'admin'), ('bob', 'b', 'editor'), ('cy', 'c', 'owner');`;
}

export const UNAIDED: readonly UndoCase[] = [
  {
    title: "a total that was deleted at zero is made again",
    schema: totals("a"),
    mistake: "DELETE FROM a WHERE day = 1",
    tables: ["a"],
    query: "SELECT n, round(sum, 3) FROM a_days ORDER BY day",
    result: "3,1 1,5",
    isSilentOn: "a_days (day",
  },
  {
    title: "a total that the app has made again is added to",
    schema: totals("b"),
    mistake: "DELETE FROM b WHERE day = 1",
    later: "INSERT INTO b (day, total) VALUES (1, 7.3)",
    tables: ["b"],
    query: "SELECT n, round(sum, 3) FROM b_days ORDER BY day",
    result: "4,8.3 1,5",
    isSilentOn: "b_days (day",
  },
  {
    title: "a total that the mistake has created is deleted",
    schema: totals("c"),
    mistake: "UPDATE c SET day = 9",
    tables: ["c"],
    query: "SELECT day, n FROM c_days ORDER BY day",
    result: "1,3 2,1",
  },
  {
    title: "a recount keeps a later row",
    schema: counter("d", "(SELECT count(*) FROM d)", "(SELECT count(*) FROM d)"),
    mistake: "DELETE FROM d",
    later: "INSERT INTO d DEFAULT VALUES",
    tables: ["d"],
    query: "SELECT n FROM d_posts",
    result: "3",
    isSilentOn: "d_posts (id",
  },
  {
    title: "a parent's updated_at that the mistake's trigger has set is empty again",
    schema: `${counter("e", "n + 1", "n - 1")}
      ${on("UPDATE OF n", "e_posts", "UPDATE e_posts SET updated_at = strftime('%F %T', 'now')")}`,
    mistake: "DELETE FROM e",
    tables: ["e"],
    query: "SELECT n, updated_at IS NULL FROM e_posts",
    result: "2,1",
  },
  {
    title: "a stock does not fall twice",
    schema: stock("f"),
    mistake: "DELETE FROM f",
    later: "INSERT INTO f (amount) VALUES (1)",
    tables: ["f"],
    query: "SELECT n FROM f_stock",
    result: "67",
    prints: "f_stock.n in 1 row, and it was set back",
  },
  {
    title: "rows with text keys are restored while the app updates, inserts and deletes",
    schema: users("g"),
    mistake: "UPDATE g SET role = 'user'",
    later: `UPDATE g SET mail = 'new' WHERE name = 'ann'; INSERT INTO g (name) VALUES ('x');
      DELETE FROM g WHERE name = 'x'`,
    tables: ["g"],
    query: "SELECT mail, role FROM g",
    result: "new,admin b,editor c,owner",
  },
  {
    title: "a full-text index of a dropped column is rebuilt",
    schema: `CREATE TABLE h (${ID}, body); INSERT INTO h (body) VALUES ('fox');
      CREATE VIRTUAL TABLE h_words USING fts5(body, content = 'h', content_rowid = id);
      INSERT INTO h_words (h_words) VALUES ('rebuild')`,
    mistake: "ALTER TABLE h DROP COLUMN body",
    later: "ALTER TABLE h ADD COLUMN body",
    tables: ["h"],
    query: "SELECT body FROM h_words('fox')",
    result: "fox",
    prints: "Full-text indexes that will be rebuilt: h_words",
  },
  {
    title: "values keep their types",
    schema: `CREATE TABLE i (${ID}, v);
      INSERT INTO i (v) VALUES (1.0), (9007199254740993), ('1'), (x'31'), (CAST(x'ff' AS TEXT))`,
    mistake: "DELETE FROM i",
    tables: ["i"],
    query: "SELECT typeof(v), iif(id < 3, CAST(v AS TEXT), hex(v)) FROM i",
    result: "real,1.0 integer,9007199254740993 text,31 blob,31 text,FF",
  },
];

export const BLOCKED: readonly UndoCase[] = [
  {
    title: "a later value is not overwritten",
    schema: counter("a", "new.id", "NULL"),
    mistake: "DELETE FROM a",
    later: "UPDATE a_posts SET n = 0",
    tables: ["a"],
    query: "SELECT n, (SELECT count(*) FROM a) FROM a_posts",
    result: "0,0",
    prints: "a_posts (id = 1): a trigger changes n from 0 to 2",
  },
  {
    title: "a stock does not fall by more than the mistake has raised it",
    schema: stock("b") + on("DELETE", "b", "UPDATE b_stock SET n = n + old.amount", "old.id = 1"),
    mistake: "DELETE FROM b",
    later: "INSERT INTO b (amount) VALUES (1)",
    tables: ["b"],
    query: "SELECT n FROM b_stock",
    result: "69",
    prints: "b_stock (id = 1): a trigger changes n from 69 to 37",
  },
  {
    title: "a later row is not changed",
    schema: `CREATE TABLE c (${ID}, is_default); INSERT INTO c VALUES (1, 1);
      ${on("INSERT", "c", "UPDATE c SET is_default = 0 WHERE id <> new.id", "new.id = 1")}`,
    mistake: "DELETE FROM c",
    later: "INSERT INTO c VALUES (2, 1)",
    tables: ["c"],
    query: "SELECT * FROM c",
    result: "2,1",
    prints: "c (id = 2): a trigger changes is_default from 1 to 0",
  },
  {
    title: "a later table is not changed",
    schema: `CREATE TABLE d (${ID}); INSERT INTO d VALUES (1)`,
    mistake: "DELETE FROM d",
    later: `CREATE TABLE d_last (n); INSERT INTO d_last VALUES (7);
      ${on("INSERT", "d", "UPDATE d_last SET n = new.id")}`,
    tables: ["d"],
    query: "SELECT n FROM d_last",
    result: "7",
    prints: "d_last (rowid = 1): a trigger changes n from 7 to 1",
  },
  {
    title: "a later row is not deleted, and neither is its child",
    schema: `CREATE TABLE e (${ID}); CREATE TABLE e_uses (${ID}, e REFERENCES e ON DELETE CASCADE);
      INSERT INTO e VALUES (1); ${on("INSERT", "e", "DELETE FROM e WHERE id <> new.id", "new.id = 1")}`,
    mistake: "DELETE FROM e",
    later: "INSERT INTO e VALUES (2); INSERT INTO e_uses VALUES (5, 2)",
    tables: ["e"],
    query: "SELECT * FROM e_uses",
    result: "5,2",
    prints: ["e (id = 2): a trigger deletes the row", "e_uses (id = 5): a trigger deletes the row"],
  },
  {
    title: "a later row is not replaced, by its key or by a unique value",
    schema: `CREATE TABLE f (${ID}); INSERT INTO f VALUES (1);
      CREATE TABLE f_key (k PRIMARY KEY, v); CREATE TABLE f_unique (${ID}, u UNIQUE, v);
      ${on("INSERT", "f", "REPLACE INTO f_key VALUES (0, new.id); REPLACE INTO f_unique VALUES (NULL, 0, new.id)")}`,
    mistake: "DELETE FROM f",
    later: "INSERT INTO f VALUES (2)",
    tables: ["f"],
    query: "SELECT f_key.v, f_unique.v FROM f_key, f_unique",
    result: "2,2",
    prints: ["f_key (k = 0): a trigger changes v from 2 to 1", "f_unique: a trigger replaces rows"],
  },
  {
    title: "setting a value back changes no other row, and the trigger is named",
    schema: `${stock("g")} CREATE TABLE g_waiting (state); INSERT INTO g_waiting VALUES ('waiting');
      ${on("UPDATE", "g_stock", "UPDATE g_waiting SET state = 'notify'", "new.n > old.n")}`,
    mistake: "DELETE FROM g",
    tables: ["g"],
    query: "SELECT state FROM g_waiting",
    result: "waiting",
    prints: ["changes state from 'waiting' to 'notify'", " or g_stock_update"],
  },
];

export const REUSED: readonly UndoCase[] = [
  ...Object.entries({
    "a text key": ["a", "", "DELETE FROM a WHERE name = 'ann'"],
    "the key of a WITHOUT ROWID table": ["b", "WITHOUT ROWID", "DELETE FROM b WHERE name = 'ann'"],
    "the key of a renamed row": ["c", "", "UPDATE c SET name = 'anna' WHERE name = 'ann'"],
  }).map(([what, [name = "", options, removal]]) => ({
    title: `a new row with ${what} does not get the old values`,
    schema: users(name, options),
    mistake: `UPDATE ${name} SET role = 'user'`,
    later: `${removal}; INSERT INTO ${name} (name, mail) VALUES ('ann', 'stranger')`,
    tables: [name],
    query: `SELECT role FROM ${name} WHERE name <> 'anna' ORDER BY name`,
    result: "user editor owner",
    prints: `${name} (name = 'ann'): another row has this key now`,
  })),
  {
    title: "a new row with an old composite key and rowid does not get a dropped column's value",
    schema: `CREATE TABLE d (a, b, what, discount, PRIMARY KEY (a, b));
      INSERT INTO d VALUES (1, 1, 'tea', 10), (2, 1, 'jam', 50)`,
    mistake: "ALTER TABLE d DROP COLUMN discount",
    later: `ALTER TABLE d ADD COLUMN discount DEFAULT 0; DELETE FROM d WHERE a = 2;
      INSERT INTO d VALUES (2, 1, 'piano', 0)`,
    tables: ["d"],
    query: "SELECT what, discount FROM d",
    result: "tea,10 piano,0",
  },
  {
    title: "a row that a trigger has inserted during the mistake is not overwritten",
    schema: `CREATE TABLE e (${ID}); CREATE TABLE e_wallets (id INTEGER PRIMARY KEY, e, cents);
      ${on("INSERT", "e", "INSERT INTO e_wallets VALUES (NULL, new.id, 0)")}
      INSERT INTO e VALUES (1), (2); UPDATE e_wallets SET cents = 100`,
    mistake: "DELETE FROM e_wallets WHERE e = 2; INSERT INTO e VALUES (3)",
    tables: ["e_wallets"],
    query: "SELECT e, cents FROM e_wallets",
    result: "1,100 3,0",
  },
  {
    title: "a row that has taken a text key during the mistake is not overwritten",
    schema: users("f"),
    mistake: "DELETE FROM f WHERE name = 'ann'; INSERT INTO f (name) VALUES ('ann')",
    tables: ["f"],
    query: "SELECT role FROM f WHERE name = 'ann'",
    result: "user",
  },
  {
    title: "children do not attach to a new row that equals their parent",
    schema: `CREATE TABLE g (name PRIMARY KEY); CREATE TABLE g_notes (${ID}, g REFERENCES g ON DELETE CASCADE);
      INSERT INTO g VALUES ('ann'), ('bob'); INSERT INTO g_notes (g) VALUES ('ann'), ('bob')`,
    mistake: "DELETE FROM g",
    later: "INSERT INTO g VALUES ('ann')",
    tables: ["g", "g_notes"],
    query: "SELECT g FROM g_notes",
    result: "bob",
  },
];

export const SECOND_RUN: readonly UndoCase[] = [
  {
    title: "a restored counter is not raised again by its children",
    schema: counter("a", "n + 1", "n - 1"),
    mistake: "DELETE FROM a_posts",
    first: ["a_posts"],
    later: "INSERT INTO a DEFAULT VALUES",
    tables: ["a"],
    query: "SELECT n FROM a_posts",
    result: "3",
  },
  {
    title: "a restored counter that triggers recount is not set back",
    schema: counter("b", "(SELECT count(*) FROM b)", "(SELECT count(*) FROM b)"),
    mistake: "DELETE FROM b_posts",
    first: ["b_posts"],
    later: "INSERT INTO b DEFAULT VALUES",
    tables: ["b"],
    query: "SELECT n FROM b_posts",
    result: "3",
    prints: "preferred:\n  b_posts (id = 1): a trigger changes n from 1 to 3",
  },
];

export const UNBALANCED: readonly UndoCase[] = [
  {
    title: "a counter that it has lowered and raised is not set back",
    schema: counter("a", "n + 1", "n - 1"),
    mistake: "DELETE FROM a WHERE id = 1; INSERT INTO a DEFAULT VALUES",
    tables: ["a"],
    query: "SELECT n FROM a_posts",
    result: "3",
    prints: "a_posts (id = 1): from 2 to 3",
  },
  {
    title: "a later value stays with --prefer current",
    schema: counter("b", "new.id", "NULL"),
    mistake: "DELETE FROM b",
    later: "INSERT INTO b DEFAULT VALUES",
    tables: ["b"],
    query: "SELECT n, (SELECT count(*) FROM b) FROM b_posts",
    result: "3,3",
  },
];
