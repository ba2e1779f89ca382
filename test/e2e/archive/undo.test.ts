/** Tests `balsa database undo` on one node with an archive. */

import { mkdirSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { runProgram } from "../../../src/cli/program.ts";
import type { Database } from "../../../src/client/index.ts";
import { withKeysOff } from "../../../src/client/options/options.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { withResolvers } from "../../../src/std/with-resolvers.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { generateScenario } from "../../recovery/undo-model.ts";
import { BLOCKED, REUSED, SECOND_RUN, UNAIDED, UNBALANCED, type UndoCase } from "./undo-cases.ts";

const home = mkdtempSync(join(tmpdir(), "balsa-undo-"));
let cluster: TestCluster;
let root: Database;
let databases = 0;

beforeAll(async () => {
  mkdirSync(join(home, "backup"));
  const args = ["--archive", `file://${home}/backup`, "--max-transaction-bytes", `${2 ** 23}`];
  cluster = await TestCluster.start({ nodes: 1, args, directConnections: true });
  root = cluster.connect({ deadlineMs: 60_000 });
  await root.archived((await root.exec("CREATE TABLE t (a)")).index);
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

/** Creates a database, and runs a mistake in it. */
async function afterMistake(schema: string, mistake: string, options = {}) {
  const name = `shop-${++databases}`;
  await root.databases.create(name);
  const db = root.database(name);
  await db.exec(schema);
  const { index } = await db.exec(mistake, options);
  const connection = ["--endpoints", cluster.endpoints.join()];
  const argv = (write: number | string) => ["database", "undo", name, `${write}`, ...connection];
  return {
    db,
    index,
    argv,
    /** Runs the command with `--yes`. */
    undo: (...more: string[]) => balsa(...argv(index), "--yes", ...more),
    rows: (query: string) => db.prepare(query).raw().all(),
  };
}

const SHOP = `
CREATE TABLE customers (id INTEGER PRIMARY KEY, email TEXT, plan TEXT);
CREATE TABLE orders (id INTEGER PRIMARY KEY, customer REFERENCES customers ON DELETE SET NULL, day);
CREATE TABLE order_items (
  "order" INTEGER REFERENCES orders ON DELETE CASCADE, line, what, PRIMARY KEY ("order", line)
) WITHOUT ROWID;
INSERT INTO customers VALUES (1, 'a', 'pro'), (2, 'b', 'pro'), (3, 'c', 'team');
INSERT INTO orders VALUES (1, 1, 30), (2, 2, 10), (3, 3, 10);
INSERT INTO order_items VALUES (1, 1, 'tea'), (2, 1, 'jam'), (3, 1, 'egg'), (3, 2, 'ham');`;

describe("the mistakes of the runbook", () => {
  test("a DELETE is undone with its cascade, and later writes stay", async () => {
    const { db, undo, rows, argv, index } = await afterMistake(
      SHOP,
      "DELETE FROM orders WHERE day < 20",
    );
    await db.exec("INSERT INTO orders VALUES (9, 1, 31); UPDATE orders SET day = 32 WHERE id = 1");
    expect(await undo()).toMatchObject({
      code: 2,
      err: expect.stringContaining("with the tables to restore: order_items orders"),
    });
    const asked = await balsa(...argv(index), "orders");
    expect(asked).toMatchObject({ code: 2, err: expect.stringContaining("with --yes") });
    expect(asked.out).toContain("To be restored:\n  orders: 2 deleted rows\n");
    expect(asked.out).toContain("NOT named, so left as they are: order_items\n");
    expect(await rows("SELECT id FROM orders")).toEqual([[1], [9]]);
    expect(await undo("order_items", "ORDERS")).toMatchObject({ code: 0 });
    expect(await rows("SELECT * FROM orders")).toEqual([
      [1, 1, 32],
      [2, 2, 10],
      [3, 3, 10],
      [9, 1, 31],
    ]);
    expect((await rows("SELECT what FROM order_items")).join()).toBe("tea,jam,egg,ham");
    expect((await undo("orders", "order_items")).out).toContain("nothing to restore");
  });

  test("an UPDATE is undone column by column, except for values that were written since", async () => {
    const { db, undo, rows } = await afterMistake(
      SHOP,
      "UPDATE customers SET plan = 'free', email = 'x'",
    );
    await db.exec(
      "UPDATE customers SET email = 'new' WHERE id = 3; DELETE FROM customers WHERE id = 1",
    );
    await db.exec("INSERT INTO customers VALUES (4, 'x', 'free')");
    const refused = await undo("customers");
    expect(refused).toMatchObject({ code: 1, err: expect.stringContaining("--skip-conflicts") });
    expect(refused.out).toContain("customers (id = 1): the row has since been deleted");
    expect((await rows("SELECT DISTINCT plan FROM customers")).join()).toBe("free");
    const { code, out } = await undo("customers", "--skip-conflicts");
    expect(out).toContain("(id = 3): email was 'c', and has since been set to 'new'");
    expect([code, await rows("SELECT * FROM customers")]).toEqual([
      0,
      [
        [2, "b", "pro"],
        [3, "new", "team"],
        [4, "x", "free"],
      ],
    ]);
  });

  test("a dropped column gets its values back once it exists again with its type", async () => {
    const schema = `${SHOP} UPDATE customers SET plan = '007' WHERE id = 2`;
    const { db, undo, rows } = await afterMistake(schema, "ALTER TABLE customers DROP COLUMN plan");
    expect((await undo("customers")).err).toContain("columns plan. Add them again");
    await db.exec("ALTER TABLE customers ADD COLUMN plan INT");
    expect((await undo("customers")).err).toContain("type INT of its column plan would convert");
    await db.exec(`ALTER TABLE customers DROP COLUMN plan;
      ALTER TABLE customers ADD COLUMN plan TEXT NOT NULL DEFAULT 0;
      UPDATE customers SET plan = 'new' WHERE id = 1; UPDATE customers SET email = 'z' WHERE id = 3`);
    expect((await undo("customers", "--skip-conflicts")).out).toContain("Skipped 1 conflict.");
    expect((await rows("SELECT email, plan FROM customers")).join(" ")).toBe("a,new b,007 z,team");
  });

  test("a dropped table gets its rows back once it exists again", async () => {
    const { db, undo, rows } = await afterMistake(SHOP, "DROP TABLE customers", withKeysOff());
    expect((await undo("customers")).err).toContain(
      "It was:\n  CREATE TABLE customers (id INTEGER",
    );
    await db.exec(`CREATE TABLE customers (plan TEXT, vip DEFAULT 0, email TEXT, id INTEGER PRIMARY KEY);
      INSERT INTO customers (email) VALUES ('new')`);
    const { out, err } = await undo("customers", "--skip-conflicts");
    expect(out).toContain("customers (id = 1): another row has this key now");
    expect(err).toContain("older rows of orders still reference the keys");
    expect((await rows("SELECT * FROM customers")).join(" ")).toBe(",0,new,1 pro,0,b,2 team,0,c,3");
  });
});

describe("reused ids", () => {
  test("the children of a skipped row do not attach to the row that has its id", async () => {
    const mistake = "DELETE FROM customers WHERE id > 1; DELETE FROM orders WHERE id = 3";
    const { db, undo, rows } = await afterMistake(SHOP, mistake);
    // The new order has the id and all values of the deleted one.
    await db.exec(`INSERT INTO customers (email) VALUES ('new'), ('newer');
      INSERT INTO orders (customer, day) VALUES (3, 10)`);
    const all = ["customers", "orders", "order_items", "--skip-conflicts"];
    const { out } = await undo(...all);
    expect(out).toContain("orders (id = 2): its parent customers (id = 2) is another row now");
    expect(out).toContain("line = 2): its parent orders (id = 3) may be another row now");
    for (const tables of [all, all.slice(1), all.slice(2)]) await undo(...tables);
    expect(await rows("SELECT customer FROM orders WHERE id = 2")).toEqual([[null]]);
    expect(await rows('SELECT * FROM order_items WHERE "order" = 3')).toEqual([]);
  });

  test("ON DELETE SET NULL is undone by a second run, even if the parent has changed since the first", async () => {
    const { db, undo, rows } = await afterMistake(SHOP, "DELETE FROM customers WHERE id > 1");
    expect((await undo("orders")).out).toContain("was deleted too; name its table as well");
    await undo("customers");
    await db.exec("UPDATE customers SET plan = 'new' WHERE id = 3");
    expect(await undo("orders")).toMatchObject({ code: 0 });
    expect((await rows("SELECT customer FROM orders")).join()).toBe("1,2,3");
    await db.exec("DELETE FROM customers WHERE id = 2");
    expect((await undo("customers", "--skip-conflicts")).out).toContain("has since been deleted");
    expect((await rows("SELECT id FROM customers")).join()).toBe("1,3");
  });

  test("a new row with the id and the mistaken value of a later deleted one is left alone", async () => {
    const schema = `CREATE TABLE teams (id INTEGER PRIMARY KEY);
      CREATE TABLE users (id INTEGER PRIMARY KEY, team REFERENCES teams ON DELETE CASCADE, name, is_admin);
      INSERT INTO teams VALUES (1), (2); INSERT INTO users VALUES (1, 1, 'a', 1), (2, 1, 'b', 1), (3, 2, 'c', 1)`;
    const { db, undo, rows } = await afterMistake(schema, "UPDATE users SET is_admin = 0");
    await db.exec(`UPDATE users SET name = 'A' WHERE id = 1; DELETE FROM teams WHERE id = 2;
      INSERT INTO users VALUES (NULL, 1, 'new', 0)`);
    expect((await undo("users", "--skip-conflicts")).out).toContain("Skipped 1 conflict.");
    expect((await rows("SELECT name, is_admin FROM users")).join(" ")).toBe("A,1 b,1 new,0");
  });

  test("a row that the mistake has put in another's place is overwritten only on request, and if untouched", async () => {
    const mistake = "DELETE FROM customers; INSERT INTO customers (email) VALUES ('x'), ('y')";
    const { db, undo, rows } = await afterMistake(SHOP, mistake);
    await db.exec("UPDATE customers SET email = 'eve' WHERE id = 1");
    const all = ["customers", "orders", "--skip-conflicts"];
    const state = async () =>
      (
        await rows(
          "SELECT email, plan, orders.id FROM customers LEFT JOIN orders ON customer = customers.id",
        )
      ).join(" ");
    await undo(...all);
    expect(await state()).toBe("eve,, y,, c,team,3");
    await undo(...all, "--trust-ids");
    expect(await state()).toBe("eve,, b,pro,2 c,team,3");
  });

  test("a unique index identifies the rows of a table without a primary key", async () => {
    const schema = `CREATE TABLE links (a NOT NULL, b NOT NULL, note); CREATE UNIQUE INDEX ab ON links (a, b);
      INSERT INTO links (a, b) VALUES (1, 1), (1, 2), (1, 3)`;
    const { db, undo, rows } = await afterMistake(schema, "DELETE FROM links");
    await db.exec("INSERT INTO links (a, b) VALUES (7, 7), (1, 2)");
    expect(await undo("links")).toMatchObject({ code: 0 });
    expect((await rows("SELECT rowid, a, b FROM links ORDER BY 1")).join(" ")).toBe(
      "1,7,7 2,1,2 3,1,3 4,1,1",
    );
  });

  test("a row without any key gets a new rowid if its own is taken, and is restored only once", async () => {
    const schema = "CREATE TABLE log (line); INSERT INTO log VALUES ('a'), ('b'), ('c')";
    const { db, undo, rows } = await afterMistake(schema, "DELETE FROM log");
    await db.exec("INSERT INTO log VALUES ('new'); CREATE UNIQUE INDEX lines ON log (line)");
    expect((await undo("log")).out).toContain("log: 3 deleted rows");
    expect((await undo("log")).out).toContain("nothing to restore");
    expect((await rows("SELECT line FROM log ORDER BY rowid")).join()).toBe("new,b,c,a");
  });

  test("a child does not attach to a row that has since taken its parent's id or unique value", async () => {
    const schema = `CREATE TABLE a (id INTEGER PRIMARY KEY, code UNIQUE);
      CREATE TABLE b (name PRIMARY KEY, id REFERENCES a, code REFERENCES a (code));
      INSERT INTO a VALUES (1, 'x'), (2, 'y'), (3, 'z');
      INSERT INTO b VALUES ('moved', NULL, 'x'), ('kept', 2, 'y'), ('reused', 3, NULL)`;
    const { db, undo, rows } = await afterMistake(schema, "DELETE FROM b");
    await db.exec(`UPDATE a SET code = 'w' WHERE id = 1; DELETE FROM a WHERE id = 3;
      INSERT INTO a (code) VALUES ('x')`);
    await undo("b", "--skip-conflicts");
    expect(await rows("SELECT name FROM b")).toEqual([["kept"]]);
  });
});

describe("the transaction", () => {
  test("a write between the preview and the transaction is a conflict", async () => {
    const { db, argv, index, rows } = await afterMistake(SHOP, "UPDATE orders SET day = 0");
    let out = "";
    let release = () => {};
    const { promise: isShown, resolve } = withResolvers<void>();
    const collect = (text: string) => {
      out += text;
      if (text.startsWith("To be restored")) resolve();
    };
    // The lock keeps the repair waiting, but not the preview's reads.
    const holder = db.transaction(
      async (tx) => {
        await tx.exec("UPDATE orders SET day = 5 WHERE id = 2");
        release();
        await isShown;
      },
      { idleMs: 60_000, totalMs: 60_000 },
    );
    await new Promise<void>((done) => (release = done));
    const code = await runProgram([...argv(index), "orders", "--yes"], { out: collect, err() {} });
    await holder;
    expect(out).toMatch(/transaction has found:\n {2}orders \(id = 2\): day was 10/);
    expect([code, (await rows("SELECT day FROM orders")).join()]).toEqual([1, "0,5,0"]);
  });

  test("a unique value that another row has taken is a conflict, even with ON CONFLICT REPLACE", async () => {
    const schema = `CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, email UNIQUE ON CONFLICT REPLACE, nick);
      CREATE UNIQUE INDEX nicks ON users (lower(nick)) WHERE nick <> '';
      CREATE TABLE posts (id INTEGER PRIMARY KEY, author REFERENCES users ON DELETE CASCADE,
        reply_to REFERENCES posts ON DELETE CASCADE);
      INSERT INTO users VALUES (1, 'a', 'a'), (2, 'b', 'b'), (3, 'c', 'c');
      INSERT INTO posts VALUES (1, 3, 4), (2, 3, 5), (3, 3, 1), (4, 1, NULL), (5, 3, NULL)`;
    const { db, undo, rows } = await afterMistake(schema, "DELETE FROM users");
    await db.exec("INSERT INTO users (email, nick) VALUES ('a', 'B')");
    const { code, out } = await undo("users", "posts");
    expect(out).toContain("users (id = 1): a trigger or an ON CONFLICT clause rejects");
    expect([code, await rows("SELECT id FROM users")]).toEqual([1, [[4]]]);
    await undo("users", "posts", "--skip-conflicts");
    expect((await rows("SELECT id FROM users ORDER BY id")).join()).toBe("3,4");
    expect((await rows("SELECT id FROM posts")).join()).toBe("2,5");
  });

  test("a shift of unique values is undone", async () => {
    const schema = `CREATE TABLE list (id INTEGER PRIMARY KEY, place UNIQUE);
      INSERT INTO list SELECT key, key FROM json_each('${JSON.stringify(Array(30).fill(0))}')`;
    const { undo, rows } = await afterMistake(schema, "UPDATE list SET place = place - 1");
    expect(await undo("list")).toMatchObject({ code: 0 });
    expect(await rows("SELECT count(*) FROM list WHERE id = place")).toEqual([[30]]);
  });

  test("a range is undone as one mistake, with a warning", async () => {
    const { db, argv, index, rows } = await afterMistake(SHOP, "UPDATE orders SET day = 0");
    await root.exec("INSERT INTO t VALUES (1)");
    const last = await db.exec(
      "DELETE FROM orders WHERE id = 2; INSERT INTO orders (id) VALUES (7)",
    );
    const { err, out } = await balsa(
      ...argv(`${index}-${last.index}`),
      "orders",
      "--yes",
      "--trust-ids",
    );
    expect(err).toMatch(/this range has 2 writes .* all count as the mistake/);
    expect(out).toContain("inserted 1 row, which an undo does not delete");
    expect((await rows("SELECT id, day FROM orders")).join(" ")).toBe("1,30 2,10 3,10 7,");
    expect((await balsa(...argv(index + 1), "orders")).err).toContain("is not a write to");
  });

  test("more rows than fit in a request are restored, but not more than fit in a transaction", async () => {
    const schema = `CREATE TABLE small (id INTEGER PRIMARY KEY, a); CREATE TABLE large (a);
      WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 12000)
      INSERT INTO small SELECT i, printf('%.620c', 'x') FROM n;
      INSERT INTO large SELECT randomblob(800) FROM small`;
    const { undo, rows } = await afterMistake(schema, "DELETE FROM small; DELETE FROM large");
    expect(await undo("large")).toMatchObject({
      code: 1,
      err: expect.stringMatching(/more than one transaction can carry.*--max-transaction-bytes/),
    });
    expect(await undo("small")).toMatchObject({ code: 0 });
    expect(await rows("SELECT count(*), (SELECT count(*) FROM large) FROM small")).toEqual([
      [12000, 0],
    ]);
  });
});

describe("triggers", () => {
  test("they keep an index and a counter, and a value that one changes is reported", async () => {
    const schema = `CREATE TABLE authors (id INTEGER PRIMARY KEY, posts DEFAULT 0);
      CREATE TABLE posts (id INTEGER PRIMARY KEY, author REFERENCES authors ON DELETE CASCADE, body, version);
      CREATE TABLE totals (n); INSERT INTO totals VALUES (0);
      CREATE VIRTUAL TABLE words USING fts5(body, content = posts, content_rowid = id);
      CREATE TRIGGER added AFTER INSERT ON posts BEGIN
        INSERT INTO words (rowid, body) VALUES (new.id, new.body); UPDATE totals SET n = n + 1;
        UPDATE authors SET posts = posts + 1 WHERE id = new.author;
        UPDATE posts SET version = 1 WHERE id = new.id; END;
      CREATE TRIGGER removed AFTER DELETE ON posts BEGIN
        INSERT INTO words (words, rowid, body) VALUES ('delete', old.id, old.body);
        UPDATE totals SET n = n - 1; END;
      CREATE TRIGGER edited AFTER UPDATE ON posts BEGIN
        UPDATE posts SET version = version + 1 WHERE id = new.id; END;
      INSERT INTO authors (id) VALUES (1); INSERT INTO posts (author, body) VALUES (1, 'red'), (1, 'blue');
      UPDATE posts SET version = 7 WHERE id = 2`;
    const { undo, rows } = await afterMistake(schema, "DELETE FROM authors");
    expect((await undo("words")).err).toContain("it is a full-text index");
    const { out } = await undo("authors", "posts");
    expect(out).toContain("Triggers that will fire: added, edited\n");
    expect(out).toContain("totals (triggers write to it)");
    expect(out).toMatch(/authors.posts in 1 row, and it was set back:\n.* from 2 to 4\n/);
    expect(await rows("SELECT version FROM posts")).toEqual([[2], [8]]);
    const query =
      "SELECT posts, n, words.rowid FROM authors, totals, words WHERE words MATCH 'blue'";
    expect(await rows(query)).toEqual([[2, 2, 2]]);
  });

  test("a counter ends right after later writes, skipped rows and a second run", async () => {
    const schema = `CREATE TABLE posts (id INTEGER PRIMARY KEY AUTOINCREMENT, likes DEFAULT 0);
      CREATE TABLE likes (id INTEGER PRIMARY KEY AUTOINCREMENT, post REFERENCES posts ON DELETE CASCADE);
      CREATE TRIGGER up AFTER INSERT ON likes BEGIN UPDATE posts SET likes = likes + 1 WHERE id = new.post; END;
      CREATE TRIGGER down AFTER DELETE ON likes BEGIN UPDATE posts SET likes = likes - 1 WHERE id = old.post; END;
      INSERT INTO posts (id) VALUES (1), (2), (3), (4); INSERT INTO likes (post) VALUES (1), (2), (3), (4), (4)`;
    const mistake = "DELETE FROM likes; DELETE FROM posts WHERE id = 1";
    const wrong =
      "SELECT * FROM posts WHERE likes <> (SELECT count(*) FROM likes WHERE post = posts.id)";
    const once = await afterMistake(schema, mistake);
    await once.db.exec("INSERT INTO likes VALUES (NULL, 2), (5, 3)");
    expect((await once.undo("posts", "likes", "--skip-conflicts")).out).toContain(
      "likes: 4 deleted rows",
    );
    expect(await once.rows(wrong)).toEqual([]);
    const twice = await afterMistake(schema, mistake);
    await twice.undo("posts");
    await twice.db.exec("INSERT INTO likes (post) VALUES (1), (2)");
    expect((await twice.undo("likes")).out).toContain("likes: 5 deleted rows");
    expect(await twice.rows(wrong)).toEqual([]);
  });

  test("they change no value that the mistake has left alone, also in a second run", async () => {
    const schema = `CREATE TABLE users (id INTEGER PRIMARY KEY, spent DEFAULT 0, last_order);
      CREATE TABLE shops (name PRIMARY KEY, income) WITHOUT ROWID; INSERT INTO shops VALUES ('a', 0);
      CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, user REFERENCES users ON DELETE CASCADE);
      CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, of REFERENCES orders ON DELETE CASCADE);
      CREATE TRIGGER ordered AFTER INSERT ON orders BEGIN UPDATE users SET last_order = new.id WHERE id = new.user; END;
      CREATE TRIGGER bought AFTER INSERT ON items BEGIN
        UPDATE users SET spent = spent + 10 WHERE id = (SELECT user FROM orders WHERE id = new.of); END;
      CREATE TRIGGER earned AFTER UPDATE OF spent ON users BEGIN
        UPDATE OR IGNORE shops SET income = income + new.spent - old.spent; END;
      INSERT INTO users (id) VALUES (1), (2); INSERT INTO orders (user) VALUES (1), (2);
      INSERT INTO items (of) VALUES (1), (2), (2)`;
    const { db, undo, rows } = await afterMistake(
      schema,
      "DELETE FROM users WHERE id = 2; DELETE FROM orders",
    );
    const schemaBefore = await rows("SELECT sql FROM sqlite_schema");
    await db.exec("INSERT INTO orders (user) VALUES (1)");
    expect((await undo("users", "orders", "--prefer", "current")).out).toMatch(
      /users.last_order in 1 row, and it was set back/,
    );
    expect((await undo("items")).out).toContain("items: 3 deleted rows");
    expect((await rows("SELECT users.*, income FROM users, shops")).join(" ")).toBe(
      "1,10,3,30 2,20,2,30",
    );
    expect(await rows("SELECT sql FROM sqlite_schema")).toEqual(schemaBefore);
  });

  test("one that creates child rows can be kept from firing, and one that ignores a row is a conflict", async () => {
    const schema = `CREATE TABLE users (id INTEGER PRIMARY KEY ON CONFLICT REPLACE);
      CREATE TABLE wallets (id INTEGER PRIMARY KEY, user REFERENCES users ON DELETE CASCADE, cents);
      CREATE TABLE seen (id PRIMARY KEY);
      CREATE TRIGGER welcome AFTER INSERT ON users BEGIN INSERT INTO wallets VALUES (NULL, new.id, 0); END;
      CREATE TRIGGER note AFTER INSERT ON users BEGIN INSERT OR IGNORE INTO seen VALUES (new.id); END;
      INSERT INTO users VALUES (1), (2); UPDATE wallets SET cents = 500;
      CREATE TRIGGER banned BEFORE INSERT ON users WHEN new.id = 2 BEGIN SELECT RAISE(IGNORE); END`;
    const { undo, rows, argv, index } = await afterMistake(schema, "DELETE FROM users");
    const triggers = () => rows("SELECT sql FROM sqlite_schema WHERE type = 'trigger'");
    const before = await triggers();
    expect((await balsa(...argv(index), "users")).err).toContain(
      "welcome makes new rows in wallets",
    );
    const both = ["users", "wallets", "--skip-conflicts"];
    expect(await undo(...both)).toMatchObject({
      code: 1,
      err: expect.stringContaining("add --without-trigger welcome"),
    });
    const { out } = await undo(...both, "--without-trigger", "Welcome");
    expect(out).toContain("users (id = 2): a trigger or an ON CONFLICT clause rejects the row");
    expect([await rows("SELECT * FROM wallets"), await triggers()]).toEqual([
      [[1, 1, 500]],
      before,
    ]);
  });
});

/** Runs all cases in one database, because an undo takes a second or more. */
function testCases(cases: readonly UndoCase[], code: number, ...flags: string[]) {
  const all = (part: keyof UndoCase) => cases.flatMap((one) => one[part] ?? []);
  let shop: Awaited<ReturnType<typeof afterMistake>>;
  let output: string;
  beforeAll(async () => {
    shop = await afterMistake(all("schema").join(";"), all("mistake").join(";"));
    if (all("first").length > 0) await shop.undo(...all("first"));
    await shop.db.exec(all("later").join(";"));
    const result = await shop.undo(...all("tables"), ...flags);
    output = result.out + result.err;
    expect(result.code, output).toBe(code);
  }, 120_000);
  for (const { title, query, result, prints = [], isSilentOn } of cases)
    test(title, async () => {
      expect((await shop.rows(query)).join(" ")).toBe(result);
      for (const text of [prints].flat()) expect(output).toContain(text);
      if (isSilentOn !== undefined) expect(output).not.toContain(isSilentOn);
    });
}

describe("without flags", () => testCases(UNAIDED, 0));
describe("conflicts with triggers", () => testCases(BLOCKED, 1, "--skip-conflicts"));
describe("reused keys", () => testCases(REUSED, 0, "--skip-conflicts"));
describe("a second run with --prefer trigger", () =>
  testCases(SECOND_RUN, 0, "--prefer", "trigger"));
describe("a mistake that inserts too", () => testCases(UNBALANCED, 0, "--prefer", "current"));

test("rows that cannot be identified are refused, and virtual tables with their own rows are restored", async () => {
  const schema = `CREATE TABLE nulls (k PRIMARY KEY, v); INSERT INTO nulls VALUES (NULL, 1);
    CREATE TABLE hidden (rowid, oid, _rowid_); INSERT INTO hidden VALUES (1, 1, 1);
    CREATE TABLE rebuilt (v); INSERT INTO rebuilt (rowid, v) VALUES (2, 1), (4, 2);
    CREATE VIRTUAL TABLE docs USING fts5(body); INSERT INTO docs (rowid, body) VALUES (5, 'red'), (6, 'tan');
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); INSERT INTO boxes VALUES (3, 0.5, 2)`;
  const mistake = `DELETE FROM nulls; DELETE FROM hidden; UPDATE rebuilt SET v = 0;
    DELETE FROM docs WHERE rowid = 5; UPDATE docs SET body = ''; DELETE FROM boxes`;
  const { db, undo, rows } = await afterMistake(schema, mistake);
  await db.exec(`CREATE TABLE next AS SELECT * FROM rebuilt; DROP TABLE rebuilt;
    ALTER TABLE next RENAME TO rebuilt`);
  const reasons = { nulls: "NULL in their primary", hidden: "no key", rebuilt: "rowids may have" };
  for (const [table, reason] of Object.entries(reasons))
    expect(await undo(table)).toMatchObject({ code: 1, err: expect.stringContaining(reason) });
  expect((await undo("docs", "boxes")).out).toContain("(rowid = 6): the row with this id may be");
  expect(await undo("docs", "boxes", "--trust-ids")).toMatchObject({ code: 0 });
  expect(await rows("SELECT rowid FROM docs WHERE docs MATCH 'red OR tan'")).toEqual([[5], [6]]);
  expect(await rows("SELECT * FROM boxes")).toEqual([[3, 0.5, 2]]);
});

describe("the replay of the later writes", () => {
  test.each([1, 2, 3, 4, 5, 6, 7, 8])(
    "generated scenario %i gives the model's result, or changes nothing",
    async (seed) => {
      const { schema, mistake, name, later, query, untouched, undone, isClear } =
        generateScenario(seed);
      const { db, undo, rows } = await afterMistake(schema, mistake);
      for (const sql of later) await db.exec(sql);
      const { code, err } = await undo(name, "--skip-conflicts");
      expect(err).not.toContain("not all known");
      expect(await rows(query)).toEqual(code === 0 || isClear ? undone : untouched);
    },
  );

  test("a repeated write of the same value stays, also beside a full-text index and ALTER COLUMN", async () => {
    const schema = `${SHOP} CREATE VIRTUAL TABLE words USING fts5(body)`;
    const { db, undo, rows } = await afterMistake(schema, "UPDATE customers SET plan = 'x'");
    for (const id of [9, 1, 9, 2])
      await db.prepare("UPDATE customers SET plan = 'x' WHERE id = ?").run(id);
    await db.exec(`INSERT INTO words VALUES ('a'); INSERT INTO customers (id) VALUES (4);
      INSERT INTO words VALUES ('b'); ALTER TABLE customers ALTER COLUMN plan TO plan TEXT DEFAULT ''`);
    const flags = ["--skip-conflicts", "--ignore-index", "words"];
    expect((await undo("customers", "--skip-conflicts")).err).toContain("--ignore-index words");
    expect((await undo("customers", ...flags)).out).toContain("Skipped 2 conflicts.");
    expect((await rows("SELECT plan FROM customers")).join()).toBe("x,x,team,");
  });

  test("a deleted row that a later statement's parameters would have matched is a conflict", async () => {
    const { db, undo, rows } = await afterMistake(SHOP, "DELETE FROM orders");
    await db.prepare("UPDATE orders SET day = day * :by WHERE day > :day").run({ by: 24, day: 20 });
    await db.prepare("UPDATE orders SET day = ?2 WHERE id = ?1").run(2, 3);
    await db.prepare("DELETE FROM orders WHERE id = ?").run(7);
    const { code, out } = await undo("orders");
    expect(code).toBe(1);
    expect(out).toMatch(/orders \(id = 1\): write \d+ would have updated or deleted the row/);
    await undo("orders", "--skip-conflicts");
    expect(await rows("SELECT id FROM orders")).toEqual([[3]]);
  });

  test("random values reach the same rows as in the cluster, whatever index an UPDATE uses", async () => {
    const schema = `CREATE TABLE u (id INTEGER PRIMARY KEY, org, name, token, b); CREATE INDEX i ON u (org, name);
      INSERT INTO u VALUES (1, 1, 'z', 1, 0), (2, 1, 'm', 2, 0), (3, 1, 'a', 3, 0)`;
    const { db, undo, rows } = await afterMistake(schema, "UPDATE u SET token = NULL, b = 1");
    await db.prepare("UPDATE u SET token = hex(randomblob(8)) WHERE org = 1 RETURNING id").all();
    const token = (await rows("SELECT token FROM u WHERE id = 1")).join();
    await db.prepare("UPDATE u SET b = 1 WHERE token = ?").run(token);
    await undo("u", "--skip-conflicts");
    expect((await rows("SELECT b FROM u ORDER BY id")).join()).toBe("1,0,0");
  });

  test("it is not disturbed by statistics, migrations, savepoints or a table's copy", async () => {
    const schema = `${SHOP} CREATE TABLE tags (name TEXT PRIMARY KEY); CREATE TABLE old (name TEXT PRIMARY KEY);
      INSERT INTO old (rowid, name) VALUES (5, 'a'), (9, 'b')`;
    const { db, undo, rows } = await afterMistake(schema, "UPDATE customers SET email = NULL");
    await db.exec(
      "ANALYZE; CREATE INDEX by_day ON orders (day); CREATE VIEW v AS SELECT * FROM orders",
    );
    await db.exec("INSERT INTO tags SELECT * FROM old");
    await db.exec("DELETE FROM old");
    await db.prepare("UPDATE orders SET day = abs(random() % 9) WHERE day > 0 RETURNING id").all();
    await db.transaction(async (tx) => {
      await tx.exec("ALTER TABLE customers RENAME email TO mail");
      const inner = tx.transaction(async (nested) => {
        await nested.exec("ALTER TABLE customers DROP mail");
        throw new Error("back");
      });
      await expect(inner).rejects.toThrow("back");
    });
    await db.exec("UPDATE customers SET mail = 'new' WHERE id = 3");
    await db.exec(`CREATE TABLE next (plan TEXT, mail TEXT, id INTEGER PRIMARY KEY);
      INSERT INTO next SELECT plan, mail, id FROM customers; DROP TABLE customers;
      ALTER TABLE next RENAME TO customers`);
    const { out, err } = await undo("customers", "--skip-conflicts");
    expect(out, err).toContain("Skipped 1 conflict.");
    expect((await rows("SELECT mail FROM customers")).join()).toBe("a,b,new");
  });

  test("mistakes in the same rows are undone one at a time, newest first", async () => {
    const { db, undo, rows, argv } = await afterMistake(SHOP, "UPDATE order_items SET what = 'x'");
    const second = await db.exec("UPDATE order_items SET what = 'y'");
    const third = await db.exec("DELETE FROM order_items");
    for (const { index } of [third, second]) await balsa(...argv(index), "order_items", "--yes");
    expect(await undo("order_items")).toMatchObject({ code: 0 });
    expect((await rows("SELECT what FROM order_items")).join()).toBe("tea,jam,egg,ham");
  });

  test("a mistake that is a large transaction is undone", async () => {
    const { db, argv, rows } = await afterMistake(SHOP, "CREATE TABLE padding (b)");
    await db.transaction(async (tx) => {
      await tx.exec("UPDATE orders SET day = 0");
      for (let step = 0; step < 6; step += 1)
        await tx.prepare("INSERT INTO padding VALUES (?)").run(Buffer.alloc(2 ** 20));
    });
    const index = db.seenIndex;
    await db.exec("UPDATE orders SET day = 0 WHERE id = 2");
    await balsa(...argv(index), "orders", "--yes", "--skip-conflicts");
    expect((await rows("SELECT day FROM orders")).join()).toBe("30,0,10");
  });

  test("a write that has replaced the database is undone with --trust-ids", async () => {
    const { db, argv, rows, index } = await afterMistake(
      SHOP,
      "INSERT INTO orders (id) VALUES (9)",
    );
    const flags = ["--replace", "--yes", "--endpoints", cluster.endpoints.join()];
    const { out } = await balsa(
      "database",
      "rewind",
      db.databaseName,
      "--before",
      `${index}`,
      ...flags,
    );
    const [, write = ""] = /To undo it: .* --before (\d+)/.exec(out) ?? [];
    expect(await balsa(...argv(write), "orders", "--yes", "--trust-ids")).toMatchObject({
      code: 0,
    });
    expect((await rows("SELECT id FROM orders")).join()).toBe("1,2,3,9");
  });

  test("it ends where the database was replaced, so only --trust-ids undoes an earlier write", async () => {
    const { db, undo, rows } = await afterMistake(SHOP, "DELETE FROM order_items");
    const { index } = await db.exec("UPDATE orders SET day = 0");
    const flags = ["--replace", "--yes", "--endpoints", cluster.endpoints.join()];
    await balsa("database", "rewind", db.databaseName, "--before", `${index}`, ...flags);
    expect((await undo("order_items")).err).toMatch(/has replaced the database.*--trust-ids/);
    expect(await undo("order_items", "--trust-ids")).toMatchObject({ code: 0 });
    expect(await rows("SELECT count(*) FROM order_items")).toEqual([[4]]);
  });
});

test("a write is undone in a large database that was forked after the base copy", async () => {
  const { db } = await afterMistake(SHOP, "CREATE TABLE big AS SELECT randomblob(6000000) AS b");
  await root.databases.create("large-fork", { from: db.databaseName });
  const fork = root.database("large-fork");
  const { index } = await fork.exec("DELETE FROM order_items");
  const flags = ["--yes", "--endpoints", cluster.endpoints.join()];
  const undone = await balsa("database", "undo", "large-fork", `${index}`, "order_items", ...flags);
  expect(undone.err).not.toContain("ENOENT");
  expect(await fork.prepare("SELECT count(*) AS n FROM order_items").get()).toEqual({ n: 4 });
});

test("rows do not go into another database that has taken the name", async () => {
  const { db, undo } = await afterMistake(SHOP, "DELETE FROM order_items");
  await root.databases.drop(db.databaseName);
  await root.databases.create(db.databaseName);
  await root.database(db.databaseName).exec(`${SHOP} DELETE FROM order_items`);
  expect((await undo("order_items")).err).toMatch(/has dropped the database .* database rewind/);
});

test("the suggested table names cannot become options or shell commands", async () => {
  const tables = ['"--yes"', `"a\\';b"`];
  const { argv, index } = await afterMistake(
    tables
      .map(
        (name) => `CREATE TABLE ${name} (id INTEGER PRIMARY KEY); INSERT INTO ${name} VALUES (1);`,
      )
      .join(""),
    tables.map((name) => `DELETE FROM ${name};`).join(""),
  );
  const { err } = await balsa(...argv(index));
  expect(err).toContain(String.raw`to restore: -- --yes 'a'\\''\'';b'`);
});
