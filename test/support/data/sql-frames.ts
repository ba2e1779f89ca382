/**
 * Encodes and decodes whole frames of a client's stream, which a node processes one message at a
 * time.
 */

import type { Request } from "../../../src/wire/generated/messages.ts";
import { MessageWriter } from "../../../src/wire/message-writer.ts";
import {
  ClientFrameReader,
  type ServerResponse,
  writeResponse,
} from "../../../src/wire/sql-codec.ts";

const writer = new MessageWriter();

export function decodeClientFrame(bytes: Uint8Array): Request[] {
  const reader = new ClientFrameReader(bytes);
  const requests: Request[] = [];
  for (let next = reader.next(); next !== null; next = reader.next()) requests.push(next);
  return requests;
}

export function encodeServerFrame(responses: readonly ServerResponse[]): Buffer {
  writer.start();
  for (const { id, body } of responses) writeResponse(writer, id, body);
  return writer.finish();
}
