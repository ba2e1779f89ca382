/**
 * Codec for the frames of a client stream (Sql.Connect). Nested batches, statements, results and
 * row chunks stay encoded.
 */

import { CATALOG } from "../model/databases.ts";
import type { Failure } from "../model/errors.ts";
import { querySize } from "../model/statement.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";
import { RequestCodec, ResponseCodec, ServerFrameCodec } from "./generated/codecs.ts";
import type { QueryRequest, Request, Response } from "./generated/messages.ts";
import { CLIENT_FRAME, SERVER_FRAME } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

export type RequestBody = Request["body"];

/** The body of a balsa.v1.Response. If it is a failure, the failure has been decoded. */
export type ResponseBody =
  | Exclude<Response["body"], { readonly kind: "failure" }>
  | { readonly kind: "failure"; readonly failure: Failure };

/** A response on a stream. `id` identifies the request. */
export interface ServerResponse {
  readonly id: number;
  readonly body: ResponseBody;
}

/** The `lagMs` value for a node that has never caught up since it started. */
export const LAG_NEVER: number = Number.MAX_SAFE_INTEGER;

/** Converts a node's lag to the `lagMs` field. A negative input means that the lag is unknown. */
export function lagOnWire(lagMs: number): number {
  return lagMs < 0 ? LAG_NEVER : Math.round(lagMs);
}

/** An upper bound on the size of an envelope, excluding its payload. */
const ENVELOPE_BYTES = 64;
const writer = new MessageWriter();

/**
 * Returns an upper bound on the encoded size of a response. The bound does not hold for failures.
 */
export function responseSize(body: ResponseBody): number {
  return encodedBytes(body) + ENVELOPE_BYTES;
}

/** Returns the size of the response's result or rows. */
function encodedBytes(body: ResponseBody): number {
  if (body.kind === "execute" || body.kind === "begin") return body.result.length;
  return body.kind === "query" ? body.chunk.length : 0;
}

/** Returns the approximate encoded size of a request. */
export function requestSize(body: RequestBody): number {
  if ("batch" in body) return body.batch.length + ENVELOPE_BYTES;
  if (body.kind === "query") return querySize(body) + ENVELOPE_BYTES;
  return ENVELOPE_BYTES;
}

/** Returns the database that a caller must have access to. The catalog stands for all of them. */
export function queriedDatabase({ catalog, watch, database }: QueryRequest): string | undefined {
  return catalog !== undefined || watch?.allDatabases === true ? CATALOG : database;
}

/** Returns the name of the database that a request is for, if it has one. */
export function databaseOf(body: RequestBody): string | undefined {
  if (body.kind === "query") return queriedDatabase(body);
  return "writeOptions" in body ? body.writeOptions?.database : undefined;
}

export function encodeClientFrame(requests: readonly Request[]): Buffer {
  writer.start();
  for (const request of requests) {
    const atLeast = request.body.kind === "execute" ? request.body.batch.length : 0;
    const begin = writer.beginMessage(CLIENT_FRAME.requests, atLeast);
    RequestCodec.write(request, writer);
    writer.endMessage(begin, atLeast);
  }
  return writer.finish();
}

/** Decodes the requests of a frame one by one, because a frame may hold thousands. */
export class ClientFrameReader {
  readonly #reader: MessageReader;

  constructor(bytes: Uint8Array) {
    this.#reader = new MessageReader(bytes);
  }

  /** Returns the next request, or null at the end of the frame. @throws BalsaError PROTOCOL */
  next(): Request | null {
    const reader = this.#reader;
    for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
      if (tag === CLIENT_FRAME.requests) return RequestCodec.read(reader, reader.uint64());
      reader.skip(tag);
    }
    return null;
  }
}

/** Appends one response to a frame. */
export function writeResponse(target: MessageWriter, id: number, body: ResponseBody): void {
  const atLeast = encodedBytes(body);
  const begin = target.beginMessage(SERVER_FRAME.responses, atLeast);
  const encoded =
    body.kind === "failure" ? { ...body, failure: encodeFailure(body.failure) } : body;
  ResponseCodec.write({ id, body: encoded }, target);
  target.endMessage(begin, atLeast);
}

/** @throws BalsaError PROTOCOL */
export function decodeServerFrame(bytes: Uint8Array): ServerResponse[] {
  return ServerFrameCodec.decode(bytes).responses.map((response) => {
    const { id, body } = response;
    if (body.kind !== "failure") return response as ServerResponse;
    return { id, body: { kind: "failure", failure: decodeFailure(body.failure) } };
  });
}

/**
 * A frame without requests or responses, which reports that a large frame in the other direction is
 * still arriving.
 */
export const EMPTY_FRAME: Buffer = Buffer.alloc(0);
