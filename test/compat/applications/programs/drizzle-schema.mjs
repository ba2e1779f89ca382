/** The schema for drizzle-kit.mjs. An environment variable selects the version. */

import { integer, real, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const post = sqliteTable("post", {
  id: integer().primaryKey(),
  title: process.env.SCHEMA_VERSION === "2" ? text().notNull().default("none") : text(),
  price: real(),
  isPublic: integer({ mode: "boolean" }),
  published: integer({ mode: "timestamp_ms" }),
  facts: text({ mode: "json" }),
});

export const tag = sqliteTable("tag", {
  post: integer().references(() => post.id, { onDelete: "cascade" }),
  name: text(),
});
