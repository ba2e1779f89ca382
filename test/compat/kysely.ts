/** Re-exports Kysely for its own tests, with Balsa's dialect in place of the SQLite dialect. */

import type { Driver } from "kysely";
import { connect, type Database } from "../../src/client/index.ts";
import { BalsaDialect } from "../../src/toolkit/adapters/kysely/index.ts";
import { clear } from "./clear.ts";

export * from "kysely";

/** As with ":memory:", each driver starts with an empty database. */
export class SqliteDialect extends BalsaDialect {
  constructor() {
    super({ database: open() });
  }

  override createDriver(): Driver {
    const database = open();
    const driver = new BalsaDialect({ database }).createDriver();
    driver.init = () => clear(database);
    return driver;
  }
}

function open(): Database {
  return connect({ endpoints: `${process.env["BALSA_ENDPOINTS"]}`.split(",") });
}
