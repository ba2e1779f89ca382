/** Parses the examples in the tables of docs/SQL.md and its appendix. */

import { readFileSync } from "node:fs";

export const PAGE = readFileSync(new URL("../../docs/SQL.md", import.meta.url), "utf8");
const APPENDIX = readFileSync(new URL("../../docs/SQL-STATEMENTS.md", import.meta.url), "utf8");

export interface PageRow {
  readonly what: string;
  readonly examples: readonly string[];
}

/** Returns the rows of those tables under a heading that have "example" as their second column. */
function rowsUnder(heading: string): PageRow[] {
  const section =
    (PAGE + APPENDIX).split(/^## /m).find((part) => part.startsWith(`${heading}\n`)) ?? "";
  const rows: PageRow[] = [];
  let counts = false;
  for (const line of section.split("\n")) {
    const cells = line.split(/(?<!\\)\|/).map((cell) => cell.trim().replaceAll("\\|", "|"));
    if (cells.length < 4) counts = false;
    else if (cells[2] === "example") counts = true;
    else if (counts && !/^-+$/.test(cells[2] ?? "")) {
      const examples = [...(cells[2] ?? "").matchAll(/`([^`]+)`/g)].map(([, sql]) => sql ?? "");
      rows.push({ what: cells[1] ?? "", examples });
    }
  }
  return rows;
}

export const WORKS = rowsUnder("Works as in SQLite");
export const ANYWHERE = rowsUnder("Allowed in reads and writes");
export const ALONE = rowsUnder("Only in reads");
export const REFUSED = [...rowsUnder("Refused"), ...rowsUnder("More refused statements")];

export function examplesOf(rows: readonly PageRow[]): string[] {
  return rows.flatMap(({ examples }) => [...examples]);
}
