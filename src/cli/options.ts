/** Options shared by several commands, and value parsers for commander's `argParser`. */

import { InvalidArgumentError, Option } from "commander";
import { checkDatabaseName } from "../model/databases.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import { AUTO_VACUUM } from "../model/settings.ts";
import { formatAddress, parseAddress } from "../rpc/addresses.ts";
import { LOG_LEVELS } from "../server/logging/log-line.ts";
import type { TlsOptions } from "../tls/credentials.ts";
import { CliError, EXIT } from "./result.ts";

export const DAY_MS = 86_400_000;
export const MIB = 1024 * 1024;

/**
 * Creates the `--accept-changed-file` option. It has no environment variable, because it must only
 * apply to one run.
 */
export function acceptOption(): Option {
  return new Option(
    "--accept-changed-file",
    "use files that another program has changed; all nodes must then have the same content (check: balsa verify)",
  );
}

export function databaseOption(text = "database to use (default: main)"): Option {
  return new Option("--database <name>", text).argParser(parseDatabase);
}

function parseDatabase(text: string): string {
  try {
    return checkDatabaseName(text);
  } catch (error) {
    throw new InvalidArgumentError((error as Error).message);
  }
}

export function autoVacuumOption(): Option {
  return new Option("--auto-vacuum <mode>", "SQLite's auto_vacuum for a new database")
    .env("BALSA_AUTO_VACUUM")
    .choices(AUTO_VACUUM);
}

export function proceduresOption(): Option {
  const what = "module whose exported functions clients can call as transactions";
  return new Option("--procedures <file>", what).env("BALSA_PROCEDURES");
}

export function extensionOption(): Option {
  const what =
    "SQLite extension to load: FILE[#deterministic,sha256=HEX,entry=NAME]; can be repeated";
  return new Option("--extension <file>", what).env("BALSA_EXTENSIONS").argParser(parseExtensions);
}

export function logLevelOption(): Option {
  return new Option("--log-level <level>", "minimum log level to print")
    .env("BALSA_LOG_LEVEL")
    .choices(LOG_LEVELS)
    .default("info");
}

/** The TLS options as parsed by commander. */
export interface TlsFlags {
  readonly tlsCa?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
}

/** Creates the TLS options, which are the same for nodes and clients. */
export function tlsOptions(): Option[] {
  return [
    new Option("--tls-ca <file>", "CA certificate; enables TLS").env("BALSA_TLS_CA"),
    new Option("--tls-cert <file>", "certificate to present, from balsa cert").env(
      "BALSA_TLS_CERT",
    ),
    new Option("--tls-key <file>", "private key of the certificate").env("BALSA_TLS_KEY"),
  ];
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

/** Quotes a string as a single shell word. In fish, a backslash could escape the closing quote. */
export function shellWord(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`;
}

function invalidValue(text: string, expected: string): InvalidArgumentError {
  return new InvalidArgumentError(`Expected ${expected}, but got "${text}".`);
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

/** Parses a list of endpoints such as `a:1,b:2`. */
export function parseEndpoints(text: string): string[] {
  if (/[/@?]/.test(text)) throw new InvalidArgumentError("For a URL, use --url or BALSA_URL.");
  return text.split(",").map(parseHostPort);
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
    if (peers.has(number)) throw new InvalidArgumentError(`Node ${number} is listed twice.`);
    const checked = parseHostPort(address);
    if ([...peers.values()].includes(checked)) {
      throw new InvalidArgumentError(`${checked} is assigned to two nodes.`);
    }
    peers.set(number, checked);
  }
  return peers;
}

/** Parses one `ID=DIR` value of a repeatable option, rejecting duplicates. */
export function parseDirectories(
  text: string,
  before: ReadonlyMap<number, string> | undefined,
): Map<number, string> {
  const at = text.indexOf("=");
  if (at < 1 || at === text.length - 1) throw invalidValue(text, "ID=DIR, such as 1=data/node1");
  const directories = new Map(before);
  const [id, dir] = [parseId(text.slice(0, at).trim()), text.slice(at + 1)];
  if (directories.has(id)) throw new InvalidArgumentError(`Node ${id} is listed twice.`);
  if ([...directories.values()].includes(dir)) {
    throw new InvalidArgumentError(`${dir} is assigned to two nodes.`);
  }
  return directories.set(id, dir);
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
  return integerInRange(text, 1, 2 ** 32);
}

/** Returns a parser for an integer in the given range, written in decimal digits only. */
export function parseInteger(min: number, max: number): (text: string) => number {
  return (text) => integerInRange(text, min, max);
}

function integerInRange(text: string, min: number, max: number): number {
  const value = Number(text);
  if (/^[0-9]{1,15}$/.test(text) && value >= min && value <= max) return value;
  throw new InvalidArgumentError(`"${text}" is not a whole number from ${min} to ${max}.`);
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

export function archiveOption(): Option {
  const text =
    "continuously back up the cluster to this location: file:///DIR or s3://BUCKET/PREFIX";
  return new Option("--archive <url>", text).env("BALSA_ARCHIVE");
}

export function archiveKeyOption(): Option {
  const text = "file with the keys of an encrypted archive, one per line; the first encrypts";
  return new Option("--archive-key <file>", text).env("BALSA_ARCHIVE_KEY");
}
