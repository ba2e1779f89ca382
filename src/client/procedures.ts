/** The object that `db.procedures()` returns, which turns method calls into procedure calls. */

import { BalsaError } from "../model/errors.ts";
import { isReservedName, type ProcedureTransaction } from "../model/procedure.ts";
import type { BindValue } from "../model/value.ts";
import { decodeReturned, encodeCall } from "../wire/procedure-codec.ts";
import type { Client } from "./client.ts";
import { observe } from "./diagnostics.ts";
import type { ResolvedCallOptions } from "./options.ts";

/** The functions of a procedure module as a client calls them: without `tx`, and asynchronously. */
export type Procedures<Module> = {
  readonly [Name in keyof Module as Module[Name] extends (...args: never) => unknown
    ? Name
    : never]: Module[Name] extends (tx: ProcedureTransaction, ...args: infer Args) => infer Result
    ? (...args: Args) => Promise<Result>
    : never;
};

/** The error of a 0.1.0 leader, which skips the call as an unknown field. */
const OLD_LEADER = "the batch has no statements";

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
  try {
    const batch = encodeCall(name, args, client.requestLimits.requestBytes);
    return decodeReturned((await client.write(batch, options)).result);
  } catch (error) {
    const isOld = error instanceof BalsaError && error.code === "INVALID_ARGUMENT";
    if (!isOld || error.message !== OLD_LEADER) throw error;
    const message = `cannot call ${name}: the leader's version of Balsa does not support procedures; upgrade all nodes`;
    const facts = { procedure: name };
    throw new BalsaError("NO_SUCH_PROCEDURE", message, { outcome: error.outcome, facts });
  }
}
