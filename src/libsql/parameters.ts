/** Binds libSQL arguments, which can be positional, named or both, to a statement's parameters. */

import { IndexedArgs } from "../model/args.ts";
import { tokensOf } from "../model/tokenizer.ts";
import type { Args, BindValue } from "../model/value.ts";

const PARAMETERS_MAX = 32_766;
const PREFIX = /^[:@$?]/;

/** Returns the parameter names in order, including their prefix. An anonymous `?` is null. */
export function parameterNames(sql: string): (string | null)[] {
  const names: (string | null)[] = [];
  const named = new Set<string>();
  for (const { kind, start, end } of tokensOf(sql)) {
    if (kind !== "parameter") continue;
    const name = sql.slice(start, end);
    if (name === "?") names.push(null);
    else if (!name.startsWith("?")) {
      if (!named.has(name)) names.push(name);
      named.add(name);
    } else {
      // SQLite rejects larger numbers.
      const number = Math.min(Number(name.slice(1)), PARAMETERS_MAX);
      while (names.length < number) names.push(null);
      if (number > 0) names[number - 1] ??= name;
    }
  }
  return names;
}

/** Binds each parameter by name, falling back to its position. Names may omit their prefix. */
export function argsOf(
  sql: string,
  positional: readonly BindValue[],
  named: ReadonlyMap<string, BindValue>,
): Args {
  if (named.size === 0) return IndexedArgs.from(positional);
  const bare = new Map([...named].map(([name, value]) => [name.replace(PREFIX, ""), value]));
  const values = parameterNames(sql).map((name, at) => {
    if (name !== null && named.has(name)) return named.get(name);
    return name !== null && bare.has(name.slice(1)) ? bare.get(name.slice(1)) : positional[at];
  });
  // Pass the values by name, so that the node's error identifies the missing one.
  if (!values.every((value) => value !== undefined)) return Object.fromEntries(bare);
  return IndexedArgs.from([...values, ...positional.slice(values.length)]);
}
