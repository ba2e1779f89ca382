import { expect, test } from "vitest";
import { encodeResult, readRequest, readRequests } from "../../src/libsql/protocol.ts";
import { SqlStream } from "../../src/libsql/sql-stream.ts";

const execute = (stmt: object) => readRequest({ type: "execute", stmt }, () => undefined);
const blob = (base64: string) => execute({ sql: "SELECT ?", args: [{ type: "blob", base64 }] });

test("a blob with invalid base64 is rejected rather than stored with the wrong bytes", () => {
  for (const base64 of ["", "YQ", "YQ==", "YWI=", "YWJj", "_-_-"]) {
    const args = [Buffer.from(base64, "base64")];
    expect(blob(base64)).toMatchObject({ statement: { args } });
  }
  for (const base64 of ["!!!!", "YW Jj", "YWJj=YWJj", "=YWJj"]) {
    expect(() => blob(base64)).toThrow("not valid base64");
  }
});

test("a result blob is not padded, because libSQL's Go client would read a padded blob as NULL", () => {
  const blobOf = (length: number) => {
    const rows = [[Buffer.alloc(length, 255)]];
    const result = { columns: ["b"], types: [null], rows, changes: 0, lastInsertRowid: 0 };
    return JSON.parse(encodeResult(result, { sql: "", args: [], wantsRows: true })).rows[0][0]
      .base64;
  };
  expect([0, 1, 2, 3, 4].map(blobOf)).toEqual(["", "/w", "//8", "////", "/////w"]);
});

test("an oversized statement is rejected before it is tokenized", () => {
  const sql = "a ".repeat(4_000_000);
  const refusal = expect.objectContaining({ code: "LIMIT_EXCEEDED" });
  const store = { type: "store_sql", sql_id: 1, sql };
  for (const request of [{ type: "describe", sql }, store]) {
    expect(() => readRequest(request, () => undefined)).toThrow(refusal);
  }
  expect(() => execute({ sql })).toThrow(refusal);
});

test("a malformed request is rejected with the path of the invalid field", () => {
  const args = [{ type: "null" }, { type: "text", value: 1 }];
  expect(() => execute({ sql: "", args })).toThrow("stmt.args.1.value must be string, not 1");
  expect(() => execute({ sql: "", args: [{ type: "text" }] })).toThrow("args.0.value is missing");
  expect(() => execute({})).toThrow("sql is missing");
  expect(() => readRequest({ type: "exec" }, () => undefined)).toThrow(/"execute".*not "exec"/);
});

test("a deeply nested condition is rejected without overflowing the stack", () => {
  let condition: object = { type: "is_autocommit" };
  for (let depth = 0; depth < 100_000; depth += 1) condition = { type: "not", cond: condition };
  const batch = { steps: [{ stmt: { sql: "" }, condition }] };
  expect(() => readRequest({ type: "batch", batch }, () => undefined)).toThrow("levels deep");
});

test("a request with too many steps is rejected so that it cannot block other clients", () => {
  const steps = Array.from({ length: 20_000 }, () => ({ stmt: { sql: "BEGIN" } }));
  const refusal = expect.objectContaining({ code: "LIMIT_EXCEEDED" });
  const batch = { type: "batch", batch: { steps } };
  expect(() => readRequest(batch, () => undefined)).toThrow(refusal);
  expect(() => readRequests({ requests: steps })).toThrow(refusal);
});

test("the amount of SQL that a stream can store is limited", async () => {
  const stream = new SqlStream({ db: { with: () => null } as never, user: "", canWrite: false });
  const store = (id: number) => {
    return stream.respond({ type: "store_sql", id, sql: "x".repeat(4_999) }, (result) => result);
  };
  for (let id = 0; id < 30; id += 1) await store(id);
  await expect(store(30)).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
  await store(29);
});
