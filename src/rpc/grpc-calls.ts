/** Parts that all gRPC handlers use: service definitions, failures and deadlines. */

import type { Readable } from "node:stream";
import type { ServerUnaryCall, ServiceDefinition, sendUnaryData } from "@grpc/grpc-js";
import { type Failure, failure, toFailure } from "../model/errors.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import type { Method } from "../wire/codec.ts";
import { same, toGrpc } from "../wire/status.ts";

/** Defines a service for grpc-js with messages as bytes. The handlers decode them, so that they can refuse malformed ones. */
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

/** What gRPC puts before each message. */
export const PREFIX_BYTES = 5;

/**
 * grpc-js buffers 16 messages of a paused stream, each perhaps 8 MiB; one is enough. There is no option for it, and
 * where the field is missing the bound is only looser.
 */
export function holdOneMessage(stream: Readable): void {
  const state: unknown = Reflect.get(stream, "_readableState");
  if (typeof state === "object" && state !== null && "highWaterMark" in state) {
    state.highWaterMark = 1;
  }
}

export type UnaryCall = ServerUnaryCall<Buffer, Buffer>;
export type UnaryCallback = sendUnaryData<Buffer>;

/** Ends the call with its failure. */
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
 * Timeout of a call: the smaller of the request's own and its gRPC deadline. 0 without either; null if the deadline
 * has passed.
 */
export function remainingMs(timeoutMs: number, deadline: Date | number): number | null {
  const untilMs = typeof deadline === "number" ? deadline : deadline.getTime();
  if (untilMs === Number.POSITIVE_INFINITY) return timeoutMs;
  const leftMs = Math.floor(untilMs - Date.now());
  if (leftMs <= 0) return null;
  return timeoutMs === 0 ? leftMs : Math.min(timeoutMs, leftMs);
}

/** This node can neither answer a call nor relay it. The fact `relay` tells the client that another node may succeed. */
export function notRelayed(
  { id, address }: Pick<LocalStatus, "id" | "address">,
  message: string,
  code: "UNAVAILABLE" | "NOT_SERVING" = "UNAVAILABLE",
): Failure {
  return failure(code, message, "not-applied", { relay: String(id), address });
}
