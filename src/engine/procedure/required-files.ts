/**
 * Records the files that procedures load with `require`, and detects when they change.
 * Node's own CommonJS loader reads these files from disk, so they cannot be replayed like ES modules.
 */

import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import Module, { createRequire, isBuiltin } from "node:module";

export interface RequiredFiles {
  /** The path to which each request resolved, or null if it was not found. */
  readonly paths: readonly (readonly [request: string, path: string | null])[];
  readonly hashes: readonly (readonly [path: string, hash: string | null])[];
}

type Resolver = (
  specifier: string,
  parent?: { readonly filename: string | null } | null,
  isMain?: boolean,
  options?: { readonly paths?: readonly string[] },
) => string;

const loader = Module as unknown as { _resolveFilename: Resolver; _cache: object };

// A match in a comment or a string is harmless, because the file is only hashed.
const REQUIRES = /\brequire(?:\.resolve)?\s*\(\s*["'`]([^"'`\n]+)["'`]/g;
const IMPORTS = /\b(?:from|import)\s*["']([^"'\n]+)["']/g;

/** Returns the hash of a file, or null if it cannot be read. */
export function hashOfFile(path: string): string | null {
  try {
    return hash("sha256", readFileSync(path));
  } catch {
    return null;
  }
}

/** Calls `observe` whenever `require` looks up a file, before the file is loaded. */
function observeRequire(observe: (request: string, path: string | null) => void): void {
  const resolve = loader._resolveFilename;
  loader._resolveFilename = (...args) => {
    const [specifier, parent, , options] = args;
    let path: string | null = null;
    try {
      path = resolve.apply(loader, args);
      return path;
    } finally {
      const from = options?.paths ?? parent?.filename ?? "an ES module";
      if (!isBuiltin(specifier)) observe(`${specifier} from ${from}`, path);
    }
  };
}

/**
 * Starts recording. The returned function takes the paths of the ES modules and finishes the recording.
 * It adds the files that are named in a `require` that has not run yet, such as one inside a function.
 */
export function recordRequired(): (modules: readonly string[]) => RequiredFiles {
  const paths = new Map<string, string | null>();
  const hashes = new Map<string, string | null>();
  observeRequire((request, path) => {
    paths.set(request, path);
    if (path !== null && !hashes.has(path)) hashes.set(path, hashOfFile(path));
  });
  return (modules) => {
    for (const path of modules) resolveNamed(path, [REQUIRES]);
    // The loop also visits the files that it adds.
    for (const path of hashes.keys()) {
      if (!/\.(json|node)$/.test(path)) resolveNamed(path, [REQUIRES, IMPORTS]);
    }
    return { paths: [...paths], hashes: [...hashes] };
  };
}

function resolveNamed(path: string, patterns: readonly RegExp[]): void {
  const source = readFileSync(path, "utf8");
  const { resolve } = createRequire(path);
  for (const [, specifier = ""] of patterns.flatMap((pattern) => [...source.matchAll(pattern)])) {
    try {
      resolve(specifier);
    } catch {
      // The absence of the file has been recorded.
    }
  }
}

/**
 * Compares all files with the recording now, and again before a call loads a file. `reject` receives each difference.
 * `activity` identifies the running import or call, and returns null while Balsa's own code is running.
 */
export function guardRequired(
  recorded: RequiredFiles,
  activity: () => object | null,
  reject: (problem: string) => never,
): void {
  const paths = new Map(recorded.paths);
  const hashes = new Map(recorded.hashes);
  const compare = (): void => {
    for (const [path, expected] of hashes) {
      if (hashOfFile(path) !== expected) reject(`${path} has changed since the node started`);
    }
  };
  let comparedIn = activity();
  compare();
  observeRequire((request, path) => {
    const current = activity();
    if (current === null) return;
    if (paths.has(request)) {
      if (paths.get(request) !== path) reject(`${request} has changed since the node started`);
    } else if (path === null || !hashes.has(path)) {
      reject(`${request} was not recorded when the node started; require it at the top level`);
    }
    if (path === null || path in loader._cache || comparedIn === current) return;
    comparedIn = current;
    compare();
  });
}
