/** Adds a note, and streams the user's notes as server-sent events. */

import { watch } from "balsa/drizzle";
import { eq } from "drizzle-orm";
import { auth } from "../../../lib/auth";
import { jobs, orm } from "../../../lib/db";
import { note } from "../../../lib/schema";

/** Next.js shuts down only when all responses have ended. */
const shutdown = new AbortController();
for (const signal of ["SIGTERM", "SIGINT"]) process.once(signal, () => shutdown.abort());

export async function POST(request: Request) {
  const session = await auth.api.getSession({ headers: request.headers });
  if (session === null) return new Response(null, { status: 401 });
  const values = { userId: session.user.id, body: await request.text() };
  await orm.transaction(
    async (tx) => {
      const [{ id }] = await tx.insert(note).values(values).returning();
      await jobs.add("count", { note: id }, { tx });
    },
    { retries: 3 },
  );
  return new Response(null, { status: 201 });
}

export async function GET(request: Request) {
  const session = await auth.api.getSession({ headers: request.headers });
  if (session === null) return new Response(null, { status: 401 });
  const live = watch(orm.select().from(note).where(eq(note.userId, session.user.id)));
  const end = () => void live.return?.();
  const over = AbortSignal.any([request.signal, shutdown.signal]);
  if (over.aborted) end();
  else over.addEventListener("abort", end, { once: true });
  // This module misses a signal that arrives before it is loaded. The browser reconnects.
  setTimeout(end, 60_000).unref();
  const events = new ReadableStream({
    async pull(stream) {
      const { done, value } = await live.next();
      if (done) stream.close();
      else stream.enqueue(Buffer.from(`data: ${JSON.stringify(value.rows)}\n\n`));
    },
    cancel: end,
  });
  // Without no-transform, Next.js would hold the events back to compress them.
  const headers = {
    "content-type": "text/event-stream",
    "cache-control": "no-cache, no-transform",
    connection: "close",
  };
  return new Response(events, { headers });
}
