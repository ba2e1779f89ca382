import { expect, test } from "vitest";
import manifest from "../../../../package.json" with { type: "json" };
import {
  checkBindingVersion,
  missingBinaryRemedy,
} from "../../../../src/engine/shared/sqlite/native-binding.ts";

test("better-sqlite3 13 is refused on Node 20, where it would crash", () => {
  const check = (node: string, binding: string) => () => checkBindingVersion(node, () => binding);
  expect(check("20.19.0", "13.2.0")).toThrow("install better-sqlite3 12.11.1");
  expect(check("20.19.0", "12.11.1")).not.toThrow();
  expect(check("22.12.0", "13.2.0")).not.toThrow();
});

test("the remedy for a missing binary names the newest better-sqlite3 if npm has chosen an older one", () => {
  const [older = "", newest = ""] = manifest.dependencies["better-sqlite3"].split(" || ");
  expect(missingBinaryRemedy("24.0.0", older)).toContain(`--save-exact better-sqlite3@${newest}"`);
  expect(missingBinaryRemedy("24.0.0", newest)).toContain("npm update");
  expect(missingBinaryRemedy("20.19.0", older)).toContain("npm rebuild");
});
