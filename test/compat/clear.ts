/** Drops all tables and views of a database. */

import type { Database } from "../../src/client/index.ts";

export async function clear(db: Database): Promise<void> {
  const rows = await db
    .prepare(
      `SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'view')
       AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'balsa_*' ORDER BY rowid DESC`,
    )
    .all();
  if (rows.length > 0)
    await db.exec(rows.map(({ type, name }) => `DROP ${type} IF EXISTS "${name}";`).join(""));
}
