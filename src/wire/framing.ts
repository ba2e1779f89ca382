/** Length-prefixed frames, in which nodes send messages to each other over TCP. */

import { BalsaError } from "../model/errors.ts";
import { FrameParser } from "../std/frame-parser.ts";
import { MessageWriter } from "./message-writer.ts";

/** Bytes of the length before a frame, a big-endian number. */
export const FRAME_HEADER_BYTES = 4;

const writer = new MessageWriter();

/** Encodes the message that `write` writes, after its length. */
export function encodeFrame(write: (target: MessageWriter) => void): Buffer {
  write(writer.start().fixed32(0));
  const frame = writer.finish();
  frame.writeUInt32BE(frame.length - FRAME_HEADER_BYTES);
  return frame;
}

/** Parses the frames that `encodeFrame` wrote. @param bytesMax of one frame, at the moment */
export function parseFrames(bytesMax: () => number, take: (frame: Buffer) => void): FrameParser {
  return new FrameParser({
    headerBytes: FRAME_HEADER_BYTES,
    payloadBytes(header, offset) {
      const length = header.readUInt32BE(offset);
      if (length <= bytesMax()) return length;
      const message = `a frame of ${length} bytes, where at most ${bytesMax()} are allowed`;
      throw new BalsaError("PROTOCOL", message);
    },
    frame: take,
  });
}
