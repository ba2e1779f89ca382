/**
 * Codec for changes to the list of databases. They are wrapped in a Batch, so nodes forward and
 * deduplicate them like writes.
 */

import { createHash } from "node:crypto";
import { type DatabaseLimitsChange, withLimits } from "../model/database-limits.ts";
import { isUploadName, STAGING_PREFIX } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { CatalogChangeCodec } from "./generated/codecs.ts";
import type { CatalogChange, Move } from "./generated/messages.ts";
import { BATCH } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";
import { decodeRowChunk, encodeHeader, RowChunkWriter } from "./result-codec.ts";

/** The largest change has a route with the addresses of a shard, and a database's tokens. */
const CHANGE_BYTES_MAX = 8 * 1024;
const SECRET_LENGTH_MAX = 64;

/** Checks a change before it is logged. @throws BalsaError INVALID_ARGUMENT */
export function checkChangeSize(change: CatalogChange): void {
  const isSmall = CatalogChangeCodec.encode(change).length <= CHANGE_BYTES_MAX;
  if (isSmall && (change.move?.secret?.length ?? 0) <= SECRET_LENGTH_MAX) return;
  const message = `a catalog change can have at most ${CHANGE_BYTES_MAX} bytes, and its secret ${SECRET_LENGTH_MAX} characters`;
  throw new BalsaError("INVALID_ARGUMENT", message);
}

/** Whether an encoded balsa.v1.Batch is a change to the list of databases. */
export function isCatalogChange(batch: Uint8Array): boolean {
  return batch[0] === BATCH.catalog;
}

/** @returns an encoded balsa.v1.Batch */
export function encodeCatalogChange(change: CatalogChange): Buffer {
  const encoded = CatalogChangeCodec.encode(change);
  return new MessageWriter().start().uint32(BATCH.catalog).bytes(encoded).finish();
}

/**
 * Decodes a batch for which `isCatalogChange` is true.
 * @throws BalsaError PROTOCOL or INVALID_ARGUMENT
 */
export function decodeCatalogChange(batch: Uint8Array): CatalogChange {
  const reader = new MessageReader(batch);
  reader.tag();
  const change = CatalogChangeCodec.decode(reader.bytes());
  if (reader.tag() === 0) return change;
  throw new BalsaError(
    "INVALID_ARGUMENT",
    "a batch with a catalog change cannot contain anything else",
  );
}

/**
 * Returns the change in an encoded balsa.v1.Batch, or null if the batch does anything else or is
 * malformed.
 */
export function catalogChangeOf(batch: Uint8Array): CatalogChange | null {
  if (!isCatalogChange(batch)) return null;
  try {
    return decodeCatalogChange(batch);
  } catch {
    return null;
  }
}

/**
 * Returns the id of a move. Only the mover knows the secret until the source releases the database,
 * so it proves the release.
 */
export function ticketOf(secret: string): string {
  return createHash("sha256").update(secret).digest("hex").slice(0, 32);
}

/**
 * Returns the hidden name of an upload. It has a hash of the database whose data it holds, so that
 * a drop finds it, and of the database that it becomes, so that a restore of another one skips it.
 */
export function uploadName(database: string, timeMs: number, id: string, target?: string): string {
  const name = `${STAGING_PREFIX}${timeMs}-${tagOf(database)}-${id}`;
  return target === undefined ? name : `${name}-${tagOf(target)}`;
}

/** Whether a hidden database can become this database. */
export function mayBecome(database: string, name: string): boolean {
  const target = isUploadName(name) ? name.split("-")[3] : undefined;
  return target === undefined || target === tagOf(database);
}

export function isUploadOf(database: string, name: string): boolean {
  return name.startsWith(STAGING_PREFIX) && name.split("-")[1] === tagOf(database);
}

function tagOf(database: string): string {
  return createHash("sha256").update(database).digest("hex").slice(0, 12);
}

export function hashPart(data: Uint8Array): string {
  return createHash("sha256").update(data).digest("hex");
}

/**
 * Extends the digest of a staging database's rows by one part.
 * @param digest the previous result, or "" for the first part
 */
export function nextUploadDigest(digest: string, position: number, partHash: string): string {
  return createHash("sha256").update(`${digest} ${position} ${partHash}`).digest("hex");
}

/** Builds one step of a move. */
export function moveChange(
  name: string,
  move: Pick<Move, "step" | "ticket"> & Partial<Move>,
): CatalogChange {
  return { verb: "move", name, move: { tokens: [], ...move } };
}

/** Builds the step that completes a move on its target. */
export function activation(name: string, secret: string): CatalogChange {
  return moveChange(name, { step: "activate", ticket: ticketOf(secret), secret });
}

/** Whether an encoded balsa.v1.Batch is exactly an `activation` of this database. */
export function isActivation(batch: Uint8Array, name: string): boolean {
  if (!isCatalogChange(batch)) return false;
  try {
    const { secret = "" } = decodeCatalogChange(batch).move ?? {};
    return encodeCatalogChange(activation(name, secret)).equals(batch);
  } catch {
    return false;
  }
}

/**
 * Builds a change to the limits of a database, or to the defaults.
 * @throws BalsaError INVALID_ARGUMENT
 */
export function limitsChange(name: string, change: DatabaseLimitsChange): CatalogChange {
  // JSON would turn NaN into null, which removes a limit.
  withLimits({}, change);
  return { verb: "limit", name, limits: JSON.stringify(change) };
}

/** Encodes the answer to a balsa.v1.CatalogQuery as a balsa.v1.RowChunk. */
export function encodeCatalogAnswer(answer: unknown): Buffer {
  const writer = new RowChunkWriter();
  writer.start(encodeHeader([{ name: "json", type: "TEXT" }]));
  writer.row([JSON.stringify(answer)]);
  return writer.finish();
}

export function decodeCatalogAnswer<T>(chunk: Uint8Array): T {
  return JSON.parse(`${decodeRowChunk(chunk, "auto").rows[0]?.[0]}`);
}
