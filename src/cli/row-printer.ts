/** Prints result rows as they arrive, in one of several formats. */

import { createRequire } from "node:module";
import type * as Csv from "csv-stringify/sync";
import type { Value } from "../model/value.ts";
import { type Lines, linesOf } from "../std/terminal-text.ts";
import { cellText, jsonRow } from "./cell.ts";
import type { Color } from "./colors.ts";
import type { Output } from "./result.ts";
import { columnWidths, padded } from "./table.ts";

const require = createRequire(import.meta.url);

interface TableStyle {
  /** The character on either side of each cell, or null for no border. */
  readonly side: string | null;
  /**
   * Horizontal rules above the header, below it and below the last row. Each is: left end, fill,
   * junction, right end.
   */
  readonly rules: readonly [top: string | null, middle: string | null, bottom: string | null];
}

const TABLES = {
  box: { side: "│", rules: ["┌─┬┐", "├─┼┤", "└─┴┘"] },
  column: { side: null, rules: [null, null, null] },
  markdown: { side: "|", rules: [null, "|-||", null] },
  table: { side: "|", rules: ["+-++", "+-++", "+-++"] },
} as const satisfies Record<string, TableStyle>;

export const SEPARATORS = { list: "|", tabs: "\t" } as const;

/** Output modes, named as in sqlite3. `jsonl` prints one object per line. */
export const MODES = [
  "box",
  "column",
  "csv",
  "json",
  "jsonl",
  "line",
  "list",
  "markdown",
  "table",
  "tabs",
] as const;
export type Mode = (typeof MODES)[number];

/** Number of rows used to compute column widths. Later rows may overflow them. */
const MEASURED_ROWS = 500;

const REPLACED =
  "the result contains U+FFFD, which may have replaced invalid UTF-8: use CAST(… AS BLOB) or .dump to get the stored bytes";
const NOT_QUOTED =
  "a value has a tab, a line break or a leading quote, so .import would not read it back: use .mode csv";

export class RowPrinter {
  readonly #mode: Mode;
  readonly #hasHeaders: boolean;
  readonly #output: Pick<Output, "data" | "err">;
  readonly #titleColor: Color | undefined;
  #isFirst = true;
  readonly #warnings = new Set<string>();
  /** Table rows that have not been printed yet. */
  #waiting: string[][] = [];
  /** CSV rows are written in batches, because csv-stringify is slow to call once per row. */
  #csvRows: (string | null)[][] = [];
  #widths: readonly number[] | null = null;

  /**
   * @param hasHeaders whether to print column names; by default only the table modes do
   * @param titleColor highlights the header line of a table
   */
  constructor(
    mode: Mode,
    output: Pick<Output, "data" | "err">,
    hasHeaders = mode in TABLES,
    titleColor?: Color,
  ) {
    this.#titleColor = titleColor;
    this.#mode = mode;
    this.#hasHeaders = hasHeaders;
    this.#output = output;
  }

