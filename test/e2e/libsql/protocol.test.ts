/** The libSQL wire protocol: batons, conditions, limits and rejected requests. */

import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";

let cluster: TestCluster;
let url = "";

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  url = `http://${(await cluster.ready()).endpoint}`;
  await send([execute("CREATE TABLE a (id INTEGER PRIMARY KEY, n UNIQUE)")]);
});
afterAll(() => cluster?.stop());

interface Answer {
  readonly baton: string | null;
  // biome-ignore lint/suspicious/noExplicitAny: JSON
  readonly results: any[];
}

async function post(path: string, body: unknown, headers: Record<string, string> = {}) {
  const text = typeof body === "string" ? body : JSON.stringify(body);
  const response = await fetch(url + path, {
    method: "POST",
    body: text,
    headers: { "content-type": "application/json", ...headers },
  });
  return { status: response.status, text: await response.text() };
}

async function send(requests: object[], baton: string | null = null): Promise<Answer> {
  const { status, text } = await post("/v3/pipeline", { baton, requests });
  expect(status, text).toBe(200);
  return JSON.parse(text);
}

const execute = (sql: string) => ({ type: "execute", stmt: { sql } });
const AUTOCOMMIT = { type: "get_autocommit" };

describe("streams", () => {
  test("a transaction can be continued only with the most recent baton", async () => {
    const begun = await send([
      execute("BEGIN"),
      execute("INSERT INTO a VALUES (1, 1)"),
      AUTOCOMMIT,
    ]);
    expect(begun.results[2].response.is_autocommit).toBe(false);
    const next = await send([execute("SELECT count(*) FROM a")], begun.baton);
    expect(next.baton).not.toBe(begun.baton);
    expect(next.results[0].response.result.rows).toEqual([[{ type: "integer", value: "1" }]]);
    const again = await post("/v3/pipeline", { baton: begun.baton, requests: [AUTOCOMMIT] });
    expect(again).toMatchObject({
      status: 400,
      text: expect.stringContaining("TRANSACTION_ABORTED"),
    });
    const ended = await send([execute("ROLLBACK"), AUTOCOMMIT, { type: "close" }], next.baton);
    expect(ended.results[1].response.is_autocommit).toBe(true);
    expect(ended.baton).toBeNull();
  });

  test.for([
    [
      "a statement",
      ["BEGIN", "INSERT INTO a VALUES (90, 90)", "INSERT INTO a VALUES (91, 90)", "COMMIT"],
    ],
    ["a savepoint", ["SAVEPOINT s", "INSERT INTO a VALUES (90, 90)", "nonsense", "RELEASE s"]],
  ] as const)(
    "a transaction does not commit in the request in which %s has failed",
    async ([, texts]) => {
      const steps = texts.map((sql) => ({ stmt: { sql } }));
      const pipelined = await send([...texts.map(execute), { type: "close" }]);
      expect(pipelined.results[3].error.code).toBe("TRANSACTION_ABORTED");
      await send([{ type: "batch", batch: { steps } }, { type: "close" }]);
      const { results } = await send([execute("SELECT * FROM a WHERE id >= 90")]);
      expect(results[0].response.result.rows).toEqual([]);
    },
  );

  test.for([execute("BEGIN"), { type: "sequence", sql: "BEGIN; DELETE FROM a" }])(
    "a $type request fails if its stream closes before its transaction can be used",
    async (request) => {
      const { results } = await send([request, AUTOCOMMIT, { type: "close" }]);
      expect(results[0].error.message).toMatch("transaction() or batch()");
    },
  );

  test("a transaction commits after a failure that the client has seen", async () => {
    const { baton } = await send(["BEGIN", "CREATE TABLE seen (n)", "nonsense"].map(execute));
    const { results } = await send([execute("COMMIT"), execute("DROP TABLE seen")], baton);
    expect(results.map(({ type }) => type)).toEqual(["ok", "ok"]);
  });

  test("closing a stream rolls back its open transaction", async () => {
    await send([execute("BEGIN"), execute("INSERT INTO a VALUES (2, 2)"), { type: "close" }]);
    const { results } = await send([execute("SELECT * FROM a WHERE id = 2")]);
    expect(results[0].response.result.rows).toEqual([]);
  });

  test("BEGIN IMMEDIATE blocks other writers even before its first statement", async () => {
    const { baton } = await send([execute("BEGIN IMMEDIATE")]);
    let isDone = false;
    const write = send([execute("INSERT INTO a VALUES (3, 3)")]).then(() => {
      isDone = true;
    });
    // If the write were not blocked, it would have run by the time this response arrives.
    const read = await send([execute("SELECT * FROM a WHERE id = 3")], baton);
    expect(read.results[0].response.result.rows).toEqual([]);
    expect(isDone).toBe(false);
    await send([execute("COMMIT"), { type: "close" }], read.baton);
    await write;
  });

  test("a stream stores SQL, and all requests run even if one fails", async () => {
    const { results, baton } = await send([
      { type: "store_sql", sql_id: 1, sql: "SELECT 7 AS seven" },
      execute("SELEC"),
      { type: "execute", stmt: { sql_id: 1 } },
      { type: "dance" },
    ]);
    expect(results.map(({ type }) => type)).toEqual(["ok", "error", "ok", "error"]);
    expect(results[1].error).toMatchObject({ code: "SQLITE_ERROR" });
    const later = await send(
      [
        { type: "close_sql", sql_id: 1 },
        { type: "execute", stmt: { sql_id: 1 } },
      ],
      baton,
    );
    expect(later.results.map(({ type }) => type)).toEqual(["ok", "error"]);
  });

  test("the steps of a batch run only if their conditions are met", async () => {
    const step = (sql: string, condition?: object) => ({ stmt: { sql }, condition });
    const failed = { type: "error", step: 0 };
    const steps = [
      step("INSERT INTO missing VALUES (1)"),
      step("SELECT 1", { type: "ok", step: 0 }),
      step("SELECT 2", { type: "and", conds: [failed, { type: "is_autocommit" }] }),
    ];
    const { results } = await send([{ type: "batch", batch: { steps } }]);
    const { step_results, step_errors } = results[0].response.result;
    expect(step_results.map((result: unknown) => result !== null)).toEqual([false, false, true]);
    expect(step_errors[0].message).toContain("no such table");
  });

  test("describe returns a statement's parameters and columns without executing it", async () => {
    const describeSql = async (sql: string) => {
      const { results } = await send([{ type: "describe", sql }]);
      return results[0].response?.result ?? results[0].error;
    };
    expect(await describeSql("SELECT id AS x, n AS x FROM a WHERE n = :n")).toEqual({
      params: [{ name: ":n" }],
      cols: [
        { name: "x", decltype: "INTEGER" },
        { name: "x", decltype: null },
      ],
      is_explain: false,
      is_readonly: true,
    });
    const insert = await describeSql("INSERT INTO a VALUES (9, ?)");
    expect(insert).toMatchObject({ params: [{ name: null }], is_readonly: false });
    expect(await describeSql("INSERT INTO missing VALUES (1)")).toMatchObject({
      code: "SQLITE_ERROR",
    });
    const { results } = await send([execute("SELECT * FROM a WHERE id = 9")]);
    expect(results[0].response.result.rows).toEqual([]);
  });

  test("describe returns RETURNING columns, even for an uncommitted table", async () => {
    const { results } = await send([
      { type: "describe", sql: "DELETE FROM a RETURNING id;" },
      execute("BEGIN"),
      execute("CREATE TABLE fresh (at DATE)"),
      { type: "describe", sql: "INSERT INTO fresh VALUES (?) RETURNING at" },
      { type: "describe", sql: "COMMIT" },
      { type: "close" },
    ]);
    expect([0, 3, 4].map((at) => results[at].response.result.cols)).toEqual([
      [{ name: "id", decltype: "INTEGER" }],
      [{ name: "at", decltype: "DATE" }],
      [],
    ]);
  });
});

