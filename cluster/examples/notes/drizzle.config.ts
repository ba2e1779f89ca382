/** drizzle-kit reaches a node over the libSQL protocol, and sends a token only as "turso". */

import { defineConfig } from "drizzle-kit";

export default defineConfig({
  dialect: "turso",
  schema: "lib/schema.ts",
  out: "migrations",
  dbCredentials: {
    url: process.env.LIBSQL_URL ?? "http://127.0.0.1:4001",
    authToken: process.env.LIBSQL_TOKEN,
  },
  tablesFilter: ["!db_job*", "!db_migration"],
});
