/** Formats commands for pasting into a shell. */

/** Quotes a string as a single shell word. In fish, a backslash could escape the closing quote. */
export function shellWord(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`;
}

/** Joins the words, and quotes those that the shell would interpret. */
export function shellCommand(words: readonly string[]): string {
  return words.map(shellWord).join(" ");
}