const integer = (value: number) => ({ type: "integer", value: `${value}` });

describe("values", () => {
  const run = async (sql: string, more: object = {}) => {
    const [{ response, error }] = (await send([{ type: "execute", stmt: { sql, ...more } }]))
      .results;
    return response?.result ?? error;
  };
  const named = (...pairs: [string, number][]) =>
    pairs.map(([name, value]) => ({ name, value: integer(value) }));

  test("a parameter keeps the type that it was sent with", async () => {
    const args = [{ type: "float", value: 100 }, integer(100)];
    const { rows } = await run("SELECT 1999 / ?, 1999 / ?", { args });
    expect(rows).toEqual([[{ type: "float", value: 19.99 }, integer(19)]]);
  });

  test.each([
    ["$1 - $2", { args: [3, 1].map(integer) }],
    ["$2 - $1", { args: [3, 1].map(integer) }],
    ["$2 - ?", { args: [3, 1].map(integer) }],
    ["$2 - $1", { named_args: named(["1", 1], ["2", 3]) }],
    [":a - @b + :a - :a", { args: [3, 1].map(integer) }],
    ["?1 - :b", { args: [3, 1].map(integer) }],
    [":__proto__ - ?", { args: [3, 1].map(integer) }],
    ["? - :b", { args: [integer(3)], named_args: named(["b", 1]) }],
    [":a - :b", { args: [3, 9].map(integer), named_args: named([":b", 1]) }],
    ["?2 - ?1", { named_args: named(["?2", 3], ["?1", 1]) }],
    [":a + @a", { named_args: named(["a", 1]) }],
  ])("the parameters of %s are bound by position, by name, or both", async (terms, values) => {
    expect(await run(`SELECT ${terms}`, values)).toMatchObject({
      cols: [{ name: terms }],
      rows: [[integer(2)]],
    });
  });

  test("a missing value is rejected, as are two values whose names differ only in their prefix", async () => {
    const named_args = named([":a", 1], ["@a", 2]);
    expect((await run("SELECT :a, @a", { named_args })).message).toContain("rename one");
    expect((await run("SELECT :a, :b", { named_args })).message).toContain("parameter b");
  });

  test("an insert can report a rowid of 0", async () => {
    expect(await run("INSERT INTO a VALUES (0, 0)")).toMatchObject({ last_insert_rowid: "0" });
  });

  test("JSON encodes whole numbers and negative zero as floats, and escapes line separators", async () => {
    const steps = [{ stmt: { sql: `SELECT -0.0, 2.0, char(133, 8232, 8233) AS "\u2028"` } }];
    const { text } = await post("/v3/cursor", { batch: { steps } });
    expect(text).toMatch(/"value":-0\.0}.*"value":2\.0}.*"value":"\\u0085\\u2028\\u2029"/);
    expect(text).not.toContain("\u2028");
  });
});

