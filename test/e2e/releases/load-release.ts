/** Loads the recorded program of a release for the current test. */

import { onTestFinished } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { unpackProgram } from "../../releases/stored-data.ts";

export async function loadRelease(version: string) {
  const dir = unpackProgram(version);
  onTestFinished(() => removeDirectory(dir));
  const testing: typeof import("../../../src/testing/index.ts") = await import(
    `${dir}/dist/testing/index.js`
  );
  return { dir, TestCluster: testing.TestCluster };
}
