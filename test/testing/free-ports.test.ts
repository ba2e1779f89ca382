/** Tests the choice of ports for test clusters. */

import { expect, test } from "vitest";
import { freePorts } from "../../src/testing/free-ports.ts";

test("ranges of different sizes do not overlap, although nothing listens on them", async () => {
  const ports: number[] = [];
  for (let round = 0; round < 300; round += 1) {
    const count = 1 + (round % 3);
    const first = await freePorts(count);
    ports.push(...Array.from({ length: count }, (_, at) => first + at));
  }
  expect(new Set(ports).size).toBe(ports.length);
});
