/** Helpers shared by all gRPC handlers for service definitions, failures and deadlines. */

import type { Http2Stream } from "node:http2";
import type { Readable } from "node:stream";
import type { ServerUnaryCall, ServiceDefinition, sendUnaryData } from "@grpc/grpc-js";
import { observeBacklog, type TrafficListener } from "../client/connection/channel-sockets.ts";
import { type Failure, failure, toFailure } from "../model/errors.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import type { Method } from "../wire/codec.ts";
import { same, toGrpc } from "../wire/status.ts";

/**
 * Defines a grpc-js service whose messages are raw bytes. Handlers do their own decoding so they
 * can reject malformed input.
 */
export function serviceOf(methods: {
  readonly [name: string]: Omit<Method<unknown, unknown>, "request" | "response">;
}): ServiceDefinition {
  const asBytes = {
    requestSerialize: same,
    requestDeserialize: same,
    responseSerialize: same,
    responseDeserialize: same,
  };
  const entries = Object.entries(methods).map(([name, method]) => [
    name,
    { ...method, ...asBytes },
  ]);
  return Object.fromEntries(entries);
}

/** Size of the header that gRPC puts before each message. */
export const PREFIX_BYTES = 5;

/**
 * Makes a paused stream buffer one message instead of 16, since each may be 8 MiB. grpc-js has no
 * option for this, so an internal field is set. If the field is missing, the only effect is a
 * looser bound.
 */
export function holdOneMessage(stream: Readable): void {
  const state: unknown = Reflect.get(stream, "_readableState");
  if (typeof state === "object" && state !== null && "highWaterMark" in state) {
    state.highWaterMark = 1;
  }
}

/**
 * Reports the parts of a call's messages as they move. grpc-js reports only whole messages, so its
 * HTTP/2 stream is observed.
 */
export function observeTraffic(call: object, moved: TrafficListener): void {
  type Layer = { readonly stream?: Http2Stream; readonly nextCall?: Layer } | undefined;
  let layer: Layer = Reflect.get(call, "call");
  while (layer?.nextCall !== undefined) layer = layer.nextCall;
  const stream = layer?.stream;
  if (stream === undefined) return;
  // Unlike the `data` event, this also sees the bytes that a paused stream buffers.
  const push = stream.push.bind(stream);
  stream.push = (chunk: Buffer | null) => {
    if (chunk !== null) moved("received");
    return push(chunk);
  };
  observeBacklog(stream, moved);
}

export type UnaryCall = ServerUnaryCall<Buffer, Buffer>;
export type UnaryCallback = sendUnaryData<Buffer>;

/** Ends a unary call with a failure. */
export function refuse(callback: UnaryCallback, reason: unknown): void {
  callback(toGrpc(asFailure(reason)));
}

/** Converts an error to a failure. */
export function asFailure(reason: unknown): Failure {
  return isFailure(reason) ? reason : toFailure(reason);
}

function isFailure(reason: unknown): reason is Failure {
  if (typeof reason !== "object" || reason === null || reason instanceof Error) return false;
  return "statementIndex" in reason && "outcome" in reason && "facts" in reason;
}

/**
 * Returns the timeout of a call, which is the smaller of the request's timeout and the time until
 * its gRPC deadline. Returns 0 if neither is set, or null if the deadline has passed.
 */
export function remainingMs(timeoutMs: number, deadline: Date | number): number | null {
  const untilMs = typeof deadline === "number" ? deadline : deadline.getTime();
  if (untilMs === Number.POSITIVE_INFINITY) return timeoutMs;
  const leftMs = Math.floor(untilMs - Date.now());
  if (leftMs <= 0) return null;
  return timeoutMs === 0 ? leftMs : Math.min(timeoutMs, leftMs);
}

/**
 * Builds the failure for a call that this node can neither serve nor relay. `facts.relay` marks it
 * as retryable elsewhere.
 */
export function notRelayed(
  { id, address }: Pick<LocalStatus, "id" | "address">,
  message: string,
  code: "UNAVAILABLE" | "NOT_SERVING" = "UNAVAILABLE",
): Failure {
  return failure(code, message, "not-applied", { relay: String(id), address });
}
