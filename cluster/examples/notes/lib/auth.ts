/** Better Auth, which reads BETTER_AUTH_SECRET and BETTER_AUTH_URL. */

import { betterAuth } from "better-auth";
import { drizzleAdapter } from "better-auth/adapters/drizzle";
import { orm } from "./db";

export const auth = betterAuth({
  database: drizzleAdapter(orm, { provider: "sqlite", transaction: true }),
  emailAndPassword: { enabled: true },
});
