/** Keeps clients' statements away from the rows of Balsa's own tables, which include token hashes and database names. */

import { BalsaError } from "../../model/errors.ts";
import { OWN_TABLES } from "../own-tables.ts";
import type { PreparedStatement } from "./prepared-statement.ts";
import { programOf } from "./statement-program.ts";

/** ANALYZE copies index keys of all tables into this one. */
const SAMPLES = "sqlite_stat4";
const SAMPLES_PAGE = `SELECT rootpage FROM main.sqlite_schema WHERE name = '${SAMPLES}'
  AND EXISTS (SELECT 1 FROM main.sqlite_schema WHERE name IN ('balsa_database', 'balsa_token'))`;

/** Checks a new request. Entries in the log are exempt, because earlier releases accepted them. @throws BalsaError REFUSED */
export function refuseOwnData(prepared: PreparedStatement): void {
  const { names, strings, explain, pragma } = prepared.shape;
  if (strings.size === 0 && !names.has(SAMPLES)) return;
  // SQLite accepts names in single quotes too.
  const own = OWN_TABLES.find((name) => strings.has(name));
  if (own !== undefined)
    throw new BalsaError(
      "REFUSED",
      `'${own}' is Balsa's own table; if you meant a value, pass it as a parameter`,
    );
  if (explain || pragma !== null || !(names.has(SAMPLES) || strings.has(SAMPLES))) return;
  const { database } = prepared.statement;
  const page = database.prepare(SAMPLES_PAGE).pluck().get();
  if (programOf(database, prepared).some(({ opcode, p2 }) => opcode === "OpenRead" && p2 === page))
    throw new BalsaError(
      "REFUSED",
      `${SAMPLES} of main has samples of Balsa's own tables: read sqlite_stat1, or an export`,
    );
}
