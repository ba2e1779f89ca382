/** Converts and checks the options that a node gets from flags and variables. */

import { readExtensions } from "../engine/shared/sqlite/extension-files.ts";
import { variableWarnings } from "../model/environment-names.ts";
import { type NodeOption, OPTION_LIST, type OptionValues } from "../model/node-options.ts";
import { OperatorError } from "../model/operator.ts";
import { checkOptions, type NodeOptions } from "../node/config.ts";
import { messageOf } from "../std/error-message.ts";
import { parseOptionText } from "./option-text.ts";

type FlagValues = OptionValues<unknown, { scope: "embedded" }>;

/** The options of `balsa serve`. */
export type ServeOptions = Partial<FlagValues> & Pick<FlagValues, "id" | "dir" | "listen">;

/** @throws BalsaError INVALID_ARGUMENT if an extension cannot be read */
export function toNodeOptions(options: ServeOptions): Omit<NodeOptions, "advertise"> {
  const limits = OPTION_LIST.flatMap(({ name, limit }) => {
    const value = Reflect.get(options, name);
    return limit === undefined || value === undefined ? [] : [[limit, value]];
  });
  return {
    ...options,
    peers: options.peers ?? new Map(),
    extensions: readExtensions(options.extensions ?? []),
    limits: Object.fromEntries(limits),
  };
}

/** @throws BalsaError INVALID_ARGUMENT, which names the variable */
export function parseVariable(option: NodeOption, text: string): unknown {
  try {
    return parseOptionText(option, text);
  } catch (error) {
    const message = `${option.variable} is invalid. ${messageOf(error)}`;
    throw new OperatorError("INVALID_ARGUMENT", message);
  }
}

/**
 * Checks that a node would start with these environment variables.
 * @throws BalsaError INVALID_ARGUMENT
 */
export function checkSettings(variables: { readonly [name: string]: string }): void {
  const given = Object.entries(variables).flatMap(([name, text]) => {
    if (!/^balsa/i.test(name)) return [];
    const option = OPTION_LIST.find(({ variable }) => variable === name);
    if (option === undefined) {
      const unknown = `${name} is not among the variables in balsa serve --help`;
      throw new OperatorError("INVALID_ARGUMENT", variableWarnings({ [name]: text })[0] ?? unknown);
    }
    return [[option.name, parseVariable(option, text)]];
  });
  const anyNode = { id: 1, dir: "data", listen: "127.0.0.1:4001", join: true };
  const node = toNodeOptions({ ...anyNode, ...Object.fromEntries(given) });
  checkOptions({ ...node, advertise: anyNode.listen }, "");
}
