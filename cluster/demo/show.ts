/** Formats the demo's output. */

import { Presets, SingleBar } from "cli-progress";

const began = performance.now();

export function step(number: number, what: string): void {
  process.stdout.write(`\n[${seconds(performance.now() - began)}] ${number}. ${what}\n`);
}

export function say(what: string): void {
  process.stdout.write(`    ${what}\n`);
}

/** Formats a number with thousands separators, as in `135,233`. */
export function grouped(count: number): string {
  return Math.round(count).toLocaleString("en-US");
}

export function seconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`;
}

interface Progress {
  /** What is counted, in the plural. */
  readonly unit: string;
  readonly count: () => number;
  /** The finished part of the work, from 0 to 1. */
  readonly fraction: () => number;
}

/**
 * Shows a count and its rate until `work` ends: as a progress bar on a terminal, and otherwise as
 * one line per second.
 */
export async function showProgress(
  work: Promise<unknown>,
  { unit, count, fraction }: Progress,
): Promise<void> {
  const start = performance.now();
  const countAtStart = count();
  const text = () => {
    const ms = performance.now() - start;
    const rate = ((count() - countAtStart) / ms) * 1000;
    return `${seconds(ms).padStart(6)}  ${grouped(count())} ${unit}, ${grouped(rate)}/s`;
  };
  const stream = process.stdout;
  // With `linewrap`, cli-progress truncates long lines itself instead of changing the terminal
  // mode.
  const options = { stream, format: "    {bar} {text}", barsize: 24, linewrap: true };
  const isTerminal = stream.isTTY && process.env["TERM"] !== "dumb";
  const bar = isTerminal ? new SingleBar(options, Presets.shades_classic) : null;
  const update = () => bar?.update(Math.min(fraction(), 1), { text: text() });
  bar?.start(1, 0, { text: "" });
  const timer = bar === null ? setInterval(() => say(text()), 1_000) : setInterval(update, 100);
  try {
    await work;
  } finally {
    clearInterval(timer);
    update();
    bar?.stop();
  }
}

/** Prints rows in aligned columns. */
export function showRows(rows: readonly { readonly [column: string]: unknown }[]): void {
  const columns = Object.keys(rows[0] ?? {});
  const lines = [columns, ...rows.map((row) => columns.map((column) => String(row[column])))];
  const widths = columns.map((_, at) => Math.max(...lines.map((line) => line[at]?.length ?? 0)));
  for (const line of lines) {
    say(`  ${line.map((cell, at) => cell.padEnd(widths[at] ?? 0)).join("  ")}`.trimEnd());
  }
}
