/** Makes text from users safe to print on an operator's terminal. */

/**
 * Text to print. Each string is at most one line, so a name with a line break cannot forge another.
 * Several lines are an array, and each ends with its own `\n`.
 */
export type Lines = string | readonly Lines[];

/**
 * Control characters other than tabs and line ends, Unicode's line separators, and the characters
 * that reorder the text after them.
 */
const UNSAFE = /(?![\t\n]|\r\n)[\p{Cc}\u2028-\u202e\u2066-\u2069]/gu;

/**
 * Joins the lines, and replaces each character that could control a terminal with an escape such as
 * `\u001b`. JSON keeps its meaning.
 */
export function terminalText(lines: Lines): string {
  const escaped = (found: string) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return joinLines(lines).replace(UNSAFE, escaped);
}

/** Returns whether a terminal would only display the text. */
export function isPrintable(text: string): boolean {
  return text.search(UNSAFE) < 0;
}

/** Joins the lines, and writes each line break inside a line as `\n`. */
export function joinLines(lines: Lines): string {
  if (typeof lines === "string") return lines.replace(/\n(?!$)/g, "\\n");
  return lines.map(joinLines).join("");
}

/** Joins the lines without changing them. */
export function exactText(lines: Lines): string {
  return typeof lines === "string" ? lines : lines.map(exactText).join("");
}

/** Splits text whose line breaks can be trusted, because it has no unescaped name or value. */
export function linesOf(text: string): string[] {
  return text.match(/[^\n]*\n|[^\n]+/g) ?? [];
}
