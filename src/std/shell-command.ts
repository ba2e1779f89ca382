/** Formats commands for pasting into a POSIX shell. */

/** Joins the words, and quotes those that the shell would interpret. */
export function shellCommand(words: readonly string[]): string {
  const quoted = words.map((word) => {
    return /^[\w./:=,@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
  });
  return quoted.join(" ");
}
