/**
 * Checks the tables in docs/SPEC.md: every named test must exist, and every Raft pitfall must have
 * a test and a mutant.
 */

import type { Mutant } from "../../soak/mutants/mutation.ts";

/** The number of known Raft pitfalls in each category. */
const TRAPS: { readonly [letter: string]: number } = { A: 13, B: 7, C: 10, D: 13, E: 9, F: 7 };

export interface GuardRow {
  readonly id: string;
  readonly text: string;
}

/** Returns the rows that begin with an id, from all tables, in order. */
export function readGuardRows(markdown: string): GuardRow[] {
  return markdown.split("\n").flatMap((text) => {
    const id = text.split("|")[1]?.trim() ?? "";
    return /^[A-Z]\d+$/.test(id) ? [{ id, text }] : [];
  });
}

export function trapIds(): string[] {
  return Object.entries(TRAPS).flatMap(([letter, count]) =>
    Array.from({ length: count }, (_, at) => `${letter}${at + 1}`),
  );
}

/** `tests` holds the source text of all test files. */
export function guardFindings(
  rows: readonly GuardRow[],
  mutants: readonly Mutant[],
  tests: readonly string[],
): string[] {
  const ids = rows.map(({ id }) => id);
  const guarded = new Set(mutants.flatMap(({ guards }) => guards));
  const traps = trapIds();
  const possible = rows.filter(({ text }) => !text.includes("it cannot occur: "));
  const checked = possible.map(({ id }) => id).filter((id) => traps.includes(id));
  const hasTest = (id: string) => {
    const title = new RegExp(`["'\`(]([A-F]\\d+, )*${id}[:,)]`);
    return tests.some((text) => title.test(text));
  };
  return [
    ...traps.filter((id) => !ids.includes(id)).map((id) => `${id} has no row`),
    ...ids.filter((id, at) => ids.indexOf(id) !== at).map((id) => `${id} has two rows`),
    ...[...guarded].filter((id) => !ids.includes(id)).map((id) => `${id} has a mutant and no row`),
    ...checked.filter((id) => !guarded.has(id)).map((id) => `${id} has no mutant`),
    ...checked
      .filter((id) => !hasTest(id))
      .map((id) => `${id}: no test is named after it, as in test("${id}: ...")`),
  ];
}

/**
 * Checks each table whose last column is `tests`. Every row must name existing tests, as `file` or
 * `file: words of a title`. `readTest` returns the text of a test file, or null if it does not
 * exist.
 */
export function testFindings(
  markdown: string,
  readTest: (name: string) => string | null,
): string[] {
  let isChecked = false;
  return markdown.split("\n").flatMap((line) => {
    const cells = line.split(/(?<!\\)\|/).map((cell) => cell.trim());
    const tests = cells.at(-2) ?? "";
    if (cells.length < 4 || tests === "tests") isChecked = tests === "tests";
    if (!isChecked || /^(tests|-+)$/.test(tests)) return [];
    const names = [...tests.matchAll(/`([^`]+)`/g)].map((match) => match[1] ?? "");
    const row = cells.slice(1, 3).join(" ").trim();
    return names.length === 0 ? [`${row}: no test`] : names.flatMap((name) => check(row, name));
  });

  function check(row: string, name: string): string[] {
    const [file = "", words = ""] = name.split(/: (.*)/);
    const text = readTest(file);
    if (text === null) return [`${row}: no file test/${file}.ts`];
    return text.includes(words) ? [] : [`${row}: ${file} has no test "${words}"`];
  }
}
