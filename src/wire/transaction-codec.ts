/** Codec for the replays of transactions, and for what accompanies the result of a step. */

import { hash } from "node:crypto";
import { ReplayCodec, StepContextCodec } from "./generated/codecs.ts";
import type { LogPosition, Replay, StepContext } from "./generated/messages.ts";
import { BATCH, BATCH_RESULT } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

/** Length of a SHA-512 hash. For speed, shorter content serves as its own checksum. */
const HASH_BYTES = 64;
const EMPTY_CONTENT = Buffer.of(0);

const writer = new MessageWriter();

/** @returns an encoded balsa.v1.Batch */
export function encodeReplay(replay: Replay): Buffer {
  ReplayCodec.write(replay, writer.start().uint32(BATCH.replay).fork());
  return writer.ldelim().finish();
}

export function isReplay(batch: Uint8Array): boolean {
  return batch[0] === BATCH.replay;
}

/** Decodes a batch for which `isReplay` is true. @throws BalsaError PROTOCOL */
export function decodeReplay(batch: Uint8Array): Replay {
  const reader = new MessageReader(batch);
  reader.tag();
  return ReplayCodec.read(reader, reader.uint64());
}

/** Returns `Replay.lockedAt` of any batch. The writer refuses a replay that is malformed. */
export function lockedAtOf(batch: Uint8Array): LogPosition | undefined {
  try {
    return isReplay(batch) ? decodeReplay(batch).lockedAt : undefined;
  } catch {
    return undefined;
  }
}

/** Appends the time and seed that a step has used to its encoded balsa.v1.BatchResult. */
export function withContext(result: Uint8Array, context: StepContext): Buffer {
  StepContextCodec.write(context, writer.start().uint32(BATCH_RESULT.context).fork());
  return Buffer.concat([result, writer.ldelim().finish()]);
}

/**
 * Returns the argument of `withContext`, or null if the step used neither the time nor the seed.
 */
export function contextOf(result: Uint8Array): StepContext | null {
  const reader = new MessageReader(result);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH_RESULT.context) return StepContextCodec.read(reader, reader.uint64());
    reader.skip(tag);
  }
  return null;
}

/**
 * Returns a non-empty checksum of a result. It must be collision-resistant, because a collision
 * would cause a lost update.
 */
export function checksumOf(content: Uint8Array): Uint8Array {
  if (content.length === 0) return EMPTY_CONTENT;
  return content.length < HASH_BYTES ? content : hash("sha512", content, "buffer");
}
