import { expect, onTestFinished, test, vi } from "vitest";
import type { Client } from "../../src/client/core/client.ts";
import { startingOver } from "../../src/client/database/file-upload.ts";
import { requireSpace } from "../../src/client/database/load-database.ts";
import type { ResolvedCallOptions } from "../../src/client/options/options.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { performance } from "../../src/std/timers.ts";
import { INTERRUPTED } from "../../src/wire/image-codec.ts";

const GIB = 2 ** 30;
const OPTIONS = { deadlineMs: 30 } as ResolvedCallOptions;

test("a copy is refused if any node lacks twice its size", async () => {
  const node = (id: number, freeBytes: number) => ({
    status: { id, usage: { disk: { freeBytes } } },
  });
  const nodes = [node(1, 100 * GIB), { status: null }, node(3, 5 * GIB)];
  const client = { options: {}, status: async () => ({ nodes }) } as unknown as Client;
  await requireSpace(client, 2 * GIB, OPTIONS);
  await expect(requireSpace(client, 3 * GIB, OPTIONS)).rejects.toMatchObject({
    code: "NO_SPACE",
    message: expect.stringContaining("node 3 has 5.0 GiB free, and needs 6.0 GiB"),
  });
});

test.each([
  ["until its deadline if its attempts fail at once", 10, INTERRUPTED, 4],
  ["five times if each attempt makes progress", 5_000, INTERRUPTED, 6],
  ["never after any other error", 10, {}, 1],
])("an upload starts over %s", async (_, attemptMs, facts, expected) => {
  let [nowMs, attempts] = [0, 0];
  const clock = vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  onTestFinished(() => clock.mockRestore());
  const attempt = async () => {
    [nowMs, attempts] = [nowMs + attemptMs, attempts + 1];
    throw new BalsaError("UNAVAILABLE", "lost", { facts });
  };
  await expect(startingOver(OPTIONS, attempt)).rejects.toThrow("lost");
  expect(attempts).toBe(expected);
});
