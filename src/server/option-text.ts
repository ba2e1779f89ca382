/** Parses the values of node options from the text of a flag or a variable. */

import type { ExtensionOptions } from "../model/extension.ts";
import { NODE_OPTIONS, type NodeOption } from "../model/node-options.ts";
import { OperatorError } from "../model/operator.ts";
import { formatAddress, parseAddress } from "../rpc/addresses.ts";

/**
 * Parses the text of any option. Only extensions use `before`, the value of earlier flags.
 * @throws BalsaError INVALID_ARGUMENT, whose message is a sentence about the text
 */
export function parseOptionText({ type }: NodeOption, text: string, before?: unknown): unknown {
  switch (type.kind) {
    case "integer":
      return integerInRange(text, type.min, type.max);
    case "number":
      // `Number` would read an empty text as 0, which turns a check off.
      return text.trim() === "" ? Number.NaN : Number(text);
    case "boolean":
      return parseBoolean(text);
    case "switch":
      return oneOf(text, ["on", "off"]) === "on";
    case "choice":
      return oneOf(text, type.choices);
    case "address":
      return parseHostPort(text);
    case "hosts":
      return text.trim().split(/\s*,\s*/);
    case "peers":
      return parsePeers(text);
    case "extensions":
      return parseExtensions(text, before as ExtensionOptions[] | undefined);
    default:
      return text;
  }
}

function parseBoolean(text: string): boolean {
  if (/^(1|true|yes)$/i.test(text)) return true;
  if (/^(0|false|no|off|)$/i.test(text)) return false;
  throw invalidValue(text, "1 or 0");
}

function oneOf(text: string, choices: readonly string[]): string {
  if (choices.includes(text)) return text;
  throw invalidText(`Allowed choices are ${choices.join(", ")}.`);
}

export function invalidText(sentence: string): OperatorError {
  return new OperatorError("INVALID_ARGUMENT", sentence);
}

export function invalidValue(text: string, expected: string): OperatorError {
  return invalidText(`Expected ${expected}, but got "${text}".`);
}

/** Parses `HOST:PORT`. */
export function parseHostPort(text: string): string {
  const wrong = invalidValue(text, "HOST:PORT, such as 127.0.0.1:4001 or [::1]:4001");
  try {
    const address = parseAddress(text.trim());
    if (address.port === 0) throw wrong;
    return formatAddress(address);
  } catch {
    throw wrong;
  }
}

/** Parses a list of peers such as `1=a:1,2=b:2`. Ids start at 1, and duplicates are rejected. */
export function parsePeers(text: string): Map<number, string> {
  const peers = new Map<number, string>();
  for (const part of text.split(",")) {
    const [id, address, ...rest] = part.split("=");
    if (id === undefined || address === undefined || rest.length > 0) {
      throw invalidValue(part, "ID=HOST:PORT, such as 1=127.0.0.1:4001");
    }
    const number = parseId(id.trim());
    if (peers.has(number)) throw invalidText(`Node ${number} is listed twice.`);
    const checked = parseHostPort(address);
    if ([...peers.values()].includes(checked)) {
      throw invalidText(`${checked} is assigned to two nodes.`);
    }
    peers.set(number, checked);
  }
  return peers;
}

/**
 * Parses `FILE` or `FILE#deterministic,sha256=HEX,entry=NAME`. The option is repeatable, and a
 * single value such as an environment variable can list several extensions separated by colons,
 * like PATH.
 */
export function parseExtensions(
  text: string,
  before: readonly ExtensionOptions[] | undefined,
): ExtensionOptions[] {
  return [...(before ?? []), ...text.split(":").map(parseExtension)];
}

function parseExtension(text: string): ExtensionOptions {
  const mark = text.lastIndexOf("#");
  const path = mark < 0 ? text : text.slice(0, mark);
  if (path === "") throw invalidValue(text, "a file path, such as /usr/lib/vec0.so");
  let found: ExtensionOptions = { path };
  for (const word of mark < 0 ? [] : text.slice(mark + 1).split(",")) {
    const [key, value = ""] = word.split("=", 2);
    if (word === "deterministic") found = { ...found, deterministic: true };
    else if (key === "sha256" && /^[0-9a-f]{64}$/i.test(value)) found = { ...found, sha256: value };
    else if (key === "entry" && /^\w+$/.test(value)) found = { ...found, entry: value };
    else throw invalidValue(word, "deterministic, sha256=HEX (64 digits) or entry=NAME after #");
  }
  return found;
}

export function parseId(text: string): number {
  const { min, max } = NODE_OPTIONS.id.type;
  return integerInRange(text, min, max);
}

export function integerInRange(text: string, min: number, max: number): number {
  const value = Number(text);
  if (/^[0-9]{1,15}$/.test(text) && value >= min && value <= max) return value;
  throw invalidText(`"${text}" is not a whole number from ${min} to ${max}.`);
}
