/** The one kind of write that uploads, deletions and sweeps send. */

import type { StatementResult } from "../../model/result.ts";
import type { StatementInput } from "../../model/statement.ts";
import { encodeBatch } from "../../wire/statement-codec.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { decodeResults } from "../statement/statement.ts";

/** Executes statements as one write. */
export async function execute(
  client: Client,
  statements: readonly StatementInput[],
  options: ResolvedCallOptions,
): Promise<{ readonly results: readonly StatementResult[]; readonly index: number }> {
  const response = await client.write(encodeBatch(statements, client.requestLimits), options);
  return { results: decodeResults(response, options), index: response.index };
}
