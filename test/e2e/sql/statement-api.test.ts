/**
 * Runs one table of calls on the client, both kinds of transaction, a procedure and `node.local`.
 */

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Locking, ProcedureTransaction } from "../../../src/client/index.ts";
import type { EmbeddedNode } from "../../../src/embedded/index.ts";
import { foundCluster } from "../../../src/server/founding.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";

// The built module is used, because the node's worker thread cannot run TypeScript.
const { openNode }: typeof import("../../../src/embedded/index.ts") = await import(
  new URL("../../../dist/embedded/index.js", import.meta.url).href
);

/**
 * A call's source text is copied into the procedure module, so it cannot use this file's variables.
 */
type Call = (on: Pick<ProcedureTransaction, "prepare" | "sql">) => unknown;

const LARGE = 2n ** 53n + 1n;
const ROWS = [
  { id: 1, v: "a" },
  { id: 2, v: null },
  { id: 3, v: LARGE },
];
const VALUES = ["a", null, LARGE];
const INVALID = { code: "INVALID_ARGUMENT" };

const READS: [Call, unknown][] = [
  [(on) => on.prepare("SELECT * FROM t").all(), ROWS],
  [(on) => on.prepare("SELECT * FROM t").iterate(), ROWS],
  [(on) => on.prepare("SELECT * FROM t WHERE id = ?").get(3), ROWS[2]],
  [(on) => on.prepare("SELECT * FROM t WHERE id = :id").raw().get({ id: 9 }), undefined],
  [(on) => on.sql`SELECT * FROM t WHERE id IN ${[1, 2]} ${on.sql`LIMIT ${1}`}`.all(), [ROWS[0]]],
  [(on) => on.sql`SELECT * FROM t WHERE id = ${3}`.raw().all(), [[3, LARGE]]],
  [(on) => on.sql`SELECT v, id AS "0" FROM t`.pluck().all(), VALUES],
  [(on) => on.sql`SELECT v FROM t`.pluck().iterate(), VALUES],
  [(on) => on.sql`SELECT v FROM t WHERE id = 2`.pluck().get(), null],
  [(on) => on.sql`SELECT v FROM t WHERE id = 9`.pluck().get(), undefined],
  [(on) => on.sql`SELECT 1, 2`.pluck().raw().get(), [1, 2]],
  [(on) => on.sql`SELECT 1, 2`.raw().pluck().safeIntegers().get(), 1n],
  [(on) => on.sql`SELECT 1, 2.0`.safeIntegers().raw().get(), [1n, 2]],
  [
    (on) => on.sql`SELECT id FROM t`.pluck().query(),
    expect.objectContaining({ columns: ["id"], types: ["INTEGER"], rows: [1, 2, 3], changes: 0 }),
  ],
  [
    (on) => on.sql`SELECT id AS n FROM t WHERE id = ${1}`.pluck().columns(),
    [{ name: "n", column: "id", table: "t", database: "main", type: "INTEGER" }],
  ],
  [
    (on) => {
      const original = on.prepare("SELECT 1 AS n");
      original.pluck();
      original.safeIntegers();
      return original.get();
    },
    { n: 1 },
  ],
  [(on) => on.prepare("SELECT $2, $1").raw().get("a", "b"), ["b", "a"]],
  [(on) => on.prepare("SELECT ?2, ?1").raw().get(["a", "b"]), ["b", "a"]],
  [(on) => on.prepare("SELECT :a, :b").raw().get(["a", "b"]), ["a", "b"]],
  [
    (on) =>
      on.sql`SELECT ${true}, ${1000} || '', typeof(${2 ** 60}), ${Uint16Array.of(257)}`.raw().get(),
    [1, "1000", "integer", Buffer.of(1, 1)],
  ],
  [(on) => on.prepare("SELEC").source, "SELEC"],
  [(on) => on.prepare("SELEC").get(), { code: "SQLITE_ERROR" }],
  [(on) => on.prepare("DELETE FROM t").all(), { code: "REFUSED" }],
  [(on) => on.prepare("SELECT ?").get(), INVALID],
  [(on) => on.prepare("SELECT ?").get(undefined as never), INVALID],
  [(on) => on.prepare("SELECT ?").get(new Date() as never), INVALID],
  [(on) => on.prepare("SELECT 1").raw(false as never), INVALID],
  [(on) => on.prepare(1 as never), INVALID],
  [(on) => on.sql`SELECT '${1}'`, INVALID],
  [(on) => on.sql`SELECT 1`.get(1 as never), INVALID],
];

