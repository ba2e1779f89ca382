/**
 * Checks an application's statements, whose errors it may swallow and whose author has never read
 * Balsa's rules.
 */

import { BalsaError } from "../../model/errors.ts";
import { isOperator, nameAt, tokenize, wordOf } from "../../model/tokenizer.ts";
import { log, refused } from "./messages.ts";

const DATE_FUNCTION = /^(date|time|datetime|julianday|unixepoch|strftime)$/;
const ZONE_MODIFIER = /\b(localtime|utc)\b/i;

/** Runs a statement, and logs why if it is refused. */
export async function checked<T>(
  sql: string,
  values: readonly unknown[],
  run: () => Promise<T>,
): Promise<T> {
  checkTimeZone(sql, values);
  try {
    return await run();
  } catch (error) {
    if (error instanceof BalsaError && error.code === "REFUSED")
      log(`a statement was refused: ${error.message}`);
    throw error;
  }
}

/**
 * @throws BalsaError REFUSED if SQL depends on the local time zone, and this process is not in UTC
 *   as the nodes are
 */
export function checkTimeZone(sql: string, values: readonly unknown[] = []): void {
  if (!usesTimeZone(sql, values)) return;
  const year = new Date().getFullYear();
  if ([0, 6].every((month) => new Date(year, month).getTimezoneOffset() === 0)) return;
  throw refused(
    "the application's SQL converts to or from local time, which is UTC on a cluster: " +
      "start it with TZ=UTC, and convert any local times that it has stored",
  );
}

function usesTimeZone(sql: string, values: readonly unknown[]): boolean {
  const isBound = values.some((value) => value === "localtime" || value === "utc");
  if (!isBound && !ZONE_MODIFIER.test(sql)) return false;
  const tokens = tokenize(sql);
  const calls: string[] = [];
  return tokens.some((token, at) => {
    if (isOperator(sql, token, "(")) calls.push(wordOf(sql, tokens[at - 1]) ?? "");
    if (isOperator(sql, token, ")")) calls.pop();
    if (!DATE_FUNCTION.test(calls.at(-1) ?? "") || !isOperator(sql, tokens[at - 1], ","))
      return false;
    return token.kind === "parameter" ? isBound : ZONE_MODIFIER.test(nameAt(sql, token) ?? "");
  });
}
