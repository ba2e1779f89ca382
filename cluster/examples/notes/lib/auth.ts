/** Better Auth, which reads BETTER_AUTH_SECRET and BETTER_AUTH_URL. */

import { betterAuth } from "better-auth";
import { drizzleAdapter } from "better-auth/adapters/drizzle";
import { orm } from "./db";

export const auth = betterAuth({
  // With `transaction: true`, a sign-up would block all writes while it hashes the password.
  database: drizzleAdapter(orm, { provider: "sqlite" }),
  emailAndPassword: { enabled: true },
});
