/** Tests the formatting of sizes. */

import { expect, test } from "vitest";
import { formatBytes } from "../../src/std/format-bytes.ts";

test.each([
  [-1, "0 B"],
  [100, "100 B"],
  [12 * 1024, "12 KiB"],
  [1.5 * 2 ** 20, "1.5 MiB"],
  [3 * 2 ** 30, "3.0 GiB"],
  [2 ** 52, "4096.0 TiB"],
])("%d bytes are shown as %s", (bytes, text) => {
  expect(formatBytes(bytes)).toBe(text);
});
