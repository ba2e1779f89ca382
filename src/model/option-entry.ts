/** The shape of an entry in the table of node options (node-options.ts), and its value types. */

import type { ExtensionOptions } from "./extension.ts";

interface ValuesByKind {
  readonly integer: number;
  readonly number: number;
  /** On the command line, a flag without a value. */
  readonly boolean: boolean;
  /** On the command line, `on` or `off`. */
  readonly switch: boolean;
  readonly choice: string;
  readonly text: string;
  readonly url: string;
  readonly file: string;
  readonly dir: string;
  readonly address: string;
  readonly hosts: readonly string[];
  readonly peers: ReadonlyMap<number, string>;
  readonly extensions: readonly ExtensionOptions[];
  readonly object: object;
  readonly function: () => unknown;
}

export type OptionType =
  | { readonly kind: "integer" | "number"; readonly min: number; readonly max: number }
  | { readonly kind: "choice"; readonly choices: readonly string[] }
  | { readonly kind: Exclude<keyof ValuesByKind, "integer" | "number" | "choice"> };

/** The value that an option of this type has in a program. @hidden */
export type OptionValue<T extends OptionType> = T extends { choices: readonly (infer Choice)[] }
  ? Choice
  : ValuesByKind[T["kind"]];

/** Where an option can be set. */
export type OptionScope =
  /** A flag and a variable, which `balsa renew --set` gives to all machines. */
  | "setting"
  /** A flag and a variable, which the folder of `balsa init` sets in the way that `change` says. */
  | "folder"
  /** A flag and a variable, which `balsa install` sets for each machine. */
  | "machine"
  /** A flag and a variable, which a folder cannot set. */
  | "manual"
  /** Only a flag, because it must not outlast one start. */
  | "run"
  /** Only an option of `openNode`. */
  | "embedded";

export interface NodeOptionEntry {
  readonly type: OptionType;
  readonly default?: number | boolean | string;
  /** One line for `--help`. */
  readonly help: string;
  /** Further sentences for the reference. */
  readonly details?: string;
  readonly scope: OptionScope;
  /** For the scopes "folder" and "manual", the advice on how to change the value in a folder. */
  readonly change?: string;
  /** Set if commands also use the variable to choose a cluster, so a shell may have another's. */
  readonly namesCluster?: true;
  /** The heading in `--help`, or "hidden". By default, it is listed first. */
  readonly group?: "Times" | "Resources" | "Request limits" | "hidden";
  /** The flag and its placeholder, if they do not follow from the name and the type. */
  readonly flag?: string;
  /** For a request limit, its name in the option `limits` of `openNode`. */
  readonly limit?: string;
  /** Set if `openNode` does not accept the option under this name. */
  readonly isCommandOnly?: true;
  /** Set if `balsa serve` still starts a development node when only such options are given. */
  readonly isNeutral?: true;
}

export function integer(min: number, max: number) {
  return { kind: "integer", min, max } as const;
}

export function number(min: number, max: number) {
  return { kind: "number", min, max } as const;
}

export function choice<const T extends readonly string[]>(choices: T) {
  return { kind: "choice", choices } as const;
}
