/** Refuses uses of virtual tables that SQLite accepts, but whose effects differ between nodes or stop them. */

import { BalsaError } from "../../model/errors.ts";
import type { SchemaFacts } from "./schema-facts.ts";

/**
 * SQLite writes these tables at a savepoint, or at COMMIT. With a trigger or a foreign key this may begin another savepoint,
 * without end; and an error at COMMIT stops every node.
 *
 * @throws BalsaError REFUSED
 */
export function refuseOverShadowTable({
  overShadowTable,
  mistakenTable,
}: Pick<SchemaFacts, "overShadowTable" | "mistakenTable">): void {
  if (mistakenTable !== null) {
    const message = `${mistakenTable}: SQLite would take this table for a part of the full-text table; choose another name`;
    throw new BalsaError("REFUSED", message);
  }
  if (overShadowTable === null) return;
  const message =
    `${overShadowTable} would use a table in which a virtual table stores its rows: ` +
    "indexes, triggers and foreign keys can be on ordinary tables only";
  throw new BalsaError("REFUSED", message);
}
