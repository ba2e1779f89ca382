/** Tests the frames with a four-byte length prefix that are used between nodes. */

import { expect, test } from "vitest";
import { parseFrames } from "../../src/wire/framing.ts";

test("length-prefixed frames are parsed from chunks of any size", () => {
  const stream = Buffer.from("\0\0\0\x01a\0\0\0\0\0\0\0\x02bc");
  for (const size of [1, 2, 3, 5, 7, stream.length]) {
    const frames: string[] = [];
    const parser = parseFrames(
      () => 2,
      (frame) => frames.push(frame.toString()),
    );
    for (let at = 0; at < stream.length; at += size) parser.push(stream.subarray(at, at + size));
    expect(frames).toEqual(["a", "", "bc"]);
  }
});

test("an oversized frame is rejected as soon as its header arrives", () => {
  const parser = parseFrames(
    () => 10,
    () => expect.unreachable(),
  );
  parser.push(Buffer.from([0, 0]));
  expect(() => parser.push(Buffer.from([0, 11]))).toThrow(/11 bytes exceeds the limit of 10/);
});
