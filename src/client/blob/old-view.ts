/** Replaces the view `db_blob_value` of releases before 0.5.0, which gives NULL above 6 MiB. */

import { VIEW_DEFINITIONS, type ViewDefinition, viewReplacement } from "../../model/blob-view.ts";
import { encodeScript } from "../../wire/statement-codec.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";

const checked = new WeakMap<Client, Set<string | undefined>>();

/** Checks a database once for each client. */
export async function replaceOldView(client: Client, options: ResolvedCallOptions): Promise<void> {
  const database = options.writeOptions?.database;
  if (checked.get(client)?.has(database)) return;
  const terms = { ...options, consistency: "session" } as const;
  const found = await new Statement<ViewDefinition>(client, VIEW_DEFINITIONS, terms).all();
  const script = viewReplacement(found);
  if (script !== null) await client.write(encodeScript(script, client.requestLimits), options);
  checked.set(client, (checked.get(client) ?? new Set()).add(database));
}
