/**
 * `make generate`: writes src/wire/generated/ from the .proto files. With `--check` it fails if
 * that folder is outdated.
 */

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { printCodecs } from "./codecs.ts";
import { printMessages, printMethods, printTags } from "./declarations.ts";
import { loadSchema } from "./schema.ts";

const HEADER = "// Code generated from proto/ by `make generate`. DO NOT EDIT.\n\n";
const TARGET = fileURLToPath(new URL("../../src/wire/generated", import.meta.url));

const schema = loadSchema(fileURLToPath(new URL("..", import.meta.url)));
const files = new Map([
  ["codecs.ts", HEADER + printCodecs(schema)],
  ["messages.ts", HEADER + printMessages(schema)],
  ["methods.ts", HEADER + printMethods(schema)],
  ["tags.ts", HEADER + printTags(schema)],
]);

if (process.argv.includes("--check")) {
  const present = existsSync(TARGET) ? readdirSync(TARGET) : [];
  const outdated = [...new Set([...files.keys(), ...present])].filter((name) => {
    return !present.includes(name) || readFileSync(join(TARGET, name), "utf8") !== files.get(name);
  });
  if (outdated.length > 0) {
    const names = outdated.join(", ");
    console.error(`src/wire/generated/ does not match proto/ (${names}): run \`make generate\``);
    process.exitCode = 1;
  }
} else {
  rmSync(TARGET, { recursive: true, force: true });
  mkdirSync(TARGET);
  for (const [name, text] of files) writeFileSync(join(TARGET, name), text);
}
