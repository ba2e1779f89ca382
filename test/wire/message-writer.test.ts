/** Tests writing protobuf messages and strings into a shared buffer. */

import fc from "fast-check";
import { expect, test } from "vitest";
import { MessageReader } from "../../src/wire/message-reader.ts";
import { MessageWriter } from "../../src/wire/message-writer.ts";
import { cases } from "../support/runner/cases.ts";

test("strings of any length and character set survive a round trip", () => {
  const writer = new MessageWriter();
  for (const unit of ["a", "é", "漢", "💡"]) {
    for (const length of [
      0, 1, 20, 41, 42, 43, 44, 63, 64, 100, 126, 127, 128, 129, 5_000, 6_000,
    ]) {
      const text = unit.repeat(Math.ceil(length / unit.length)).slice(0, length);
      writer.start().uint32(8).uint64(5);
      writer.uint32(18).string(text);
      writer.uint32(24).uint64(6);
      const reader = new MessageReader(writer.finish());
      expect([reader.tag(), reader.uint64(), reader.tag()]).toEqual([8, 5, 18]);
      expect(reader.string()).toBe(Buffer.from(text).toString());
      expect([reader.tag(), reader.uint64(), reader.tag()]).toEqual([24, 6, 0]);
    }
  }
});

/**
 * Writes bytes inside two nested messages, which exercises multi-byte length prefixes and buffer
 * growth.
 */
function write(writer: MessageWriter, content: Uint8Array): Buffer {
  writer.start();
  // An abandoned message must not leave anything behind.
  writer.uint32(74).string("forgotten");
  writer.start();
  const outer = writer.beginMessage(10);
  const inner = writer.beginMessage(18);
  writer.uint32(26).bytes(content);
  writer.endMessage(inner);
  writer.uint32(34).string("more");
  const { length } = writer;
  writer.uint32(40).uint64(77);
  writer.truncate(length);
  writer.endMessage(outer);
  return writer.finish();
}

function read(message: Buffer): { readonly content: Buffer; readonly text: string } {
  const reader = new MessageReader(message);
  expect(reader.tag()).toBe(10);
  reader.enter();
  expect(reader.tag()).toBe(18);
  const outer = reader.enter();
  expect(reader.tag()).toBe(26);
  const content = reader.bytes();
  reader.leave(outer);
  expect(reader.tag()).toBe(34);
  const text = reader.string();
  expect(reader.tag()).toBe(0);
  return { content, text };
}

test("messages of all sizes remain unchanged while later ones are written", () => {
  const size = fc.oneof(fc.nat(150), fc.nat(2_500), fc.integer({ min: 15_000, max: 40_000 }));
  fc.assert(
    fc.property(fc.array(size, { maxLength: 60 }), (sizes) => {
      const writer = new MessageWriter();
      const messages = sizes.map((bytes, at) => write(writer, Buffer.alloc(bytes, at)));
      messages.forEach((message, at) => {
        const { content, text } = read(message);
        expect(text).toBe("more");
        expect(content.equals(Buffer.alloc(sizes[at] ?? 0, at))).toBe(true);
      });
    }),
    { numRuns: cases(100) },
  );
});
