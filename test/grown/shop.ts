/** The database of `make grown`: a shop whose rows can be checked against their ids. */

import { deepStrictEqual } from "node:assert";
import Sqlite from "better-sqlite3";

/** 3 GB have a million customers, each with 6 orders, 12 items and a review: 20 million rows. */
const BYTES_PER_CUSTOMER = 3_000;
const PRODUCTS = 100_003;
const WORDS = 5_003;

const ORDERS = `(id INTEGER PRIMARY KEY, customer_id INTEGER NOT NULL REFERENCES customer (id),
  total INTEGER NOT NULL, address TEXT, label TEXT)`;
const ORDERS_INDEX = "CREATE INDEX orders_customer ON orders (customer_id)";

/** Reads the rows of a query as arrays, from a cluster or from a file. */
export type Query = (sql: string) => unknown[] | Promise<unknown[]>;

export interface SchemaChange {
  readonly sql: string;
  /** A query that returns 1 after the change. */
  readonly proof: string;
  /** The tables whose foreign keys the change may check once. */
  readonly checked?: readonly string[];
}

export const SCHEMA_CHANGES = {
  table: {
    sql: "CREATE TABLE coupon (code TEXT PRIMARY KEY, customer_id REFERENCES customer (id));",
    proof: "SELECT count(*) + 1 FROM coupon",
  },
  column: {
    sql: "ALTER TABLE item ADD COLUMN is_gift INTEGER NOT NULL DEFAULT 1;",
    proof: "SELECT is_gift FROM item WHERE id = 1",
  },
  index: {
    sql: "CREATE INDEX item_product ON item (product);",
    proof: "SELECT min(id) FROM item INDEXED BY item_product WHERE product = 7919",
  },
  fill: {
    sql: "UPDATE orders SET label = 'order ' || id;",
    proof: "SELECT label = 'order ' || id FROM orders ORDER BY id DESC LIMIT 1",
  },
  rebuild: {
    sql: [
      "PRAGMA foreign_keys=OFF;",
      `CREATE TABLE __new_orders ${ORDERS.replace("address TEXT", "address TEXT NOT NULL")};`,
      `INSERT INTO __new_orders (id, customer_id, total, address, label)
        SELECT id, customer_id, total, address, label FROM orders;`,
      "DROP TABLE orders;",
      "ALTER TABLE __new_orders RENAME TO orders;",
      "PRAGMA foreign_keys=ON;",
      `${ORDERS_INDEX};`,
    ].join("--> statement-breakpoint\n"),
    proof:
      "SELECT instr(sql, 'address TEXT NOT NULL') > 0 FROM sqlite_schema WHERE name = 'orders'",
    checked: ["orders", "item", "visit"],
  },
} satisfies Record<string, SchemaChange>;

export class Shop {
  readonly customers: number;

  constructor(bytes: number) {
    this.customers = Math.ceil(bytes / BYTES_PER_CUSTOMER);
  }

  /** Creates the file. The load writes to `visit`, and nothing reads `rare` until it is damaged. */
  build(path: string): void {
    const { customers } = this;
    const insert = (table: string, each: number, values: string) =>
      `WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < ${each * customers})
       INSERT INTO ${table} SELECT i, ${values} FROM s`;
    const words = [1, 7, 31, 101, 211, 401].map((step) => `'w' || (i * ${step} % ${WORDS}) || ' '`);
    const file = new Sqlite(path);
    file.exec(`
      PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA foreign_keys = OFF;
      CREATE TABLE rare (x);
      CREATE TABLE visit (id INTEGER PRIMARY KEY, order_id INTEGER REFERENCES orders (id));
      CREATE TABLE post (id INTEGER PRIMARY KEY, customer_id REFERENCES customer (id), body TEXT);
      CREATE TABLE customer (id INTEGER PRIMARY KEY, email TEXT NOT NULL, profile TEXT);
      CREATE TABLE orders ${ORDERS};
      CREATE TABLE item (id INTEGER PRIMARY KEY, order_id INTEGER NOT NULL REFERENCES orders (id),
        product INTEGER NOT NULL, details TEXT);
      CREATE TABLE review (id INTEGER PRIMARY KEY, item_id REFERENCES item (id), body TEXT, photo);
      CREATE VIRTUAL TABLE search USING fts5 (body, content = review, content_rowid = id);
      ${insert("customer", 1, "printf('c%08d@example.com', i), hex(randomblob(80))")};
      ${insert("orders", 6, `i % ${customers} + 1, i * 31 % 9973, hex(randomblob(55)), NULL`)};
      ${insert("item", 12, `(i + 1) / 2, i * 7919 % ${PRODUCTS}, hex(randomblob(50))`)};
      ${insert("review", 1, `i * 12, ${words.join(" || ")} || 'r' || i, randomblob(250)`)};
      CREATE UNIQUE INDEX customer_email ON customer (email);
      ${ORDERS_INDEX};
      CREATE INDEX item_order ON item (order_id);
      INSERT INTO search (search) VALUES ('rebuild')`);
    file.close();
  }

  randomOrder(): number {
    return 1 + Math.floor(Math.random() * 6 * this.customers);
  }

  /** Reads an order with its items, and searches for a review. @throws AssertionError */
  async read(query: Query, order = this.randomOrder()): Promise<void> {
    const review = Math.ceil(order / 6);
    const rows = await query(
      `SELECT total, product, (SELECT rowid FROM search WHERE search MATCH 'r${review}')
       FROM orders JOIN item ON order_id = orders.id WHERE orders.id = ${order} ORDER BY item.id`,
    );
    const rowOf = (item: number) => [(order * 31) % 9973, (item * 7919) % PRODUCTS, review];
    deepStrictEqual(rows, [rowOf(2 * order - 1), rowOf(2 * order)], `order ${order} is wrong`);
  }
}

/** How long a schema change takes on plain SQLite, and one check of the keys that it affects. */
export interface PlainTime {
  readonly changeMs: number;
  readonly checkMs: number;
}

/** Makes a schema change with better-sqlite3, in the journal mode that a server would use. */
export function changePlain(path: string, { sql, checked = [] }: SchemaChange): PlainTime {
  const file = new Sqlite(path);
  const timed = (run: () => void) => {
    const startMs = performance.now();
    run();
    return performance.now() - startMs;
  };
  file.exec(`PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ${checked.length === 0}`);
  const changeMs = timed(file.transaction(() => file.exec(sql)));
  const checkMs = timed(() => checked.map((table) => file.pragma(`foreign_key_check (${table})`)));
  file.close();
  return { changeMs, checkMs };
}
