/**
 * `CALL name(arguments)` in `balsa sql`: calls a procedure, with JSON for its arguments and its
 * result.
 */

import type { Database } from "../client/index.ts";
import { isReservedName } from "../model/procedure.ts";
import { jsonText } from "./cell.ts";
import { CliError, EXIT } from "./result.ts";

type AnyModule = Record<string, (tx: unknown, ...args: unknown[]) => unknown>;

const USAGE = `write a single call whose arguments are JSON, as in: balsa sql 'CALL transfer("Ada", 70)'`;

export function isProcedureCall(text: string): boolean {
  return /^\s*call\s/i.test(text);
}

/**
 * Returns the procedure's result as JSON.
 * @throws CliError if the text is malformed, or the error of the call
 */
export async function callProcedure(db: Database, text: string): Promise<string> {
  const [, name, list = ""] = /^\s*call\s+([^\s(;]+)\s*(?:\((.*)\))?[\s;]*$/is.exec(text) ?? [];
  if (name === undefined || isReservedName(name)) throw new CliError(EXIT.usage, USAGE);
  return toJson(await db.procedures<AnyModule>()[name]?.(...parseArguments(list)));
}

function parseArguments(list: string): unknown[] {
  try {
    return JSON.parse(`[${list}]`, (_key, value) => {
      if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
      throw new CliError(
        EXIT.usage,
        "a number beyond 2^53 would be rounded: call the procedure from a program",
      );
    });
  } catch (error) {
    throw error instanceof SyntaxError ? new CliError(EXIT.usage, USAGE) : error;
  }
}

/** Like `JSON.stringify`, but encodes infinities, bigints and buffers as in rows. */
function toJson(value: unknown): string {
  if (Number.isInteger(value)) return JSON.stringify(value);
  if (typeof value === "number" || typeof value === "bigint" || Buffer.isBuffer(value))
    return jsonText(value);
  if (typeof value !== "object" || value === null || value instanceof Date)
    return JSON.stringify(value ?? null);
  if (Array.isArray(value)) return `[${value.map(toJson).join(",")}]`;
  const members = Object.entries(value).map(
    ([key, member]) => `${jsonText(key)}:${toJson(member)}`,
  );
  return `{${members.join(",")}}`;
}
