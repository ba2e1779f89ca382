/** Answers the administrative reads of the catalog, on which no client's SQL may run. */

import type { DatabaseStatus } from "../../model/database-limits.ts";
import { CATALOG, isDatabaseName } from "../../model/databases.ts";
import type { CatalogRead } from "../../ports/engine.ts";
import { fileSize } from "../../std/files.ts";
import { unreachable } from "../../std/invariant.ts";
import { type Catalog, databasePath } from "../shared/tables/catalog.ts";
import type { MoveTable } from "../shared/tables/move-table.ts";
import type { ReadExecutor } from "./read-executor.ts";

/** @param connection the connection to the catalog @returns a value that is sent as JSON */
export function answerFromCatalog(
  query: CatalogRead,
  connection: ReadExecutor,
  mainPath: string,
): unknown {
  const catalog = connection.currentCatalog();
  const { moves, tokens } = connection;
  const existing = (name: string) => {
    if (catalog.byName(name) === undefined) throw moves.missing(name);
    return name;
  };
  switch (query.subject) {
    case "names":
      return catalog.named().map(({ name }) => name);
    case "inventory": {
      const names = catalog.named().map(({ name }) => [name, catalog.identityOf(name) ?? null]);
      return { names, moves: moves.all() };
    }
    case "versions":
      return catalog.versions();
    case "limits":
      return catalog.limits.stored(query.name === CATALOG ? CATALOG : existing(query.name ?? ""));
    case "status":
      return statusOf(catalog, moves, query.prefix ?? "", mainPath);
    case "images":
      return catalog.listImages(query.sinceMs ?? 0);
    case "index":
      return null;
    case "tokens":
      return query.keys.flatMap((key) =>
        isDatabaseName(key) ? tokens.of(existing(key)) : (tokens.find(key) ?? []),
      );
    default:
      return unreachable(query);
  }
}

/** The client adds the load, which only the nodes know. */
function statusOf(
  catalog: Catalog,
  moves: MoveTable,
  prefix: string,
  mainPath: string,
): DatabaseStatus[] {
  const leaving = new Set(moves.leaving().map(({ name }) => name));
  return catalog.all().flatMap(({ name, id, fault }) => {
    if (!isDatabaseName(name) || !name.startsWith(prefix)) return [];
    const path = databasePath(mainPath, id);
    const limits = catalog.limits.inEffect(name);
    let state: DatabaseStatus["state"] = limits.readOnly === true ? "read-only" : "ok";
    if (leaving.has(name)) state = "moving";
    if (fault !== null) state = "out-of-service";
    const bytes = fileSize(path) + fileSize(`${path}-wal`);
    return { name, bytes, state, limits, readsPerSecond: 0, writesPerSecond: 0 };
  });
}
