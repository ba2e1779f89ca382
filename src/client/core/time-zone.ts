/** Detects whether SQLite's `'localtime'` would differ from UTC in this process. */

/** SQLite converts other years as if they were one of these. */
const [FIRST_YEAR, LAST_YEAR] = [1970, 2037];
const MONTHS = [0, 6];

/** Whether this process's time zone differs from UTC in any season of any year. */
export function isOutsideUtc(): boolean {
  // The C library also accepts rules such as "<+09>-9", which JavaScript ignores.
  if (/^[^/]*[1-9]/.test(process.env["TZ"] ?? "")) return true;
  for (let year = FIRST_YEAR; year <= LAST_YEAR; year += 1)
    if (MONTHS.some((month) => new Date(year, month).getTimezoneOffset() !== 0)) return true;
  return false;
}
