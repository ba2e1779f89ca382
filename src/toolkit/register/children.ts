/**
 * Keeps child processes and workers from creating a local database, where no placeholder can stop
 * them because the application has not opened that file yet.
 */

import childProcess, { type ChildProcess } from "node:child_process";
import { syncBuiltinESMExports } from "node:module";
import { fileURLToPath } from "node:url";
import threads, { type WorkerOptions } from "node:worker_threads";
import { OWN_PROCESS } from "../../std/own-environment.ts";
import { release, reserve } from "./placeholder.ts";

type Environment = NodeJS.Dict<string>;

/** The argument of `ChildProcess.prototype.spawn`, which starts every asynchronous child. */
interface SpawnRequest {
  readonly args?: readonly string[];
  readonly envPairs?: readonly string[];
}

const PERMISSION_FLAGS = ["--permission", "--experimental-permission"];
const BY_NAME = /(?<!\S)(--import|--require|-r)[=\s]+"?balsa(-client)?\/register"?(?!\S)/g;

/**
 * Returns `NODE_OPTIONS` with the preload. A child does not inherit the flags of its parent, and
 * cannot resolve the package's name from another directory.
 */
export function withPreload(options: string | undefined, preloadUrl: string): string {
  const flag = `--import=${preloadUrl}`;
  return `${(options ?? "").replace(BY_NAME, "").replace(flag, "").trim()} ${flag}`.trim();
}

/** @param mappedPaths returns the places where the files of BALSA_FILES are expected */
export function guardChildren(preloadUrl: string, mappedPaths: () => readonly string[]): void {
  const { BALSA_FILES, BALSA_LOCAL_FILES } = process.env;
  // BALSA_URL is left out, because the application may be hiding its secrets from the child. Such
  // a child is refused when it opens a file.
  const additions = (env: Environment): Environment => {
    if (OWN_PROCESS in env) return {};
    const NODE_OPTIONS = withPreload(env["NODE_OPTIONS"], preloadUrl);
    return env["BALSA_URL"] ? { NODE_OPTIONS } : { NODE_OPTIONS, ...files };
  };
  const files = {
    ...(BALSA_FILES && { BALSA_FILES }),
    ...(BALSA_LOCAL_FILES && { BALSA_LOCAL_FILES }),
  };
  const reservations = new Reservations(mappedPaths);
  guardSpawn(additions, reservations);
  guardSpawnSync(additions, reservations);
  threads.Worker = new Proxy(threads.Worker, {
    construct(Worker, [file, given], subclass) {
      const options: WorkerOptions = { ...given };
      const { env } = options;
      const isOwn = typeof env === "object" && OWN_PROCESS in env;
      if (typeof env === "object") options.env = { ...env, ...additions(env) };
      // Node ignores --import in a worker that evaluates a script.
      if (options.eval && !isOwn) addRequire(options, fileURLToPath(preloadUrl));
      return Reflect.construct(Worker, [file, options], subclass);
    },
  });
  syncBuiltinESMExports();
}

/** Prefers the environment, because with `execArgv` a worker no longer inherits Node's flags. */
function addRequire(options: WorkerOptions, path: string): void {
  const { env = process.env, execArgv = [] } = options;
  if (typeof env === "symbol") options.execArgv = [...execArgv, "--require", path];
  else {
    const NODE_OPTIONS = `${env["NODE_OPTIONS"] ?? ""} --require ${JSON.stringify(path)}`;
    options.env = { ...env, NODE_OPTIONS };
  }
}

/** Node's permission model would stop a child from reading the preload. It blocks addons too. */
function isSandboxed([, ...args]: readonly string[]): boolean {
  // The arguments after the script are not Node's.
  const flag = args.find((arg) => PERMISSION_FLAGS.includes(arg) || !arg.startsWith("-"));
  return PERMISSION_FLAGS.includes(flag ?? "");
}

function guardSpawn(
  additions: (env: Environment) => Environment,
  reservations: Reservations,
): void {
  const { prototype } = childProcess.ChildProcess;
  const spawn = Reflect.get(prototype, "spawn");
  Reflect.set(prototype, "spawn", function (this: ChildProcess, request: SpawnRequest) {
    const pairs = request.envPairs;
    const env = Object.fromEntries((pairs ?? []).map((pair) => pair.split(/=(.*)/s)));
    const added = isSandboxed(request.args ?? []) ? {} : additions(env);
    const envPairs = pairs && [
      ...pairs.filter((pair) => !Object.hasOwn(added, pair.slice(0, pair.indexOf("=")))),
      ...Object.entries(added).map((pair) => pair.join("=")),
    ];
    reservations.hold();
    try {
      return spawn.call(this, { ...request, envPairs });
    } finally {
      if (this.pid === undefined) reservations.drop();
      else this.once("exit", () => reservations.drop());
    }
  });
}

function guardSpawnSync(
  additions: (env: Environment) => Environment,
  reservations: Reservations,
): void {
  const withAdditions = (argument: unknown): unknown => {
    const { env } = Object(argument) as { env?: Environment };
    return env ? { ...Object(argument), env: { ...env, ...additions(env) } } : argument;
  };
  for (const name of ["spawnSync", "execSync", "execFileSync"] as const) {
    const run = childProcess[name];
    Reflect.set(childProcess, name, (...args: unknown[]) => {
      reservations.hold();
      try {
        const command = args.flat().filter((part) => typeof part === "string");
        const given = isSandboxed(command) ? args : args.map(withAdditions);
        return Reflect.apply(run, childProcess, given);
      } finally {
        reservations.drop();
      }
    });
  }
}

/**
 * Reserves the missing files while any child runs, because it may not be a Node program. At other
 * times, an installer must be able to begin with an empty file.
 */
class Reservations {
  readonly #mappedPaths: () => readonly string[];
  readonly #paths = new Set<string>();
  #children = 0;

  constructor(mappedPaths: () => readonly string[]) {
    this.#mappedPaths = mappedPaths;
    process.once("exit", () => this.#paths.forEach(release));
  }

  hold(): void {
    this.#children += 1;
    for (const path of this.#mappedPaths()) {
      this.#paths.add(path);
      reserve(path);
    }
  }

  drop(): void {
    this.#children -= 1;
    if (this.#children === 0) this.#paths.forEach(release);
  }
}
