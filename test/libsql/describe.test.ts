import { expect, test } from "vitest";
import { describeStatement } from "../../src/libsql/describe.ts";

test("a statement with a very large number of named parameters is described quickly", async () => {
  const names = Array.from({ length: 120_000 }, (_, at) => `:${at.toString(36)}`);
  const sql = `SELECT ${[...names, ...names].join()}`;
  const described = await describeStatement(async () => ({ rows: [] }), sql);
  expect(described).toMatchObject({ params: { length: names.length } });
});
