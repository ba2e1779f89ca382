/** Tests weighted rendezvous hashing. */

import { expect, test } from "vitest";
import { place } from "../../../src/toolkit/shards/placement.ts";

const NAMES = Array.from({ length: 10_000 }, (_, at) => `tenant-${at}`);

function placed(weights: Record<string, number>): string[] {
  const shards = Object.entries(weights).map(([name, weight]) => ({ name, weight }));
  return NAMES.map((name) => place(name, shards).name);
}

test.each([0, 1, 2, 6])(
  "a third shard of weight %i gets its share, and nothing else moves",
  (c) => {
    const before = placed({ a: 1, b: 1 });
    const moved = placed({ c, b: 1, a: 1 }).filter((shard, at) => shard !== before[at]);
    expect(moved.filter((shard) => shard !== "c")).toEqual([]);
    expect(Math.abs(moved.length / NAMES.length - c / (c + 2))).toBeLessThan(0.015);
  },
);

test("placement is the same in every release", () => {
  expect(placed({ a: 1, b: 1, c: 2 }).slice(0, 24).join("")).toMatchInlineSnapshot(
    `"bcbcbbababcbbacabcbcabab"`,
  );
});

test("a database cannot be placed if all shards are drained", () => {
  expect(() => placed({ a: 0 })).toThrow("balsa shards add");
});
