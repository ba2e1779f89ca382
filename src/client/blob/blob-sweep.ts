/** Garbage-collects removed blobs in small steps. Multiple sweeps can run concurrently. */

import { isWithoutTables } from "../core/blob-tables.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";
import { execute } from "./blob-execute.ts";
import { ABANDON, DUE, REMOVE_CHUNKS, REMOVE_CONTENT } from "./blob-statements.ts";

/** Number of chunks deleted per request (8 MiB). */
const STEP_CHUNKS = 32;

/**
 * Returns the number of content records removed. If a write fails, the steps completed before it
 * remain in effect.
 */
export async function sweep(client: Client, options: ResolvedCallOptions): Promise<number> {
  let removed = 0;
  for (;;) {
    const due = await findDue(client, options);
    let progress = 0;
    for (const content of due) if (await remove(client, content, options)) progress += 1;
    removed += progress;
    // Nothing else has expired according to log time, which may lag behind this node's clock.
    if (progress === 0) return removed;
  }
}

async function findDue(client: Client, options: ResolvedCallOptions): Promise<number[]> {
  const terms = { ...options, consistency: "session" } as const;
  try {
    const rows = await new Statement<{ id: number }>(client, DUE, terms).all();
    return rows.map(({ id }) => id);
  } catch (error) {
    if (isWithoutTables(error)) return [];
    throw error;
  }
}

/** Deletes content that has expired. Returns false if it has not. */
export async function remove(
  client: Client,
  content: number,
  options: ResolvedCallOptions,
): Promise<boolean> {
  const abandon = { sql: ABANDON, args: { content } };
  const chunks = { sql: REMOVE_CHUNKS, args: { content, chunks: STEP_CHUNKS } };
  const last = { sql: REMOVE_CONTENT, args: { content } };
  for (;;) {
    const { results } = await execute(client, [abandon, chunks, last], options);
    if (results[2]?.changes === 1) return true;
    if (results[1]?.changes === 0) return false;
  }
}
