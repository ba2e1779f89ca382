/**
 * The replacement for the `sqlite3` package. The original is loaded only for a database that stays
 * local.
 */

import { BalsaError } from "../../model/errors.ts";
import { redirectFile } from "../adapters/sqlite3/connection.ts";
import sqlite3 from "../adapters/sqlite3/index.ts";
import { patchOrms } from "../adapters/sqlite3/orm-transactions.ts";
import type { FileRoutes } from "./files.ts";
import { log } from "./messages.ts";
import { checked } from "./statements.ts";

type Driver = typeof sqlite3;

export function redirectingSqlite3(routes: FileRoutes, loadOriginal: () => Driver): object {
  patchOrms();
  let original: Driver | undefined;
  const route = ([filename, ...rest]: unknown[]): [Driver, unknown[]] => {
    const redirection = routes.redirect(filename);
    if (redirection === null) {
      original ??= loadOriginal();
      return [original, [filename, ...rest]];
    }
    redirectFile(redirection.path, {
      connect: redirection.connect,
      prepare: (db, mayCreate) => whenAvailable(() => redirection.prepare(db, mayCreate)),
      checked,
    });
    if (!/^file:.*[?&]mode=ro\b/.test(`${filename}`)) return [sqlite3, [redirection.path, ...rest]];
    const callback = rest.find((arg) => typeof arg === "function");
    return [sqlite3, [redirection.path, sqlite3.OPEN_READONLY, callback]];
  };
  const Database: Driver["Database"] = new Proxy(sqlite3.Database, {
    get(target, name, receiver) {
      if (name !== Symbol.hasInstance || receiver !== Database)
        return Reflect.get(target, name, receiver);
      return (value: unknown) =>
        value instanceof target || value instanceof (original ?? sqlite3).Database;
    },
    construct(_, given, subclass) {
      const [driver, args] = route(given);
      if (driver === sqlite3) return Reflect.construct(driver.Database, args, subclass);
      return withAddedMethods(Reflect.construct(driver.Database, args), subclass.prototype);
    },
  });
  /** Not an arrow function, because it is also called with `new`. */
  function cachedDatabase(...given: unknown[]): unknown {
    const [{ cached }, args] = route(given);
    return Reflect.apply(cached.Database, cached, args);
  }
  const cached = { ...sqlite3.cached, Database: cachedDatabase };
  const driver: object = { ...sqlite3, Database, cached, verbose: () => driver };
  return driver;
}

/**
 * Retries until the cluster answers, because applications do not open a database again after that
 * has failed.
 */
async function whenAvailable(prepare: () => Promise<void>): Promise<void> {
  for (;;) {
    try {
      return await prepare();
    } catch (error) {
      if (!(error instanceof BalsaError) || error.code !== "DEADLINE_EXCEEDED") throw error;
      log(`still waiting for the cluster: ${error.message}`);
    }
  }
}

/**
 * Gives a local database the methods that the application has added to the class, or defined in a
 * subclass.
 */
function withAddedMethods(local: object, prototype: object | null): object {
  if (prototype === null) return local;
  for (const [name, descriptor] of Object.entries(Object.getOwnPropertyDescriptors(prototype)))
    if (!(name in local)) Object.defineProperty(local, name, descriptor);
  return withAddedMethods(local, Object.getPrototypeOf(prototype));
}
