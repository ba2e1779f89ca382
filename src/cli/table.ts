/** Formats text tables for a terminal. */

import { createRequire } from "node:module";
import type stringWidth from "string-width";
import { cellText } from "./cell.ts";

const require = createRequire(import.meta.url);

/** The title of a column, which is left-aligned unless it is wrapped in `right()`. */
export type Column = string | { readonly right: string };

export function right(title: string): Column {
  return { right: title };
}

const GAP = "  ";

/** Formats the header and rows, one per line, with escaped cells and without trailing spaces. */
export function formatTable(
  columns: readonly Column[],
  unescaped: readonly (readonly string[])[],
): string[] {
  const rows = unescaped.map((row) => row.map(cellText));
  const titles = columns.map((column) => (typeof column === "string" ? column : column.right));
  const widths = columnWidths([titles, ...rows], columns.length);
  return [titles, ...rows].map((cells) => formatLine(columns, widths, cells));
}

export function columnWidths(rows: readonly (readonly string[])[], count: number): number[] {
  const widths = new Array<number>(count).fill(0);
  for (const row of rows) {
    for (let i = 0; i < count; i++)
      widths[i] = Math.max(widths[i] ?? 0, displayWidth(row[i] ?? ""));
  }
  return widths;
}

function formatLine(
  columns: readonly Column[],
  widths: readonly number[],
  cells: readonly string[],
): string {
  const parts = columns.map((column, i) =>
    padded(cells[i] ?? "", widths[i] ?? 0, typeof column === "string" ? "left" : "right"),
  );
  return `${parts.join(GAP).trimEnd()}\n`;
}

export function padded(cell: string, width: number, align: "left" | "right" = "left"): string {
  const filling = " ".repeat(Math.max(0, width - displayWidth(cell)));
  return align === "right" ? filling + cell : cell + filling;
}

/**
 * Approximates a grapheme cluster: a flag, or a character with its marks, skin tone, Hangul jamo
 * and joined characters.
 */
const CLUSTER = /\p{RI}{2}|.(?:\u200d.|\p{M}|\p{EMod}|[\u1160-\u11ff])*/gsu;
const clusterWidths = new Map<string, number>();

/**
 * Returns the display width. string-width is slow to load and call, so it is skipped for ASCII and
 * its results are cached.
 */
function displayWidth(text: string): number {
  if (/^[ -~]*$/.test(text)) return text.length;
  let total = 0;
  for (const cluster of text.match(CLUSTER) ?? []) {
    const width = clusterWidths.get(cluster) ?? measure(cluster);
    clusterWidths.set(cluster, width);
    total += width;
  }
  return total;
}

const measure: typeof stringWidth = (text) => require("string-width").default(text);
