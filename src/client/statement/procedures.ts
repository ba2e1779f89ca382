/** The object that `db.procedures()` returns, which turns method calls into procedure calls. */

import { isReservedName } from "../../model/procedure.ts";
import type { BindValue } from "../../model/value.ts";
import { decodeReturned, encodeCall } from "../../wire/procedure-codec.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { observe } from "../tracking/diagnostics.ts";

/** The functions of a procedure module as a client calls them: without `tx`, and asynchronously. */
export type Procedures<Module> = {
  readonly [Name in FunctionNames<Module>]: Module[Name] extends (
    tx: never,
    ...args: infer Args
  ) => infer Result
    ? (...args: Args) => Promise<Result>
    : never;
};

/**
 * With an `as` clause instead, TypeScript could not compare the `Database` of `balsa` with that of
 * `balsa-client`.
 */
type FunctionNames<Module> = {
  [Name in keyof Module]: Module[Name] extends (...args: never) => unknown ? Name : never;
}[keyof Module];

export function proceduresOf<Module>(
  client: Client,
  options: ResolvedCallOptions,
): Procedures<Module> {
  return new Proxy({} as Procedures<Module>, {
    get(target, name) {
      if (typeof name === "symbol" || isReservedName(name)) return Reflect.get(target, name);
      return (...args: unknown[]) => {
        const statements = [{ sql: `CALL ${name}`, args: args as BindValue[] }];
        return observe(options, "procedure", statements, (call) => send(client, name, args, call));
      };
    },
  });
}

async function send(
  client: Client,
  name: string,
  args: readonly unknown[],
  options: ResolvedCallOptions,
): Promise<unknown> {
  const batch = encodeCall(name, args, client.requestLimits.requestBytes);
  return decodeReturned((await client.write(batch, options)).result);
}
