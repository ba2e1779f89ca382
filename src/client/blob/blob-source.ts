/** Splits any kind of blob source into chunks of equal length. */

import { EventEmitter } from "node:events";
import { Readable } from "node:stream";
import { types } from "node:util";
import { BalsaError } from "../../model/errors.ts";

/**
 * Bytes, or anything that yields bytes: a Node.js stream, a web stream, a file, a generator or an
 * array of chunks.
 */
export type BlobSource =
  | Uint8Array
  | ArrayBuffer
  | Blob
  | ReadableStream<Uint8Array>
  | AsyncIterable<Uint8Array>
  | Iterable<Uint8Array>;

/**
 * Yields chunks of `bytes` bytes; the last may be shorter. Each chunk is valid only until the next
 * one is requested.
 *
 * @throws BalsaError INVALID_ARGUMENT if the source does not yield bytes, the source's own error,
 *   or the abort reason of `stop`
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

/**
 * Wraps a source in an iterator. Closing it destroys a stream, whose own `return` would wait for
 * the next chunk first.
 */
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
    // It would yield nothing, and replace the blob with an empty one.
    if (given.readableEnded && given.readableDidRead) {
      const message = "the source stream has already been read to its end: pass a new one";
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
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

/**
 * Reads the source until it ends or `stop` is aborted. An abort takes effect even while the source
 * is idle.
 */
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
 * Adds an error listener so that a stream's failure is reported only to its reader. A stream can
 * fail before it is read or after it is closed, and an "error" event without a listener crashes the
 * process.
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
  // The source is no longer needed, so its error does not matter.
}
