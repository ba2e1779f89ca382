/** Better Auth with balsa/kysely. Its migrations add tables and columns for two plugins. */

import { connect } from "balsa";
import { BalsaDialect } from "balsa/kysely";
import { betterAuth } from "better-auth";
import { getMigrations } from "better-auth/db/migration";
import { admin, organization } from "better-auth/plugins";
import Sqlite from "better-sqlite3";
import { SqliteDialect } from "kysely";

export async function open({ file, endpoints }, version) {
  const dialect = file
    ? new SqliteDialect({ database: new Sqlite(file) })
    : new BalsaDialect({ database: connect({ endpoints }) });
  const options = {
    baseURL: "http://127.0.0.1",
    secret: "only for this test, and long enough for Better Auth",
    database: { dialect, type: "sqlite" },
    advanced: { database: { generateId: "serial" } },
    // The real hash is slow and random.
    emailAndPassword: {
      enabled: true,
      password: {
        hash: async (text) => text,
        verify: async ({ hash, password }) => hash === password,
      },
    },
    plugins: version === 2 ? [admin(), organization()] : [],
  };
  await (await getMigrations(options)).runMigrations();
  const auth = betterAuth(options);
  return {
    async add(n) {
      const body = { name: `user ${n}`, email: `${n}@example.com`, password: `password ${n}` };
      await auth.api.signUpEmail({ body });
      await auth.api.signInEmail({ body });
    },
    async read() {
      const { adapter } = await auth.$context;
      const where = [{ field: "expiresAt", operator: "gt", value: new Date() }];
      const users = await adapter.findMany({ model: "user" });
      const sessions = await adapter.count({ model: "session", where });
      return { sessions, users: users.map(({ createdAt: _, updatedAt: __, ...user }) => user) };
    },
  };
}
