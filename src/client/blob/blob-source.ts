/** Cuts the source of a blob, in any of its forms, into pieces of equal length. */

import { EventEmitter } from "node:events";
import { Readable } from "node:stream";
import { types } from "node:util";
import { BalsaError } from "../../model/errors.ts";

/** Bytes, or something that yields them: a Node stream, a web stream, a file, a generator, an array of pieces. */
export type BlobSource =
  | Uint8Array
  | ArrayBuffer
  | Blob
  | ReadableStream<Uint8Array>
  | AsyncIterable<Uint8Array>
  | Iterable<Uint8Array>;

/**
 * Pieces of `bytes` bytes, the last one shorter. A piece is valid until the next is requested. @throws BalsaError
 * INVALID_ARGUMENT for anything but bytes; the source's own error; the reason of `stop`
 */
export async function* cut(
  source: BlobSource,
  bytes: number,
  stop: AbortSignal,
): AsyncGenerator<Uint8Array, void> {
  if (types.isUint8Array(source) || types.isArrayBuffer(source)) {
    const all = types.isArrayBuffer(source) ? new Uint8Array(source) : source;
    for (let at = 0; at < all.length; at += bytes) yield all.subarray(at, at + bytes);
    return;
  }
  const piece = Buffer.allocUnsafe(bytes);
  let filled = 0;
  for await (const given of stoppable(iteratorOf(source), stop)) {
    for (let at = 0; at < given.length; ) {
      const taken = Math.min(given.length - at, bytes - filled);
      piece.set(given.subarray(at, at + taken), filled);
      filled += taken;
      at += taken;
      if (filled < bytes) continue;
      yield piece;
      filled = 0;
    }
  }
  if (filled > 0) yield piece.subarray(0, filled);
}

type Pieces = AsyncIterator<unknown> | Iterator<unknown>;

/** Streams are destroyed: an iterator's `return` would wait for the next piece first. */
function iteratorOf(source: unknown): Pieces {
  const given = source instanceof Blob ? source.stream() : source;
  if (given instanceof ReadableStream) {
    const reader: ReadableStreamDefaultReader<unknown> = given.getReader();
    const next = async (): Promise<IteratorResult<unknown>> => {
      const { value, done } = await reader.read();
      return done ? { value: undefined, done } : { value, done };
    };
    return { next, return: async () => ({ value: await reader.cancel(), done: true }) };
  }
  if (given instanceof Readable) {
    const pieces = given[Symbol.asyncIterator]();
    const end = async (): Promise<IteratorResult<unknown>> => {
      given.destroy();
      return { value: undefined, done: true };
    };
    return { next: () => pieces.next(), return: end };
  }
  if (typeof given === "object" && given !== null) {
    if (Symbol.asyncIterator in given) {
      return (given as AsyncIterable<unknown>)[Symbol.asyncIterator]();
    }
    if (Symbol.iterator in given) return (given as Iterable<unknown>)[Symbol.iterator]();
  }
  throw notBytes("the source", source);
}

/** Reads the source until it ends or `stop` aborts, also while the source is silent. */
async function* stoppable(pieces: Pieces, stop: AbortSignal): AsyncGenerator<Uint8Array, void> {
  let isOver = false;
  try {
    for (;;) {
      const { value, done } = await nextOrStopped(pieces, stop);
      if (done === true) {
        isOver = true;
        return;
      }
      if (!types.isUint8Array(value)) throw notBytes("a piece of the source", value);
      yield value;
    }
  } finally {
    // Not awaited: an idle source may never respond.
    if (!isOver) close(pieces).catch(ignore);
  }
}

function nextOrStopped(pieces: Pieces, stop: AbortSignal): Promise<IteratorResult<unknown>> {
  return new Promise((resolve, reject) => {
    const stopped = (): void => reject(stop.reason);
    if (stop.aborted) {
      stopped();
      return;
    }
    stop.addEventListener("abort", stopped, { once: true });
    const forget = (): void => stop.removeEventListener("abort", stopped);
    Promise.resolve(pieces.next()).then(resolve, reject).finally(forget);
  });
}

/**
 * Keeps a stream's failure for its reader. A stream may fail before it is read or after it is closed, and an "error" event
 * without a listener ends the process.
 */
export function keepErrors(source: unknown): void {
  if (source instanceof EventEmitter) source.on("error", ignore);
}

/** Closes a source that was never read. */
export function closeSource(source: unknown): void {
  if (source instanceof Readable) source.destroy();
  else if (source instanceof ReadableStream && !source.locked) source.cancel().catch(ignore);
}

async function close(pieces: Pieces): Promise<void> {
  await pieces.return?.();
}

function notBytes(what: string, value: unknown): BalsaError {
  const kind = value === null ? "null" : typeof value;
  const hint = kind === "string" ? ': encode text first, as in Buffer.from(text, "utf8")' : "";
  return new BalsaError("INVALID_ARGUMENT", `${what} must be bytes, not ${kind}${hint}`);
}

function ignore(): void {
  // The source has ended in any case.
}
