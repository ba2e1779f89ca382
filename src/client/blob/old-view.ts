/** Replaces the view `db_blob_value` of releases before 0.5.0, which gives NULL above 6 MiB. */

import { BLOB_VIEW, OLD_LIMIT } from "../../model/blob-view.ts";
import { encodeScript } from "../../wire/statement-codec.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";

/** The view, and any triggers that an application has put on it. */
const DEFINITIONS = "SELECT type, sql FROM sqlite_schema WHERE lower(tbl_name) = 'db_blob_value'";

const checked = new WeakMap<Client, Set<string | undefined>>();

/** Checks a database once for each client. */
export async function replaceOldView(client: Client, options: ResolvedCallOptions): Promise<void> {
  const database = options.writeOptions?.database;
  if (checked.get(client)?.has(database)) return;
  const terms = { ...options, consistency: "session" } as const;
  const found = await new Statement<{ type: string; sql: string }>(
    client,
    DEFINITIONS,
    terms,
  ).all();
  if (found.some(({ type, sql }) => type === "view" && sql.includes(OLD_LIMIT))) {
    const triggers = found.flatMap(({ type, sql }) => (type === "trigger" ? sql : []));
    const script = ["DROP VIEW db_blob_value", BLOB_VIEW, ...triggers].join(";\n");
    await client.write(encodeScript(script, client.requestLimits), options);
  }
  checked.set(client, (checked.get(client) ?? new Set()).add(database));
}
