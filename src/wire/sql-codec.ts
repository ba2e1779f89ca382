/** The frames of a client's stream (Sql.Connect). Batches, statements, results and row chunks inside them stay encoded. */

import type { Failure } from "../model/errors.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";
import { RequestCodec, ResponseCodec, ServerFrameCodec } from "./generated/codecs.ts";
import type { Request, Response } from "./generated/messages.ts";
import { CLIENT_FRAME, SERVER_FRAME } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

export type RequestBody = Request["body"];

/** The body of a balsa.v1.Response, with a failure decoded. */
export type ResponseBody =
  | Exclude<Response["body"], { readonly kind: "failure" }>
  | { readonly kind: "failure"; readonly failure: Failure };

/** One answer of a stream; `id` is the request's. */
export interface ServerResponse {
  readonly id: number;
  readonly body: ResponseBody;
}

/** The `lagMs` of a node that has not been up to date since its start. */
export const LAG_NEVER: number = Number.MAX_SAFE_INTEGER;

/** Converts a node's lag to the field `lagMs`. Negative: unknown. */
export function lagOnWire(lagMs: number): number {
  return lagMs < 0 ? LAG_NEVER : Math.round(lagMs);
}

/** More than an envelope without its bytes takes. */
const ENVELOPE_BYTES = 64;
const writer = new MessageWriter();

/** Bytes of a response in a frame, at most, except for a failure. */
export function responseSize(body: ResponseBody): number {
  return encodedBytes(body) + ENVELOPE_BYTES;
}

/** Bytes of the result or the rows in it. */
function encodedBytes(body: ResponseBody): number {
  if (body.kind === "execute" || body.kind === "begin") return body.result.length;
  return body.kind === "query" ? body.chunk.length : 0;
}

/** Approximate bytes of a request in a frame. */
export function requestSize(body: RequestBody): number {
  if ("batch" in body) return body.batch.length + ENVELOPE_BYTES;
  if (body.kind === "query") return body.statement.length + ENVELOPE_BYTES;
  return ENVELOPE_BYTES;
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

  /** Null at the end. @throws BalsaError PROTOCOL. */
  next(): Request | null {
    const reader = this.#reader;
    for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
      if (tag === CLIENT_FRAME.requests) return RequestCodec.read(reader, reader.uint64());
      reader.skip(tag);
    }
    return null;
  }
}

/** Writes one response of a frame. */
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