const WRITES: [Call, unknown][] = [
  [
    (on) => on.sql`REPLACE INTO w VALUES ${[[1, "a"], [2, "b"]]}`.run(),
    expect.objectContaining({ changes: 2, lastInsertRowid: 2 }),
  ],
  [(on) => on.sql`REPLACE INTO w VALUES (3, 'abc') RETURNING v`.pluck().iterate(), ["abc"]],
  [
    (on) => on.sql`REPLACE INTO w VALUES (4, 'abc') RETURNING v`.pluck().query(),
    expect.objectContaining({ rows: ["abc"], changes: 1, lastInsertRowid: 4 }),
  ],
  [(on) => on.sql`INSERT INTO t VALUES (1, 1)`.run(), { code: "SQLITE_CONSTRAINT_PRIMARYKEY" }],
  [
    (on) => (on as ProcedureTransaction).transaction((tx) => tx.batch([tx.sql`SELECT ${1} AS n`])),
    [expect.objectContaining({ rows: [{ n: 1 }] })],
  ],
];

const CALLS = [...READS, ...WRITES];
const dir = mkdtempSync(join(tmpdir(), "balsa-statements-"));
let node: EmbeddedNode;

beforeAll(async () => {
  const procedures = join(dir, "procedures.mjs");
  writeFileSync(
    procedures,
    `export function call(tx, at) {
      const result = [${CALLS.map(([call]) => call).join(",")}][at](tx);
      return result?.next ? [...result] : result;
    }`,
  );
  const listen = `127.0.0.1:${await freePorts(1)}`;
  foundCluster(join(dir, "node"));
  node = await openNode({
    id: 1,
    dir: join(dir, "node"),
    listen,
    peers: { 1: listen },
    procedures,
    logLevel: "error",
  });
  await node.db.ready();
  await node.db.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, v); CREATE TABLE w (id INTEGER PRIMARY KEY, v);
    INSERT INTO t VALUES (1, 'a'), (2, NULL), (3, ${LARGE})`);
});

afterAll(async () => {
  await node?.close();
  rmSync(dir, { recursive: true, force: true });
});

async function resultOf(call: Call, on: object): Promise<unknown> {
  const result = await call(on as ProcedureTransaction);
  if (!("next" in Object(result))) return result;
  const rows: unknown[] = [];
  for await (const row of result as AsyncIterable<unknown>) rows.push(row);
  return rows;
}

const inTransaction = (locking: Locking) => (call: Call) =>
  node.db.transaction((tx) => resultOf(call, tx), { locking });

test.for<[string, (call: Call, at: number) => Promise<unknown>]>([
  ["the client", (call) => resultOf(call, node.db)],
  ["a transaction", inTransaction("database")],
  ["a transaction that locks rows", inTransaction("rows")],
  [
    "a procedure",
    (_, at) =>
      node.db.procedures<{ call(tx: ProcedureTransaction, at: number): unknown }>().call(at),
  ],
  ["node.local", (call) => resultOf(call, node.local satisfies Parameters<Call>[0])],
])("statements have the common results and errors in %s", async ([name, run]) => {
  for (const [at, [call, expected]] of (name === "node.local" ? READS : CALLS).entries()) {
    const result = await run(call, at).catch(({ code, facts }) => ({ code: facts?.code ?? code }));
    expect.soft(result, String(call)).toEqual(expected);
  }
});

test("node.local refuses to run a write", () => {
  expect(() => node.local.sql`DELETE FROM t`.run()).toThrow(/read-only, so use node.db/);
});

test("a plucked query can be watched", async () => {
  const live = node.db.sql`SELECT v FROM t`.pluck().watch();
  expect((await live.next()).value.rows).toEqual(VALUES);
  await live.return?.();
});
