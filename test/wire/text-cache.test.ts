/** Tests the cache of decoded strings. */

import fc from "fast-check";
import { expect, test } from "vitest";
import { TextCache } from "../../src/wire/text-cache.ts";
import { cases } from "../support/runner/cases.ts";

test("a cached string matches its bytes even if other strings share its slot", () => {
  // Use short strings from a small alphabet, so that hashes collide and strings repeat.
  const text = fc.oneof(
    fc.string({ unit: fc.constantFrom("a", "b", "é", "💡"), maxLength: 4 }),
    fc.integer({ min: 0, max: 2_000 }).map((n) => `SELECT ${n}`),
    fc.string({ minLength: 1_000, maxLength: 1_100 }),
  );
  fc.assert(
    fc.property(fc.array(text, { maxLength: 400 }), fc.nat(5), (texts, before) => {
      const cache = new TextCache();
      for (const wanted of texts) {
        const source = Buffer.from(`${"x".repeat(before)}${wanted}tail`);
        const start = before;
        const end = start + Buffer.byteLength(wanted);
        expect(cache.text(source, start, end)).toBe(source.toString("utf8", start, end));
        // The cache must not keep views of this buffer, which is reused.
        source.fill(0);
      }
    }),
    { numRuns: cases(50) },
  );
});
