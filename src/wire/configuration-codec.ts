/**
 * Encodes configurations as JSON for the database file, snapshots and messages to the writer.
 * Configurations are rarely written, so a human-readable format costs little.
 */

import type { Configuration, MemberRecord } from "../raft/entry.ts";
import { malformed } from "./message-reader.ts";

type Fields = { readonly [name: string]: unknown };

export function encodeConfiguration(configuration: Configuration): string {
  return JSON.stringify(configuration, recordReplacer);
}

/**
 * A `JSON.stringify` replacer for member records, which writes an unknown incarnation as an empty
 * string.
 */
export function recordReplacer(key: string, value: unknown): unknown {
  return key === "incarnation" ? (value ?? "") : value;
}

/** Decodes a configuration. @throws BalsaError PROTOCOL */
export function decodeConfiguration(text: string): Configuration {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    throw malformed("the configuration is not valid JSON");
  }
  return checkConfiguration(value);
}

/** Checks a parsed JSON value. @throws BalsaError PROTOCOL */
function checkConfiguration(value: unknown): Configuration {
  if (typeof value !== "object" || value === null) throw malformed("configuration");
  const fields = value as Fields;
  return {
    voters: ids(fields, "voters"),
    outgoing: ids(fields, "outgoing"),
    learners: ids(fields, "learners"),
    learnersNext: ids(fields, "learnersNext"),
    autoLeave: fields["autoLeave"] === true,
    records: list(fields, "records").map(checkRecord),
    removed: ids(fields, "removed"),
    index: whole(fields, "index"),
    ...("inheritedHighestId" in fields && {
      inheritedHighestId: whole(fields, "inheritedHighestId"),
    }),
  };
}

function checkRecord(value: unknown): MemberRecord {
  if (typeof value !== "object" || value === null) throw malformed("records");
  const fields = value as Fields;
  return {
    id: whole(fields, "id"),
    address: text(fields, "address"),
    incarnation: text(fields, "incarnation") || null,
    awaitsVote: fields["awaitsVote"] === true,
  };
}

function ids(fields: Fields, name: string): readonly number[] {
  const found = list(fields, name);
  if (!found.every(isWholeNumber)) throw malformed(name);
  return found;
}

function list(fields: Fields, name: string): readonly unknown[] {
  const found = fields[name];
  if (!Array.isArray(found)) throw malformed(name);
  return found;
}

function whole(fields: Fields, name: string): number {
  const found = fields[name];
  if (!isWholeNumber(found)) throw malformed(name);
  return found;
}

function text(fields: Fields, name: string): string {
  const found = fields[name];
  if (typeof found !== "string" || found.length > 1_000) throw malformed(name);
  return found;
}

function isWholeNumber(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}
