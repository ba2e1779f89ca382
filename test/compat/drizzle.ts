/** What Drizzle's tests for libSQL import, with Balsa's own driver and client. */

import { connect, type Database } from "../../src/client/index.ts";

export { drizzle } from "../../src/adapters/drizzle/index.ts";

export function createClient(): Database {
  return connect({ endpoints: `${process.env["BALSA_ENDPOINTS"]}`.split(",") });
}