  /** @param row its integers must be bigints */
  add(columns: readonly string[], row: readonly Value[]): void {
    if (isOf(TABLES, this.#mode)) {
      this.#waiting.push(row.map(cellText));
      if (this.#waiting.length >= MEASURED_ROWS) this.#printTable(TABLES[this.#mode], columns);
      return;
    }
    this.#warnOfLoss(row);
    if (this.#mode === "csv") {
      if (this.#isFirst && this.#hasHeaders) this.#csvRows.push([...columns]);
      if (this.#csvRows.push(row.map(plainText)) >= MEASURED_ROWS) this.#printCsv();
    } else this.#output.data(this.#text(this.#mode, columns, row));
    this.#isFirst = false;
  }

  /** Prints a complete result. */
  all(columns: readonly string[], rows: readonly (readonly Value[])[]): void {
    for (const row of rows) this.add(columns, row);
    this.end(columns);
  }

  /** Finishes the result. A table without rows still shows its header. */
  end(columns: readonly string[]): void {
    if (isOf(TABLES, this.#mode) && columns.length > 0) {
      const style = TABLES[this.#mode];
      this.#printTable(style, columns);
      this.#output.data(this.#rule(style.rules[2]));
    }
    if (this.#csvRows.length > 0) this.#printCsv();
    if (this.#mode === "json" && !this.#isFirst) this.#output.data("]\n");
  }

  /** Writes NULL as an empty field and the empty string as `""`, as PostgreSQL does. */
  #printCsv(): void {
    const csv: typeof Csv = require("csv-stringify/sync");
    const rows = this.#csvRows.splice(0);
    // Quotes show which line breaks belong to a value, and protect U+FEFF at the start of a file.
    this.#output.data(linesOf(csv.stringify(rows, { quoted_match: /^$|^\uFEFF|\r/ })));
  }

  #warnOfLoss(row: readonly Value[]): void {
    const warnOf = (pattern: RegExp, warning: string) => {
      const isSuspect = (value: Value) => typeof value === "string" && pattern.test(value);
      if (this.#warnings.has(warning) || !row.some(isSuspect)) return;
      this.#warnings.add(warning);
      this.#output.err(`warning: ${warning}\n`);
    };
    warnOf(/\uFFFD/, REPLACED);
    if (this.#mode === "tabs") warnOf(/^"|[\t\r\n]/, NOT_QUOTED);
  }

  #text(
    mode: Exclude<Mode, keyof typeof TABLES | "csv">,
    columns: readonly string[],
    row: readonly Value[],
  ): Lines {
    switch (mode) {
      case "list":
      case "tabs": {
        const rows = [...(this.#isFirst && this.#hasHeaders ? [columns] : []), row.map(plainText)];
        return rows.map((fields) => `${fields.join(SEPARATORS[mode])}\n`);
      }
      case "line": {
        const width = Math.max(...columns.map(({ length }) => length));
        const lines = columns.map((column, at) => {
          return `${column.padStart(width)} = ${plainText(row[at] ?? null) ?? ""}\n`;
        });
        return [this.#isFirst ? "" : "\n", lines];
      }
      case "json":
        return [this.#isFirst ? "[" : ",\n", jsonRow(columns, row)];
      case "jsonl":
        return `${jsonRow(columns, row)}\n`;
    }
  }

  /** Prints the buffered table rows. */
  #printTable({ side, rules }: TableStyle, columns: readonly string[]): void {
    const titles = columns.map(cellText);
    const line = (cells: readonly string[]) => {
      const fields = cells.map((cell, at) => padded(cell, this.#widths?.[at] ?? 0));
      if (side === null) return `${fields.join("  ").trimEnd()}\n`;
      return `${side} ${fields.join(` ${side} `)} ${side}\n`;
    };
    if (this.#widths === null) {
      const measured = this.#hasHeaders ? [titles, ...this.#waiting] : this.#waiting;
      this.#widths = columnWidths(measured, titles.length);
      this.#output.data(this.#rule(rules[0]));
      if (this.#hasHeaders) {
        this.#output.data(line(titles), this.#titleColor);
        this.#output.data(this.#rule(rules[1]));
      }
    }
    this.#output.data(this.#waiting.map(line));
    this.#waiting = [];
  }

  #rule(characters: string | null): string {
    if (characters === null) return "";
    const [left, filling = "-", joint, right] = characters;
    const parts = this.#widths?.map((width) => filling.repeat(width + 2)) ?? [];
    return `${left}${parts.join(joint)}${right}\n`;
  }
}

function isOf<T extends object>(modes: T, mode: Mode): mode is Mode & keyof T {
  return mode in modes;
}

/**
 * Converts a value to unescaped text. NULL stays null, because each format represents it
 * differently.
 */
function plainText(value: Value): string | null {
  return value === null || typeof value === "string" ? value : cellText(value);
}
