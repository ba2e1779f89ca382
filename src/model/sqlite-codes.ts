/**
 * Classifies SQLite's result codes as faults in one node's file or host, or as statement errors
 * that every node would return.
 */

/**
 * Primary result codes that indicate a fault. All others are statement errors, including
 * SQLITE_LOCKED: the connection has no shared cache, so only the statement itself can cause it, for
 * example by reading an R*Tree while a trigger writes to it.
 */
const FAULTS: ReadonlyMap<string, number> = new Map([
  ["PERM", 3],
  ["BUSY", 5],
  ["NOMEM", 7],
  ["READONLY", 8],
  ["INTERRUPT", 9],
  ["IOERR", 10],
  ["CORRUPT", 11],
  ["FULL", 13],
  ["CANTOPEN", 14],
  ["PROTOCOL", 15],
  ["MISUSE", 21],
  ["NOLFS", 22],
  ["NOTADB", 26],
]);
/**
 * These codes are not faults, because a statement can cause them through the contents of a virtual
 * table or sqlite_sequence.
 */
const STATEMENT_ERRORS: ReadonlySet<string> = new Set([
  "SQLITE_CORRUPT_VTAB",
  "SQLITE_CORRUPT_SEQUENCE",
]);
/** The name that better-sqlite3 gives to an extended code it does not recognize. */
const UNNAMED = /^UNKNOWN_SQLITE_ERROR_(\d+)$/;

/** Whether an SQLite error with this code is a fault. */
export function isFault(code: string): boolean {
  const unnamed = UNNAMED.exec(code);
  if (unnamed !== null) return [...FAULTS.values()].includes(Number(unnamed[1]) & 0xff);
  return FAULTS.has(primaryCode(code)) && !STATEMENT_ERRORS.has(code);
}

export function primaryCode(code: string): string {
  return code.split("_")[1] ?? "";
}
