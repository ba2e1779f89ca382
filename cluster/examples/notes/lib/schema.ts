/** The notes, and the tables that Better Auth needs. Run `npm run generate` after a change. */

import { index, integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

const time = () => integer({ mode: "timestamp_ms" });
const owner = () =>
  text()
    .notNull()
    .references(() => user.id, { onDelete: "cascade" });
const common = () => ({
  id: text().primaryKey(),
  createdAt: time().notNull(),
  updatedAt: time().notNull(),
});

export const note = sqliteTable(
  "note",
  { id: integer().primaryKey(), userId: owner(), body: text().notNull(), words: integer() },
  ({ userId }) => [index("note_user").on(userId)],
);

export const user = sqliteTable("user", {
  ...common(),
  name: text().notNull(),
  email: text().notNull().unique(),
  emailVerified: integer({ mode: "boolean" }).notNull(),
  image: text(),
});

export const session = sqliteTable(
  "session",
  {
    ...common(),
    userId: owner(),
    token: text().notNull().unique(),
    expiresAt: time().notNull(),
    ipAddress: text(),
    userAgent: text(),
  },
  ({ userId }) => [index("session_user").on(userId)],
);

export const account = sqliteTable(
  "account",
  {
    ...common(),
    userId: owner(),
    accountId: text().notNull(),
    providerId: text().notNull(),
    password: text(),
    scope: text(),
    idToken: text(),
    accessToken: text(),
    accessTokenExpiresAt: time(),
    refreshToken: text(),
    refreshTokenExpiresAt: time(),
  },
  ({ userId }) => [index("account_user").on(userId)],
);

export const verification = sqliteTable(
  "verification",
  {
    ...common(),
    identifier: text().notNull(),
    value: text().notNull(),
    expiresAt: time().notNull(),
  },
  ({ identifier }) => [index("verification_identifier").on(identifier)],
);
