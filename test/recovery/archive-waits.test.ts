/** Tests the wait for the archive when the cluster changes its leader. */

import { afterEach, expect, test, vi } from "vitest";
import { ClusterAdmin } from "../../src/client/index.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { flushArchive } from "../../src/recovery/archive-waits.ts";

afterEach(() => vi.restoreAllMocks());

test.each([
  ["UNAVAILABLE", true],
  ["REFUSED", false],
] as const)("after %s, a flush is repeated: %s", async (code, isRepeated) => {
  vi.spyOn(ClusterAdmin.prototype, "flushArchive")
    .mockRejectedValueOnce(new BalsaError(code, "it has failed"))
    .mockResolvedValue();
  const flushedMs = await flushArchive({ endpoints: ["127.0.0.1:1"] }, "main", () => {});
  expect(flushedMs !== null).toBe(isRepeated);
});