describe("version 1", () => {
  const stmt = (sql: string) => ({ stmt: { sql } });

  test("version 1 executes batches and statements, and reports errors with status 400", async () => {
    const steps = ["BEGIN", "INSERT INTO a VALUES (11, 11)", "COMMIT"].map(stmt);
    const batch = await post("/v1/batch", { batch: { steps } });
    expect(JSON.parse(batch.text).result.step_errors).toEqual([null, null, null]);
    const read = await post("/v1/execute", stmt("SELECT n FROM a WHERE id = 11"));
    expect(JSON.parse(read.text).result.rows).toEqual([[integer(11)]]);
    expect(await post("/v1/execute", stmt("INSERT INTO a VALUES (11, 11)"))).toMatchObject({
      status: 400,
      text: expect.stringContaining("SQLITE_CONSTRAINT"),
    });
  });

  test("a request that leaves a transaction open fails, because its writes are rolled back", async () => {
    const steps = ["BEGIN", "INSERT INTO a VALUES (12, 12)"].map(stmt);
    expect(await post("/v1/batch", { batch: { steps } })).toMatchObject({
      status: 400,
      text: expect.stringContaining("rolled back"),
    });
    const { results } = await send([execute("INSERT INTO a VALUES (12, 12)")]);
    expect(results[0].type).toBe("ok");
  });
});

describe("rejected requests", () => {
  test("requests from web pages are rejected", async () => {
    const body = { requests: [execute("DELETE FROM a")] };
    expect(await post("/v2/pipeline", body, { origin: "http://localhost:4001" })).toMatchObject({
      status: 403,
    });
    expect(await post("/v2/pipeline", body, { "sec-fetch-site": "cross-site" })).toMatchObject({
      status: 403,
    });
  });

  test("a malformed request is rejected with a reason", async () => {
    expect(await post("/v2/pipeline", "{")).toMatchObject({
      status: 400,
      text: expect.stringContaining("not JSON"),
    });
    expect(await post("/v2/pipeline", { requests: 1 })).toMatchObject({ status: 400 });
    for (const [path, body, missing] of [
      ["/v2/pipeline", { sql: "SELECT 1" }, "requests"],
      ["/v1/batch", { batch: { sql: "SELECT 1" } }, "steps"],
    ] as const) {
      const text = expect.stringContaining(`${missing} is missing`);
      expect(await post(path, body)).toMatchObject({ status: 400, text });
    }
    expect((await fetch(`${url}/v3`)).status).toBe(200);
    expect((await fetch(`${url}/v3-protobuf`)).status).toBe(404);
  });

  test("an oversized request is rejected, and the node keeps serving", async () => {
    const large = await post("/v2/pipeline", " ".repeat(13 * 1024 * 1024)).catch(() => ({
      status: 413,
    }));
    expect(large.status).toBe(413);
    await send([execute("SELECT 1")]);
  });
});
