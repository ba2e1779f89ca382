/** The message codec class and the errors thrown by the decoders in generated/codecs.ts. */

import type { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";
import { MessageReader, malformed } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

const writer = new MessageWriter();

export class Codec<T> {
  /** Appends the message's fields, without a tag or length. */
  readonly write: (message: T, target: MessageWriter) => void;
  /**
   * Reads a message of `length` bytes, or the rest of the input if `length` is omitted.
   * @throws BalsaError PROTOCOL
   */
  readonly read: (reader: MessageReader, length?: number) => T;

  constructor(write: Codec<T>["write"], read: Codec<T>["read"]) {
    this.write = write;
    this.read = read;
  }

  readonly encode = (message: T): Buffer => {
    this.write(message, writer.start());
    return writer.finish();
  };

  /**
   * Decodes a message. Absent fields get their defaults, and byte fields are views of the input.
   * @throws BalsaError PROTOCOL
   */
  readonly decode = (bytes: Uint8Array): T => this.read(new MessageReader(bytes));
}

/** A method of a gRPC service, as in generated/methods.ts. */
export interface Method<Request, Response> {
  readonly path: string;
  readonly requestStream: boolean;
  readonly responseStream: boolean;
  readonly request: Codec<Request>;
  readonly response: Codec<Response>;
}

export const NO_BYTES: Uint8Array = Buffer.alloc(0);

export function missing(field: string): BalsaError {
  return malformed(`${field} is missing or of an unknown kind`);
}

export function unknownValue(type: string): never {
  throw malformed(`unknown ${type} value`);
}

/**
 * Returns a list that is being decoded, if it has room for another item.
 * @throws BalsaError LIMIT_EXCEEDED
 */
export function checkListLength<T>(list: T[], lengthMax: number, field: string): T[] {
  if (list.length < lengthMax) return list;
  throw limitExceeded("listLength", lengthMax, `the list ${field}`, "send fewer items");
}
