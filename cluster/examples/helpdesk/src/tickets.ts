/** Reads and writes the tickets of one customer. */

import { and, desc, eq, inArray, isNull, sql } from "drizzle-orm";
import type { Orm } from "./customers.ts";
import type { HelpdeskJobs } from "./jobs.ts";
import { ticket } from "./schema.ts";

/**
 * Stores a ticket together with the job that acknowledges it, unless its reference already exists.
 */
export async function openTicket(orm: Orm, jobs: HelpdeskJobs, reference: string, subject: string) {
  await orm.transaction(
    async (tx) => {
      const [added] = await tx
        .insert(ticket)
        .values({ reference, subject, openedAt: new Date() })
        .onConflictDoNothing()
        .returning();
      if (added !== undefined) await jobs.add("acknowledge", { ticketId: added.id }, { tx });
    },
    // The callback runs again if a failover changes what it has seen.
    { retries: 3 },
  );
}

/** Returns false if there is no such ticket. */
export async function closeTicket(orm: Orm, reference: string): Promise<boolean> {
  const { changes } = await orm
    .update(ticket)
    .set({ closedAt: new Date() })
    .where(eq(ticket.reference, reference));
  return changes > 0;
}

/**
 * Builds the query for the newest open tickets that contain all words of `search`. It can be
 * awaited or watched.
 */
export function findTickets(orm: Orm, search = "") {
  // Quoting each word keeps FTS5 from reading the user's text as query syntax.
  const words = search
    .match(/[\p{L}\p{M}\p{N}]+/gu)
    ?.map((word) => `"${word}"`)
    .join(" ");
  const isMatch =
    words === undefined
      ? undefined
      : inArray(ticket.id, sql`(SELECT rowid FROM ticket_search(${words}))`);
  return orm.query.ticket.findMany({
    where: and(isNull(ticket.closedAt), isMatch),
    with: { replies: { columns: { text: true } } },
    orderBy: desc(ticket.id),
    limit: 100,
  });
}
