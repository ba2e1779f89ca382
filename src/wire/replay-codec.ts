/**
 * Codec for replayed transactions: balsa.v1.Replay, which re-executes a transaction from the start, and its result.
 * They are wrapped in a Batch and a BatchResult, so nodes forward, queue and deduplicate them like any other write.
 */

import { hash } from "node:crypto";
import type { Failure } from "../model/errors.ts";
import { NO_BYTES } from "./codec.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";
import { ReplayCodec, ReplayResultCodec } from "./generated/codecs.ts";
import type { Replay, ReplayAnswer } from "./generated/messages.ts";
import { BATCH, BATCH_RESULT } from "./generated/tags.ts";
import { MessageReader, malformed } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";
import type { Rowid } from "./result-codec.ts";

/** The time and random seed that a transaction's steps use. Both stay the same in every replay. */
export type ReplayContext = Pick<Replay, "timeMs" | "seed">;

/** balsa.v1.ReplayAnswer with its failure decoded. */
export interface DecodedAnswer extends Omit<ReplayAnswer, "failure"> {
  readonly failure: Failure | null;
}

/** balsa.v1.ReplayResult with its failures decoded. */
export interface DecodedReplayResult extends ReplayContext {
  readonly answers: readonly DecodedAnswer[];
  readonly rowids: readonly (readonly Rowid[])[];
}

/** Length of a SHA-512 hash. For speed, shorter content serves as its own checksum. */
const HASH_BYTES = 64;
const EMPTY_CONTENT = Buffer.of(0);

const writer = new MessageWriter();

/** @returns an encoded balsa.v1.Batch */
export function encodeReplay(
  { timeMs, seed, steps, end }: Omit<Replay, "stepTimesMs">,
  stepTimesMs: Replay["stepTimesMs"] = [],
): Buffer {
  const replay = { timeMs, seed, steps, end, stepTimesMs };
  ReplayCodec.write(replay, writer.start().uint32(BATCH.replay).fork());
  return writer.ldelim().finish();
}

export function isReplay(batch: Uint8Array): boolean {
  return batch[0] === BATCH.replay;
}

/** Decodes a replay, or returns null for any other kind of batch. @throws BalsaError PROTOCOL */
export function decodeReplay(batch: Uint8Array): Replay | null {
  if (!isReplay(batch)) return null;
  const reader = new MessageReader(batch);
  reader.tag();
  return ReplayCodec.read(reader, reader.uint64());
}

/** @returns an encoded balsa.v1.BatchResult */
export function encodeReplayResult(result: DecodedReplayResult): Buffer {
  const answers = result.answers.map((answer) => {
    const failure = answer.failure === null ? NO_BYTES : encodeFailure(answer.failure);
    return { ...answer, failure };
  });
  const message = { ...result, answers, rowids: result.rowids.map((rowids) => ({ rowids })) };
  ReplayResultCodec.write(message, writer.start().uint32(BATCH_RESULT.replay).fork());
  return writer.ldelim().finish();
}

/** @throws BalsaError PROTOCOL */
export function decodeReplayResult(bytes: Uint8Array): DecodedReplayResult {
  const reader = new MessageReader(bytes);
  if (reader.tag() !== BATCH_RESULT.replay) throw malformed("the transaction's result is missing");
  const result = ReplayResultCodec.read(reader, reader.uint64());
  const answers = result.answers.map((answer) => {
    const failure = answer.failure.length === 0 ? null : decodeFailure(answer.failure);
    return { ...answer, failure };
  });
  return { ...result, answers, rowids: result.rowids.map(({ rowids }) => rowids) };
}

/** Appends the time and seed that a step has used to its encoded balsa.v1.BatchResult. */
export function withContext(result: Uint8Array, context: ReplayContext): Buffer {
  return Buffer.concat([result, encodeReplayResult({ ...context, answers: [], rowids: [] })]);
}

/** Returns the argument of `withContext`, or null if the step used neither the time nor the seed. */
export function contextOf(result: Uint8Array): ReplayContext | null {
  const reader = new MessageReader(result);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH_RESULT.replay) return ReplayResultCodec.read(reader, reader.uint64());
    reader.skip(tag);
  }
  return null;
}

/** Returns a non-empty checksum of a result. It must be collision-resistant, because a collision would cause a lost update. */
export function checksumOf(content: Uint8Array): Uint8Array {
  if (content.length === 0) return EMPTY_CONTENT;
  return content.length < HASH_BYTES ? content : hash("sha512", content, "buffer");
}
