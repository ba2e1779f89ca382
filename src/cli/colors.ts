/**
 * Colors for the interactive shell. Node detects color support from NO_COLOR, FORCE_COLOR and TERM.
 */

const CODES = { bold: 1, red: 31, green: 32, yellow: 33 } as const;

export type Color = keyof typeof CODES;

export function colored(
  color: Color,
  text: string,
  stream: NodeJS.WriteStream = process.stdout,
): string {
  return stream.isTTY && stream.hasColors() ? `\x1b[${CODES[color]}m${text}\x1b[0m` : text;
}
