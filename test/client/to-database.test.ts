/** The adapters for ORMs and query builders refuse anything but a client. */

import { expect, test } from "vitest";
import { connect } from "../../src/client/index.ts";
import { drizzle } from "../../src/drizzle/index.ts";
import { knexClient } from "../../src/knex/index.ts";
import { BalsaDialect } from "../../src/kysely/index.ts";

const db = connect({ endpoints: ["127.0.0.1:1"] });

test.each<[string, (given: never) => unknown, unknown, RegExp]>([
  ["drizzle(address)", drizzle, "127.0.0.1:4001", /drizzle\(connect\(/],
  ["drizzle({ client })", drizzle, { client: db }, /drizzle\(connect\(/],
  ["drizzle()", drizzle, undefined, /drizzle\(connect\(/],
  ["new BalsaDialect(db)", (given) => new BalsaDialect(given), db, /\{ database: connect\(/],
  ["new BalsaDialect()", (given) => new BalsaDialect(given), undefined, /\{ database: connect\(/],
  ["knexClient(options)", knexClient, { endpoints: [] }, /knexClient\(connect\(/],
])("%s fails at once, and the error shows the right call", (_call, make, given, message) => {
  expect(() => make(given as never)).toThrow(
    expect.objectContaining({
      code: "INVALID_ARGUMENT",
      message: expect.stringMatching(message),
    }),
  );
});
