/**
 * Lets a test run Balsa's internal modules in another process. dist/ exposes only the package's
 * entry points.
 */

import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";

const ROOT = new URL("../../../", import.meta.url);
/** As deep in the package as dist/chunks/, which `packageFile` relies on. */
const BUNDLES = new URL("build/bundles/", ROOT);

/**
 * Compiles a module together with the source files that it imports, and returns the URL of the
 * result.
 * @param path relative to the repository, such as `src/server/logging/log-writer.ts`
 */
export function bundled(path: string): URL {
  const { outputFiles } = buildSync({
    entryPoints: [fileURLToPath(new URL(path, ROOT))],
    bundle: true,
    packages: "external",
    platform: "node",
    target: "node20",
    format: "esm",
    write: false,
  });
  // Another test's process may be reading the same file.
  const temporary = new URL(`${process.pid}.tmp`, BUNDLES);
  const url = new URL(`${path.replaceAll("/", "-")}.mjs`, BUNDLES);
  mkdirSync(BUNDLES, { recursive: true });
  writeFileSync(temporary, outputFiles[0]?.contents ?? "");
  renameSync(temporary, url);
  return url;
}
