/** The checksum equals zlib's CRC-32. */

import { crc32 } from "node:zlib";
import fc from "fast-check";
import { expect, test } from "vitest";
import { checksum, checksumOfAscii } from "../../src/std/crc.ts";
import { cases } from "../support/runner/cases.ts";

test("the checksum is CRC-32 for any bytes, offsets and parts", () => {
  const bytes = fc.uint8Array({ maxLength: 700, size: "max" });
  fc.assert(
    fc.property(bytes, fc.nat(9), fc.nat(700), (all, from, cut) => {
      const start = Math.min(from, all.length);
      const middle = Math.min(all.length, start + cut);
      const expected = crc32(all.subarray(start));
      expect(checksum(all, start, all.length)).toBe(expected);
      const before = checksum(all, start, middle);
      expect(checksum(all, middle, all.length, before)).toBe(expected);
    }),
    { numRuns: cases(500) },
  );
});

test("the checksum of ASCII text is that of its bytes", () => {
  const isSame = (text: string, before: number) =>
    checksumOfAscii(text, before) === crc32(text, before);
  fc.assert(fc.property(fc.string({ minLength: 1 }), fc.nat(2 ** 32 - 1), isSame));
});
