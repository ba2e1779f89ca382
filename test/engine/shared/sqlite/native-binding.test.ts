import { expect, test } from "vitest";
import { checkBindingVersion } from "../../../../src/engine/shared/sqlite/native-binding.ts";

test("better-sqlite3 13 is refused on Node 20, where it would crash", () => {
  const check = (node: string, binding: string) => () => checkBindingVersion(node, () => binding);
  expect(check("20.19.0", "13.2.0")).toThrow("install better-sqlite3 12.11.1");
  expect(check("20.19.0", "12.11.1")).not.toThrow();
  expect(check("22.12.0", "13.2.0")).not.toThrow();
});
