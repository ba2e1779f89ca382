/**
 * Advice for functions that the sqlite3 shell or other databases have, and SQLite itself lacks.
 * Only clients add it, because nodes log and compare SQLite's own message.
 */

const MISSING =
  /^(?:no such function: (\w+)|unknown function: (\w+)\(\)|no such table: (?:main\.)?(generate_series))$/i;

/** The names, and the section of docs/guides/recipes.md that replaces them. */
const RECIPES = [
  [/^regexp?(_[a-z]+)?$|^regexpi$/i, "regular-expressions"],
  [/^(gen_random_uuid|uuid(_?v?4|_generate_v4)?)$/i, "uuids"],
  [/^generate_series$/i, "a-series-of-numbers"],
] as const;

/** Appends a link to a recipe if SQLite's message is about such a function. */
export function withRecipe(message: string): string {
  const name = MISSING.exec(message)?.slice(1).join("") ?? "";
  const section = RECIPES.find(([names]) => names.test(name))?.[1];
  if (section === undefined) return message;
  return `${message}; it is not built into SQLite: see docs/guides/recipes.md#${section} in the balsa package`;
}
