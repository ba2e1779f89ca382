#!/usr/bin/env node
/**
 * Entry point of the `balsa` command. It chooses between the two builds of `program-main.ts` (see
 * src/bundle/main.ts).
 */

const build = process.argv[2] === "serve" ? "serve-main.js" : "program-main.js";
await import(new URL(build, import.meta.url).href);
