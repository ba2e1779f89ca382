/** Length-prefixed framing for the messages that nodes exchange over TCP. */

import { BalsaError } from "../model/errors.ts";
import { FrameParser } from "../std/frame-parser.ts";
import { MessageWriter } from "./message-writer.ts";

/** Size of the big-endian length prefix. */
export const FRAME_HEADER_BYTES = 4;

const writer = new MessageWriter();

/** Encodes the message produced by `write`, preceded by its length. */
export function encodeFrame(write: (target: MessageWriter) => void): Buffer {
  write(writer.start().fixed32(0));
  const frame = writer.finish();
  frame.writeUInt32BE(frame.length - FRAME_HEADER_BYTES);
  return frame;
}

/**
 * Parses the frames written by `encodeFrame`.
 * @param bytesMax returns the current maximum frame size
 */
export function parseFrames(bytesMax: () => number, take: (frame: Buffer) => void): FrameParser {
  return new FrameParser({
    headerBytes: FRAME_HEADER_BYTES,
    payloadBytes(header, offset) {
      const length = header.readUInt32BE(offset);
      if (length <= bytesMax()) return length;
      const message = `a frame of ${length} bytes exceeds the limit of ${bytesMax()}`;
      throw new BalsaError("PROTOCOL", message);
    },
    frame: take,
  });
}
