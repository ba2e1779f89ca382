/** Options shared by several commands, and value parsers for commander's `argParser`. */

import { InvalidArgumentError, Option } from "commander";
import { checkDatabaseName } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { type NodeOptionName, nodeOption } from "../model/node-options.ts";
import type { OptionType } from "../model/option-entry.ts";
import * as parsers from "../server/option-text.ts";
import type { TlsOptions } from "../tls/credentials.ts";
import { CliError, EXIT } from "./result.ts";

export const DAY_MS = 86_400_000;

export function databaseOption(text = "database to use (default: main)"): Option {
  return new Option("--database <name>", text).argParser(
    asArgument((name: string) => checkDatabaseName(name)),
  );
}

/** Makes commander report a parser's BalsaError together with the name of the option. */
export function asArgument<A extends unknown[], T>(parse: (...args: A) => T): (...args: A) => T {
  return (...args) => {
    try {
      return parse(...args);
    } catch (error) {
      throw error instanceof BalsaError ? new InvalidArgumentError(error.message) : error;
    }
  };
}

const PLACEHOLDERS: { readonly [kind in OptionType["kind"]]?: string } = {
  switch: "state",
  address: "host:port",
  hosts: "list",
  peers: "list",
  extensions: "file",
};

/**
 * Creates the flag of a node option. It has no value unless it is given, so that the node applies
 * its own default. Commander does not read the variable of a flag without a value; see `serve`.
 */
export function nodeFlag(name: NodeOptionName): Option {
  const entry = nodeOption(name);
  const { type, long, variable, group, help } = entry;
  if (type.kind === "boolean")
    return new Option(`${long}`, variable === null ? help : `${help} (env: ${variable}=1)`);
  const unit = /(ms|bytes)(-max)?$/.exec(`${long}`)?.[1] ?? "n";
  const placeholder = "min" in type ? unit : (PLACEHOLDERS[type.kind] ?? type.kind);
  const shown = type.kind === "switch" ? (entry.default ? "on" : "off") : entry.default;
  // Commander shows the default of a choice, in the commands that set one.
  const suffix = shown === undefined || type.kind === "choice" ? "" : ` (default: ${shown})`;
  const option = new Option(entry.flag ?? `${long} <${placeholder}>`, help + suffix);
  if (variable !== null) option.env(variable);
  if (type.kind === "choice") option.choices(type.choices);
  if (type.kind === "switch") option.choices(["on", "off"]);
  if (group === "hidden") option.hideHelp();
  else if (group !== undefined) option.helpGroup(`${group}:`);
  const parse = (text: string, before: unknown) => parsers.parseOptionText(entry, text, before);
  return option.argParser(asArgument(parse));
}

export const parseHostPort = asArgument(parsers.parseHostPort);
export const parseId = asArgument(parsers.parseId);

/** The TLS options as parsed by commander. */
export interface TlsFlags {
  readonly tlsCa?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
}

/**
 * Converts the TLS flags to a `tls` option, omitted if no flag is set.
 * @throws CliError if the flags are incomplete
 */
export function tlsOf({ tlsCa: ca, tlsCert: cert, tlsKey: key }: TlsFlags): {
  readonly tls?: TlsOptions;
} {
  if (ca === undefined && cert === undefined && key === undefined) return {};
  if (ca !== undefined && (cert === undefined) === (key === undefined)) {
    return { tls: cert === undefined || key === undefined ? { ca } : { ca, cert, key } };
  }
  const message =
    "TLS requires --tls-ca, and --tls-cert and --tls-key must be used together: see balsa cert --help";
  throw new CliError(EXIT.usage, message);
}

/** Parses a list of endpoints such as `a:1,b:2`. */
export function parseEndpoints(text: string): string[] {
  if (/[/@?]/.test(text)) throw new InvalidArgumentError("For a URL, use --url or BALSA_URL.");
  return text.split(",").map(parseHostPort);
}

/** Parses one `ID=DIR` value of a repeatable option, rejecting duplicates. */
export function parseDirectories(
  text: string,
  before: ReadonlyMap<number, string> | undefined,
): Map<number, string> {
  const at = text.indexOf("=");
  if (at < 1 || at === text.length - 1)
    throw new InvalidArgumentError(
      parsers.invalidValue(text, "ID=DIR, such as 1=data/node1").message,
    );
  const directories = new Map(before);
  const [id, dir] = [parseId(text.slice(0, at).trim()), text.slice(at + 1)];
  if (directories.has(id)) throw new InvalidArgumentError(`Node ${id} is listed twice.`);
  if ([...directories.values()].includes(dir)) {
    throw new InvalidArgumentError(`${dir} is assigned to two nodes.`);
  }
  return directories.set(id, dir);
}

/** Returns a parser for an integer in the given range, written in decimal digits only. */
export function parseInteger(min: number, max: number): (text: string) => number {
  return asArgument((text: string) => parsers.integerInRange(text, min, max));
}

/**
 * Parses an ISO 8601 time with a time zone into Unix milliseconds. `Date.parse` alone is too
 * lenient: it guesses at other formats and accepts 30 February.
 */
export function parseTime(text: string): number {
  const form = /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d)(:\d\d(?:\.\d+)?)? ?(Z|[+-]\d\d:?\d\d)$/;
  const [, day, minute, seconds = "", zone = ""] = form.exec(text.toUpperCase()) ?? [];
  const local = `${day}T${minute}`;
  const timeMs = Date.parse(local + seconds + zone.replace(/(\d\d)(\d\d)/, "$1:$2"));
  const isValid = day !== undefined && Number.isFinite(timeMs);
  if (isValid && new Date(`${local}Z`).toISOString().startsWith(local)) return timeMs;
  throw new InvalidArgumentError(
    `"${text}" is not a time with a time zone, such as 2026-12-18T14:05:00Z or 2026-12-18T15:05:00+01:00.`,
  );
}
