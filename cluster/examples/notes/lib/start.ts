/** Applies the migrations, and starts the worker that counts the words of new notes. */

import { migrate } from "balsa/migrate";
import { eq } from "drizzle-orm";
import { db, jobs, orm } from "./db";
import { note } from "./schema";

export async function start() {
  await migrate(db, "migrations").catch((error) => {
    // Next.js would keep running and fail every request, so its supervisor would not restart it.
    console.error(error);
    process.exit(1);
  });
  jobs.work("count", {}, async ({ payload }) => {
    const isCounted = eq(note.id, payload.note);
    const found = await orm.query.note.findFirst({ where: isCounted });
    const words = found?.body.match(/\S+/g)?.length ?? 0;
    await orm.update(note).set({ words }).where(isCounted);
  });
}
