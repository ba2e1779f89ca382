import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { packageFile } from "../../src/std/package-files.ts";
import { withSourcePositions } from "../../src/std/source-positions.ts";

function stackOfBuild(...flags: string[]): string {
  const program = `import { connect } from "${packageFile("dist/client/index.js")}";
    try { connect("http://host"); } catch (error) { console.log(error.stack); }`;
  const args = [...flags, "--input-type=module", "--eval", program];
  return spawnSync(process.execPath, args, { encoding: "utf8" }).stdout;
}

const positionsIn = (stack: string) => stack.match(/src\/[\w/-]+\.ts:\d+:\d+/g) ?? [];

test("a stack trace of the build leads to the same source lines as with Node's source maps", () => {
  const positions = positionsIn(withSourcePositions(stackOfBuild()));
  expect(positions).toEqual(positionsIn(stackOfBuild("--enable-source-maps")));
  const [path = "", line] = positions[0]?.split(":") ?? [];
  const lines = readFileSync(packageFile(path), "utf8").split("\n");
  expect(lines[Number(line) - 1]).toContain("new BalsaError");
});

test("text without a position in a source map is left as it is", () => {
  const text = `at ${packageFile("dist/missing.js")}:1:2, ${packageFile("dist/")} and ${packageFile("dist/cli/main.js")}:99999`;
  expect(withSourcePositions(text)).toBe(text);
});
