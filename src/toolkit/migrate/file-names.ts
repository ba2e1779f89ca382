/** What the names in a folder say about its files: their numbers, and which ones are rollbacks. */

/** A name that begins with a number, such as `0001_name` or Flyway's `V1__name`. */
export const NUMBERED = /^v?\d/i;
/** The rollbacks of golang-migrate, sqlx, Postgrator, yoyo and Flyway. */
const ROLLBACK = /(?<!^\d+\.do)\.(?:down|undo|rollback)(?:\.|$)|^U\d[\d._]*__/i;
/** A word that marks a rollback in `1-name-down`, but not in `2_scale_down`. */
const ROLLBACK_WORD = /(^|[\W_])(?:down|downgrade|undo|rollback|revert)(?=$|[\W_])/gi;
/** Words that may mark a rollback if another file has the same number. */
const POSSIBLE_ROLLBACK = /(?<![a-z])(?:down|reverse|backwards?|dn)(?![a-z])|Down(?![a-z])/;
/** A name that says nothing else, such as `999_rollback`. */
const ONLY_ROLLBACK = /^[\d\W_]*(?:down|downgrade|undo|rollback|revert)[\d\W_]*$/i;
/** The text before the first number, and that number with its further parts, as in `V1.2__name`. */
const VERSION = /^(\D*)(\d+(?:[._-]\d+(?![a-z\d]))*)/i;

/** Whether a file undoes one of the others. The names have no `.sql`. */
export function isRollback(name: string, names: readonly string[]): boolean {
  if (ROLLBACK.test(name)) return true;
  return [...name.matchAll(ROLLBACK_WORD)].some(({ 0: word, 1: separator, index }) =>
    ["", `${separator}up`, `${separator}UP`].some((up) =>
      names.includes(name.slice(0, index) + up + name.slice(index + word.length)),
    ),
  );
}

/** Returns why the name leaves it unclear whether the file is a migration, or null. */
export function nameRefusal(name: string, names: readonly string[]): string | null {
  if (!NUMBERED.test(name) && names.some((other) => NUMBERED.test(other)))
    return "has no number, unlike other migrations: give it one to run it once, or move it out of the folder";
  if (/\.(?:postgres\w*|mysql|mariadb|cockroach|mssql)(?:\.|$)/i.test(name))
    return "is for another kind of database: move it out of the folder";
  const advice = "if it is one, end its name with .down.sql, and otherwise rename it";
  if (ONLY_ROLLBACK.test(name)) return `may be a rollback: ${advice}`;
  const isMarked =
    name.search(ROLLBACK_WORD) >= 0 || (NUMBERED.test(name) && POSSIBLE_ROLLBACK.test(name));
  const twin = names
    .filter((other) => other !== name && numberOf(other) === numberOf(name))
    .find((other) => isMarked || other === name.replace("drop", "create"));
  return twin === undefined ? null : `may be the rollback of ${twin}: ${advice}`;
}

/** Whether `later`, which follows `earlier` in alphabetical order, has the lower number. */
export function isMisordered(earlier: string, later: string): boolean {
  const [one, other] = [versionOf(earlier), versionOf(later)];
  if (one === null || other === null || one.prefix !== other.prefix) return false;
  const at = one.parts.findIndex((part, index) => part !== other.parts[index]);
  return at >= 0 && (one.parts[at] ?? 0n) > (other.parts[at] ?? -1n);
}

/** Whether a name has a higher number than another, or else comes later in alphabetical order. */
export function isLater(name: string, other: string): boolean {
  return NUMBERED.test(name) && NUMBERED.test(other) ? isMisordered(name, other) : name > other;
}

function versionOf(name: string): { readonly prefix: string; readonly parts: bigint[] } | null {
  const [, prefix = "", version] = VERSION.exec(name) ?? [];
  if (version === undefined) return null;
  return { prefix: prefix.replace(/^v$/i, ""), parts: version.split(/\D/).map(BigInt) };
}

function numberOf(name: string): string | undefined {
  return VERSION.exec(name)?.[2];
}

export function haveSameNumber(one: string, other: string): boolean {
  const [first, second] = [one, other].map((name) => versionOf(name)?.parts.join());
  return first !== undefined && first === second;
}

/** Returns a name without its number. */
export function labelOf(name: string): string {
  return name.replace(/^v?[\d\W_]+/i, "");
}
