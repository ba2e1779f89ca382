/**
 * The messages of gRPC's health service (grpc.health.v1). They are too few to justify loading a
 * .proto file at every start.
 */

import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

export const SERVING = 1;
export const NOT_SERVING = 2;
export const SERVICE_UNKNOWN = 3;

/** Tags of the first and second field of a message, for a number or for bytes. */
const FIRST_NUMBER = 8;
const FIRST_BYTES = 10;
const SECOND_BYTES = 18;
const RESPONSE_BYTES_MAX = 256;

export interface HealthRequest {
  readonly service: string;
}

export function decodeHealthRequest(bytes: Buffer): HealthRequest {
  const reader = new MessageReader(bytes);
  let service = "";
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === FIRST_BYTES) service = reader.string();
    else reader.skip(tag);
  }
  return { service };
}

/** Encodes a HealthCheckResponse. */
export function encodeHealth(status: number): Buffer {
  return Buffer.of(FIRST_NUMBER, status);
}

/** Encodes a HealthListResponse in which all services have the same status. */
export function encodeHealthList(services: readonly string[], status: number): Buffer {
  const writer = new MessageWriter(Buffer.alloc(RESPONSE_BYTES_MAX));
  for (const service of services) {
    writer.uint32(FIRST_BYTES).fork().uint32(FIRST_BYTES).string(service);
    writer.uint32(SECOND_BYTES).bytes(encodeHealth(status)).ldelim();
  }
  return writer.finish();
}
