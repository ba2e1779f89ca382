/** The valibot schemas of the node options, for values that a program passes. */

import * as v from "valibot";
import { type NodeOption, OPTION_LIST } from "./node-options.ts";
import type { OptionType } from "./option-entry.ts";
import { BOOLEAN, integer, number, oneOf, STRING, withMessage } from "./validation.ts";

const OBJECT = v.custom<object>(
  (value) => typeof value === "object" && value !== null && !Array.isArray(value),
  "must be an object",
);

function hasAddresses(peers: object): boolean {
  // `instanceof` would miss a map from another realm, as in Jest.
  const isMap = Reflect.get(peers, Symbol.toStringTag) === "Map";
  return v.is(
    v.array(STRING),
    isMap ? [...(peers as Map<number, unknown>).values()] : Object.values(peers),
  );
}

export function schemaOf(type: OptionType): v.GenericSchema {
  switch (type.kind) {
    case "integer":
      return integer(type.min, type.max);
    case "number":
      return number(type.min, type.max);
    case "boolean":
    case "switch":
      return BOOLEAN;
    case "choice":
      return oneOf(type.choices);
    case "text":
    case "url":
    case "address":
      return STRING;
    case "file":
      return v.pipe(STRING, v.nonEmpty("must be the path of a file"));
    case "dir":
      return v.pipe(STRING, v.nonEmpty("must be the path of a directory"));
    case "hosts":
      return withMessage(v.array(STRING), "must be a list of strings");
    case "peers":
      return v.pipe(OBJECT, v.check(hasAddresses, "must give HOST:PORT for each id"));
    case "extensions":
      return withMessage(v.array(v.object({ path: STRING })), "must be a list of { path }");
    case "object":
      return OBJECT;
    case "function":
      return v.function("must be a function");
  }
}

function optional(option: NodeOption): v.GenericSchema {
  return v.optional(schemaOf(option.type), option.default);
}

const LIMITS = Object.fromEntries(
  OPTION_LIST.flatMap((option) => (option.limit ? [[option.limit, optional(option)]] : [])),
);

/**
 * Returns the schemas of `limits` and of the chosen options, with their defaults. Rules between
 * options are not checked.
 *
 * @param isChosen selects among the options of `openNode`
 * @param required the names of the options that must be given
 */
export function optionSchemas(
  isChosen: (option: NodeOption) => boolean,
  required: readonly string[],
): v.ObjectEntries {
  const isRequired = ({ name }: NodeOption) => required.includes(name);
  const chosen = OPTION_LIST.filter(
    (option) => !option.isCommandOnly && (isRequired(option) || isChosen(option)),
  );
  const limits = v.strictObject(LIMITS, ({ expected }) =>
    expected === "never"
      ? `does not exist; the limits are ${Object.keys(LIMITS).join(", ")}`
      : "must be an object",
  );
  return {
    ...Object.fromEntries(
      chosen.map((one) => [one.name, isRequired(one) ? schemaOf(one.type) : optional(one)]),
    ),
    limits: v.optional(limits, {}),
  };
}
