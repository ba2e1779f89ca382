/**
 * Translates the positions in a stack trace from the bundle to the source, such as
 * `src/node/node.ts:12:5`.
 */

import { readFileSync } from "node:fs";
import { SourceMap } from "node:module";
import { posix } from "node:path";
import { packageFile } from "./package-files.ts";

/**
 * Returns the text with every position in dist/ replaced. Unlike `--enable-source-maps`, this reads
 * a source map only when a stack trace needs it, so it costs nothing at startup.
 */
export function withSourcePositions(text: string): string {
  const [first = "", ...frames] = text.split(packageFile("dist/").href);
  return first + frames.map(translate).join("");
}

const maps = new Map<string, SourceMap>();

/** @param frame starts with a path that is relative to dist/ */
function translate(frame: string): string {
  const [position = "", file = "", line, column] = /^([\w/-]+\.js):(\d+):(\d+)/.exec(frame) ?? [];
  try {
    const path = posix.normalize(`dist/${file}.map`);
    const map =
      maps.get(path) ?? new SourceMap(JSON.parse(readFileSync(packageFile(path), "utf8")));
    maps.set(path, map);
    const origin = map.findOrigin(Number(line), Number(column));
    if ("fileName" in origin) {
      const source = posix.join(path, "..", origin.fileName);
      return `${source}:${origin.lineNumber}:${origin.columnNumber}${frame.slice(position.length)}`;
    }
  } catch {
    // Without a map, the position in the bundle is still useful.
  }
  return packageFile("dist/").href + frame;
}
