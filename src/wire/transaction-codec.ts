/**
 * Codec for replays, and for optimistic transactions and their results.
 * They are wrapped in a Batch and a BatchResult, so nodes forward, queue and deduplicate them like
 * any other write.
 */

import { hash } from "node:crypto";
import type { Failure } from "../model/errors.ts";
import { NO_BYTES } from "./codec.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";
import {
  OptimisticResultCodec,
  OptimisticTransactionCodec,
  ReplayCodec,
} from "./generated/codecs.ts";
import type { OptimisticAnswer, OptimisticTransaction, Replay } from "./generated/messages.ts";
import { BATCH, BATCH_RESULT } from "./generated/tags.ts";
import { MessageReader, malformed } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";
import type { Rowid } from "./result-codec.ts";

/** The time and random seed that a transaction's steps use. Both stay the same in every attempt. */
export type TransactionContext = Pick<OptimisticTransaction, "timeMs" | "seed">;

/** balsa.v1.OptimisticAnswer with its failure decoded. */
export interface DecodedAnswer extends Omit<OptimisticAnswer, "failure"> {
  readonly failure: Failure | null;
}

/** balsa.v1.OptimisticResult with its failures decoded. */
export interface DecodedOptimisticResult extends TransactionContext {
  readonly answers: readonly DecodedAnswer[];
  readonly rowids: readonly (readonly Rowid[])[];
}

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

/** @returns an encoded balsa.v1.Batch */
export function encodeOptimistic(transaction: OptimisticTransaction): Buffer {
  OptimisticTransactionCodec.write(transaction, writer.start().uint32(BATCH.optimistic).fork());
  return writer.ldelim().finish();
}

/** Returns null for any other kind of batch. @throws BalsaError PROTOCOL */
export function decodeOptimistic(batch: Uint8Array): OptimisticTransaction | null {
  if (batch[0] !== BATCH.optimistic) return null;
  const reader = new MessageReader(batch);
  reader.tag();
  return OptimisticTransactionCodec.read(reader, reader.uint64());
}

/** @returns an encoded balsa.v1.BatchResult */
export function encodeOptimisticResult(result: DecodedOptimisticResult): Buffer {
  const answers = result.answers.map((answer) => {
    const failure = answer.failure === null ? NO_BYTES : encodeFailure(answer.failure);
    return { ...answer, failure };
  });
  const message = { ...result, answers, rowids: result.rowids.map((rowids) => ({ rowids })) };
  OptimisticResultCodec.write(message, writer.start().uint32(BATCH_RESULT.optimistic).fork());
  return writer.ldelim().finish();
}

/** @throws BalsaError PROTOCOL */
export function decodeOptimisticResult(bytes: Uint8Array): DecodedOptimisticResult {
  const reader = new MessageReader(bytes);
  if (reader.tag() !== BATCH_RESULT.optimistic)
    throw malformed("the transaction's result is missing");
  const result = OptimisticResultCodec.read(reader, reader.uint64());
  const answers = result.answers.map((answer) => {
    const failure = answer.failure.length === 0 ? null : decodeFailure(answer.failure);
    return { ...answer, failure };
  });
  return { ...result, answers, rowids: result.rowids.map(({ rowids }) => rowids) };
}

/** Appends the time and seed that a step has used to its encoded balsa.v1.BatchResult. */
export function withContext(result: Uint8Array, context: TransactionContext): Buffer {
  return Buffer.concat([result, encodeOptimisticResult({ ...context, answers: [], rowids: [] })]);
}

/**
 * Returns the argument of `withContext`, or null if the step used neither the time nor the seed.
 */
export function contextOf(result: Uint8Array): TransactionContext | null {
  const reader = new MessageReader(result);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH_RESULT.optimistic) return OptimisticResultCodec.read(reader, reader.uint64());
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
