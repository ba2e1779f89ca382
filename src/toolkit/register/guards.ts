/**
 * Keeps the drivers that cannot be redirected from opening a file unnoticed.
 * A native driver is guarded at its addon, which is a file of its own even if the application is
 * bundled.
 */

import { readFileSync } from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { basename } from "node:path";
import type { FileRoutes } from "./files.ts";
import { log } from "./messages.ts";
import { fileOfPrismaEngine } from "./prisma-engine.ts";

const ADDON = /sqlite|libsql|sqlcipher|turso|query_engine/i;
/** Any other addon that can open a database has the file's header, or links to the library. */
const SIGNATURES = ["SQLite format 3", "sqlite3_open"];
type FileOf = (args: readonly unknown[]) => unknown;
const firstArgument: FileOf = ([file]) => file;
/** The exports of these addons that open a file, each with the way to find its name. */
const OPENERS: { readonly [name: string]: FileOf } = {
  Database: firstArgument,
  DatabaseSync: firstArgument,
  databaseOpen: firstArgument,
  QueryEngine: fileOfPrismaEngine,
};
/** SQLite in WebAssembly, whose callers write the file themselves. */
const WASM = /\/node_modules\/(sql\.js|node-sqlite3-wasm|wa-sqlite)\//;
const PATCHED = /^(.*\/(knex|sqlite3))\/lib\/(?:dialects\/sqlite3\/index|sqlite3)\.js$/;
const TESTED = /^(knex [23]|sqlite3 [56]|@louislam\/sqlite3 15)\./;

export function warnAboutModule(path: string): void {
  const wasm = WASM.exec(path)?.[1];
  if (wasm !== undefined) warnUnguarded(wasm);
  const folder = PATCHED.exec(path)?.[1];
  if (folder === undefined) return;
  const { name, version } = JSON.parse(readFileSync(`${folder}/package.json`, "utf8"));
  if (TESTED.test(`${name} ${version}`)) return;
  log(`warning: ${name} ${version} is untested, so check that its files are redirected`);
}

function warnUnguarded(driver: string): void {
  log(
    `warning: ${driver} cannot be redirected, so any SQLite file that it opens stays on this machine, and is not replicated`,
  );
}

export function guardDrivers(routes: FileRoutes): void {
  const { dlopen } = process;
  process.dlopen = (module: { exports?: object }, path, ...flags) => {
    dlopen(module, path, ...flags);
    const owner = /.*node_modules[\\/]((?:@[^\\/]+[\\/])?[^\\/]+)/.exec(path)?.[1];
    if (ADDON.test(`${owner} ${basename(path)}`) || containsSqlite(path))
      guard(module.exports ?? {}, owner ?? path, routes);
  };
  // An import of a built-in module cannot be observed, so it is loaded now, without its warning.
  const { emitWarning } = process;
  process.emitWarning = () => {};
  const builtIn = process.getBuiltinModule("node:sqlite");
  process.emitWarning = emitWarning;
  if (builtIn === undefined) return;
  guard(builtIn, "node:sqlite", routes);
  syncBuiltinESMExports();
}

function containsSqlite(addon: string): boolean {
  const binary = readFileSync(addon);
  return SIGNATURES.some((text) => binary.includes(text));
}

function guard(exports: object, driver: string, routes: FileRoutes): void {
  const handler = (fileOf: FileOf): ProxyHandler<new () => object> => ({
    apply(open, self, args) {
      routes.requireLocal(fileOf(args), driver);
      return Reflect.apply(open, self, args);
    },
    construct(open, args, subclass) {
      routes.requireLocal(fileOf(args), driver);
      return Reflect.construct(open, args, subclass.prototype === open.prototype ? open : subclass);
    },
  });
  const guarded = Object.entries(OPENERS).filter(([name, fileOf]) => {
    const open = Reflect.get(exports, name);
    return (
      typeof open === "function" && Reflect.set(exports, name, new Proxy(open, handler(fileOf)))
    );
  });
  if (guarded.length === 0) warnUnguarded(driver);
}
