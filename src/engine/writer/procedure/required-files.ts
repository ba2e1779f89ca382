/**
 * Records the files that procedures load with `require`, and detects when they change.
 * Node's own CommonJS loader reads these files from disk, so they cannot be loaded from a recording
 * like ES modules.
 */

import { readFileSync } from "node:fs";
import Module, { createRequire, isBuiltin } from "node:module";
import { hashOfFile, type RequiredFiles } from "../../shared/ipc/procedure-code.ts";

type Resolver = (
  specifier: string,
  parent?: { readonly filename: string | null } | null,
  isMain?: boolean,
  options?: { readonly paths?: readonly string[] },
) => string;

const loader = Module as unknown as {
  _resolveFilename: Resolver;
  readonly prototype: { load(path: string): void };
};

// A match in a comment or a string is harmless, because the file is only hashed.
const REQUIRES = /\brequire(?:\.resolve)?\s*\(\s*["'`]([^"'`\n]+)["'`]/g;

/** The number of nested `require` calls that are loading a file. */
let loading = 0;

/** Whether the top-level code of a required file is running. */
export function isRequiring(): boolean {
  return loading > 0;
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
 * Calls `check` just before `require` reads a file, and `reject` if the file is an ES module or has
 * a syntax error. Child processes cannot require ES modules, because Node would load their imports
 * without the recording.
 */
function observeLoad(check: (path: string) => void, reject: (problem: string) => never): void {
  const { load } = loader.prototype;
  loader.prototype.load = function (path) {
    check(path);
    loading += 1;
    try {
      load.call(this, path);
    } catch (error) {
      const advice = "load it with import instead of require";
      // An ES module in a package without a type is compiled as CommonJS, which can cause almost
      // any syntax error.
      if (error instanceof SyntaxError)
        reject(`cannot require ${path}: ${error.message}. If it is an ES module, ${advice}`);
      if (Object(error).code === "ERR_REQUIRE_ESM") reject(`${path} is an ES module; ${advice}`);
      throw error;
    } finally {
      loading -= 1;
    }
  };
}

/**
 * Starts recording. The returned function takes the paths of the ES modules and finishes the
 * recording.
 * It adds the files that are named in a `require` that has not run yet, such as one inside a
 * function.
 */
export function recordRequired(): (modules: readonly string[]) => RequiredFiles {
  const paths = new Map<string, string | null>();
  const hashes = new Map<string, string | null>();
  observeRequire((request, path) => {
    paths.set(request, path);
    if (path !== null && !hashes.has(path)) hashes.set(path, hashOfFile(path));
  });
  let refusal: Error | null = null;
  observeLoad(
    () => undefined,
    (problem) => {
      refusal ??= new Error(problem);
      throw refusal;
    },
  );
  return (modules) => {
    // The module may have caught the error.
    if (refusal !== null) throw refusal;
    for (const path of modules) resolveNamed(path);
    // The loop also visits the files that it adds.
    for (const path of hashes.keys()) {
      if (!/\.(json|node)$/.test(path)) resolveNamed(path);
    }
    return { paths: [...paths], hashes: [...hashes] };
  };
}

function resolveNamed(path: string): void {
  const source = readFileSync(path, "utf8");
  const { resolve } = createRequire(path);
  for (const [, specifier = ""] of source.matchAll(REQUIRES)) {
    try {
      resolve(specifier);
    } catch {
      // The absence of the file has been recorded.
    }
  }
}

/**
 * Compares all files with the recording now, and each file again just before it is loaded. `reject`
 * receives each difference. `isActive` returns true during the import or a call, and false while
 * Balsa's own code is running.
 */
export function guardRequired(
  recorded: RequiredFiles,
  isActive: () => boolean,
  reject: (problem: string) => never,
): void {
  const paths = new Map(recorded.paths);
  const hashes = new Map(recorded.hashes);
  const compare = (path: string): void => {
    if (!isActive() || hashOfFile(path) === hashes.get(path)) return;
    reject(`${path} has changed since the node started`);
  };
  for (const path of hashes.keys()) compare(path);
  observeLoad(compare, reject);
  observeRequire((request, path) => {
    if (!isActive()) return;
    if (paths.has(request)) {
      if (paths.get(request) !== path) reject(`${request} has changed since the node started`);
    } else if (path === null || !hashes.has(path)) {
      reject(`${request} was not recorded when the node started; require it at the top level`);
    }
  });
}
