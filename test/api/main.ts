/** `npm run api`: updates the snapshot of the public types, checks the examples, and lists incomplete docstrings. */

import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { checkExamples, functionsWithout, readExamples } from "./examples.ts";
import { PublicApi, ROOT } from "./public-api.ts";
import { printSnapshot, SNAPSHOT_PATH } from "./snapshot.ts";

const dir = join(ROOT, "build/api");
rmSync(dir, { recursive: true, force: true });
const api = new PublicApi(dir);
writeFileSync(SNAPSHOT_PATH, printSnapshot(api));

function report(title: string, lines: readonly string[]): void {
  console.log(`${title}: ${lines.length}${lines.map((line) => `\n  ${line}`).join("")}`);
}

if (process.argv.includes("--throws")) report("Without @throws", functionsWithout(api, "@throws"));
report("Without @example", functionsWithout(api, "@example"));
const errors = checkExamples(api, readExamples());
report("Errors in examples", errors);
process.exitCode = errors.length === 0 ? 0 : 1;
