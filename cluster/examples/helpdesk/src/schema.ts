/**
 * The tables in each customer's database. After a change, `npm run generate` writes the migration.
 */

import { relations } from "drizzle-orm";
import { index, integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const ticket = sqliteTable("ticket", {
  id: integer().primaryKey(),
  /** The caller chooses the reference, so that it can safely repeat a request. */
  reference: text().notNull().unique(),
  subject: text().notNull(),
  agent: text(),
  isUrgent: integer("is_urgent", { mode: "boolean" }).notNull().default(false),
  openedAt: integer("opened_at", { mode: "timestamp_ms" }).notNull(),
  closedAt: integer("closed_at", { mode: "timestamp_ms" }),
});

export const reply = sqliteTable(
  "reply",
  {
    id: integer().primaryKey(),
    ticketId: integer("ticket_id")
      .notNull()
      .references(() => ticket.id),
    text: text().notNull(),
  },
  (table) => [index("reply_by_ticket").on(table.ticketId)],
);

export const ticketRelations = relations(ticket, ({ many }) => ({ replies: many(reply) }));

export const replyRelations = relations(reply, ({ one }) => ({
  ticket: one(ticket, { fields: [reply.ticketId], references: [ticket.id] }),
}));
