/** The errors with which an undo refuses. */

import { OperatorError } from "../../model/operator.ts";

export const OTHERWISE = "get a copy with balsa database rewind, and repair the table with SQL";

export function tooLarge(what: string): OperatorError {
  const advice =
    "Name fewer tables at a time, parents first, or raise the nodes' --max-transaction-bytes, " +
    "or use balsa database rewind --replace";
  return new OperatorError("REFUSED", `${what}; nothing was changed. ${advice}`);
}

/** @param schema the statements that defined the table before the mistake */
export function refusal(table: string, why: string, schema: readonly string[] = []): OperatorError {
  const message = `nothing was changed, because ${table} cannot be restored: ${why}`;
  if (schema.length === 0) return new OperatorError("REFUSED", message);
  const lines = schema.flatMap((sql) => `${sql};`.split("\n")).map((line) => `  ${line}\n`);
  return new OperatorError("REFUSED", [`${message}. It was:\n`, lines]);
}

export function justAltered(table: string): OperatorError {
  const message = `nothing was changed, because the table ${table} was just altered`;
  return new OperatorError("REFUSED", `${message}: repeat the command`);
}

export function unknownWrites(reason: string): OperatorError {
  const message = `nothing was changed, because the later writes are not all known: ${reason}`;
  const advice =
    "To go by names, keys and values alone, which can revert a later write of the same value, add --trust-ids";
  return new OperatorError("REFUSED", `${message}. ${advice}`);
}
