/** `make api`: writes docs/reference, checks the examples, and lists incomplete docstrings. */

import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { checkExamples, functionsWithout, readExamples } from "./examples.ts";
import { PublicApi, ROOT } from "./public-api.ts";
import { printReference, REFERENCE_DIR } from "./reference.ts";

const dir = join(ROOT, "build/api");
rmSync(dir, { recursive: true, force: true });
const api = new PublicApi(dir);
rmSync(REFERENCE_DIR, { recursive: true, force: true });
for (const [name, page] of Object.entries(printReference(api))) {
  const path = join(REFERENCE_DIR, name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, page);
}

function report(title: string, lines: readonly string[]): void {
  console.log(`${title}: ${lines.length}${lines.map((line) => `\n  ${line}`).join("")}`);
}

if (process.argv.includes("--throws")) report("Without @throws", functionsWithout(api, "@throws"));
report("Without @example", functionsWithout(api, "@example"));
const errors = checkExamples(api, readExamples());
report("Errors in examples", errors);
process.exitCode = errors.length === 0 ? 0 : 1;
