/**
 * Entry point "balsa/register": a preload that moves an unchanged application's SQLite files to a
 * cluster.
 * See docs/guides/applications.md.
 *
 * files.ts decides where each file belongs, sqlite3.ts and knex.ts redirect it, and guards.ts stops
 * all other drivers. placeholder.ts and children.ts stop other programs.
 */

import { existsSync } from "node:fs";
import Module from "node:module";
import { variableWarnings } from "../../model/environment-names.ts";
import { guardChildren, withPreload } from "./children.ts";
import { FileRoutes } from "./files.ts";
import { guardDrivers, warnAboutModule } from "./guards.ts";
import { guardTransactions, redirectBetterSqlite3 } from "./knex.ts";
import { redirectingSqlite3 } from "./sqlite3.ts";
import { expectRedirection } from "./unused.ts";

/**
 * The parts of Node's CommonJS loader that its types omit. ES modules also load CommonJS packages
 * through `load`.
 */
interface Loader {
  _load(request: string, ...rest: unknown[]): unknown;
  prototype: { load(this: Module, path: string): void };
}

const SQLITE3 = "/sqlite3/lib/sqlite3.js";
const KNEX_DIALECT = /^(.*)\/lib\/dialects\/better-sqlite3\/index\.js$/;
/** Knex 0.95 has moved this file. */
const KNEX_TRANSACTION = /^(.*)\/lib\/(execution\/)?transaction\.js$/;

for (const warning of variableWarnings(process.env))
  process.emitWarning(warning, { type: "BalsaWarning", code: "BALSA_UNKNOWN_VARIABLE" });

const routes = new FileRoutes(process.env);
const loader = Module as unknown as Loader;
const [loadRequest, loadFile] = [loader._load, loader.prototype.load];

loader.prototype.load = function (path) {
  const file = path.replaceAll("\\", "/");
  warnAboutModule(file);
  if (file.endsWith(SQLITE3)) {
    const exports = redirectingSqlite3(routes, () => {
      const original = new Module(path);
      loadFile.call(original, path);
      return original.exports;
    });
    return void Object.assign(this, { exports, filename: path, loaded: true });
  }
  loadFile.call(this, path);
  if (isOfKnex(KNEX_DIALECT, file)) redirectBetterSqlite3(this.exports.prototype, routes);
  if (isOfKnex(KNEX_TRANSACTION, file)) guardTransactions(this.exports.prototype, routes);
};

/** Knex is recognized by its main file, because an alias or a fork has another folder name. */
function isOfKnex(pattern: RegExp, file: string): boolean {
  const folder = pattern.exec(file)?.[1];
  if (folder === undefined) return false;
  return (
    folder.endsWith("/knex") ||
    (existsSync(`${folder}/knex.js`) && existsSync(`${folder}/lib/dialects`))
  );
}

/** The driver for an application whose optional dependency `sqlite3` is not installed. */
let standIn: object | undefined;

loader._load = function (request, ...rest) {
  if (request !== "sqlite3") return loadRequest.call(this, request, ...rest);
  try {
    return loadRequest.call(this, request, ...rest);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "MODULE_NOT_FOUND") throw error;
    standIn ??= redirectingSqlite3(routes, () => {
      throw error;
    });
    return standIn;
  }
};

guardDrivers(routes);

if (process.env["BALSA_URL"]) {
  expectRedirection();
  routes.prepareMappedFiles();
  guardChildren(import.meta.url, () => routes.mappedPaths());
}

process.env["NODE_OPTIONS"] = withPreload(process.env["NODE_OPTIONS"], import.meta.url);
