/** Checks `IdTable` against a Map. */

import { expect, test } from "vitest";
import { IdTable } from "../../src/std/id-table.ts";
import { randomOf } from "../support/runner/random.ts";

type NextId = (number: number, step: number) => number;

const IDS: [string, NextId][] = [
  ["sequential", (_number, step) => step + 1],
  ["aligned", (number) => Math.floor(number * 2_000) * 65_536],
  ["frequently reused", (number) => Math.floor(number * 40)],
  ["random 32-bit", (number) => Math.floor(number * 2 ** 32)],
];

test.each(IDS)("a table with %s ids behaves like a Map", (_name, idOf) => {
  const random = randomOf(7);
  const table = new IdTable<{ readonly id: number }>();
  const model = new Map<number, { readonly id: number }>();
  for (let step = 0; step < 20_000; step += 1) {
    const id = idOf(random(), step);
    expect(table.get(id)).toBe(model.get(id) ?? null);
    if (!model.has(id)) {
      const item = { id };
      table.add(item);
      model.set(id, item);
    }
    // Only insert at first, then delete at about the same rate.
    for (let gone = random() < 0.5 ? 2 : 0; gone > 0 && step > 1_000; gone -= 1) {
      const victim = [...model.keys()][Math.floor(random() * Math.min(model.size, 50))] ?? id;
      table.delete(victim);
      model.delete(victim);
      expect(table.has(victim)).toBe(false);
    }
    expect(table.size).toBe(model.size);
  }
  expect(new Set(table.values())).toStrictEqual(new Set(model.values()));
  table.clear();
  expect([table.size, table.values()]).toStrictEqual([0, []]);
});
