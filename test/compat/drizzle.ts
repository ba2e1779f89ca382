/** Replaces the imports of Drizzle's libSQL tests with Balsa's driver and client. */

import { connect, type Database } from "../../src/client/index.ts";

export { drizzle } from "../../src/toolkit/adapters/drizzle/index.ts";

export function createClient(): Database {
  return connect({ endpoints: `${process.env["BALSA_ENDPOINTS"]}`.split(",") });
}
