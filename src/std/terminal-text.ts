/** Makes text from users safe to print on an operator's terminal. */

/**
 * Control characters other than tabs and line ends, and the characters that reorder the text after
 * them.
 */
const UNSAFE = /(?![\t\n]|\r\n)[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu;

/**
 * Replaces each character that could control a terminal with an escape such as `\u001b`. JSON keeps
 * its meaning.
 */
export function terminalText(text: string): string {
  return text.replace(UNSAFE, (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`);
}
