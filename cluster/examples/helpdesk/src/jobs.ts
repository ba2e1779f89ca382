/**
 * The background jobs. One worker and one schedule serve all customers, including those that sign
 * up later.
 */

import type { Database } from "balsa";
import { Jobs } from "balsa/jobs";
import { and, isNull, lt, not } from "drizzle-orm";
import { ormOf, PREFIX } from "./customers.ts";
import { reply, ticket } from "./schema.ts";

export type HelpdeskJobs = Jobs<{ acknowledge: { ticketId: number }; escalate: null }>;

/** A ticket becomes urgent after waiting this long for an agent. */
const OVERDUE_MS = 60 * 60 * 1000;

export function startJobs(db: Database, escalationCron: string): HelpdeskJobs {
  const jobs: HelpdeskJobs = new Jobs(db, { databases: { prefix: PREFIX } });

  jobs.work("acknowledge", { concurrency: 5, timeoutMs: 30_000 }, async (job, { complete }) => {
    const { ticketId } = job.payload;
    // A job can run twice, but the reply is stored once, because it commits together with the job.
    await ormOf(db, job.database).transaction(async (tx) => {
      await tx.insert(reply).values({ ticketId, text: "We have received your request." });
      await complete(tx);
    });
  });

  jobs.work("escalate", {}, async (job) => {
    const isOverdue = lt(ticket.openedAt, new Date(Date.now() - OVERDUE_MS));
    await ormOf(db, job.database)
      .update(ticket)
      .set({ isUrgent: true })
      .where(and(isOverdue, isNull(ticket.agent), isNull(ticket.closedAt), not(ticket.isUrgent)));
  });
  jobs.schedule("escalate", escalationCron);

  return jobs;
}
