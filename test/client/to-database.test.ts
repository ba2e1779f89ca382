/** Tests that the ORM and query builder adapters accept only a client or a URL. */

import { expect, test } from "vitest";
import { connect } from "../../src/client/index.ts";
import { drizzle } from "../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../src/toolkit/adapters/kysely/index.ts";

const db = connect({ endpoints: ["127.0.0.1:1"] });

test.each<[string, (given: never) => unknown, unknown, RegExp]>([
  ["drizzle(address)", drizzle, "127.0.0.1:4001", /must begin with balsa:/],
  ["drizzle({ schema })", drizzle, { schema: {} }, /drizzle\("balsa:/],
  ["drizzle()", drizzle, undefined, /URL is undefined/],
  ["new BalsaDialect(db)", (given) => new BalsaDialect(given), db, /\{ database: "balsa:/],
  ["new BalsaDialect()", (given) => new BalsaDialect(given), undefined, /\{ database: "balsa:/],
  ["knexClient(options)", knexClient, { endpoints: [] }, /knexClient\("balsa:/],
])(
  "%s fails immediately with an error that shows the correct usage",
  (_call, make, given, message) => {
    expect(() => make(given as never)).toThrow(
      expect.objectContaining({
        code: "INVALID_ARGUMENT",
        message: expect.stringMatching(message),
      }),
    );
  },
);
