/** Formats SQLite's REAL values, for the command line and the console. */

/**
 * Formats a REAL with the shortest digits that identify it, and never like an integer.
 * @param infinity by default a number that SQLite and JSON parsers read as infinity
 */
export function realText(value: number, infinity = "9e999"): string {
  if (!Number.isFinite(value)) return value > 0 ? infinity : `-${infinity}`;
  const text = Object.is(value, -0) ? "-0" : `${value}`;
  return /[.e]/.test(text) ? text : `${text}.0`;
}
