/** Asks the user to confirm a command that destroys data. */

import { createInterface } from "node:readline";
import { CliError, EXIT, type Output } from "./result.ts";

/**
 * Returns once the user has typed `name`. Commands skip this call if they were given `--yes`.
 *
 * @param consequence what the command is about to do
 * @throws CliError after any other answer, or if the input is not a terminal
 */
export async function confirm(consequence: string, name: string, output: Output): Promise<void> {
  if (process.stdin.isTTY !== true)
    throw new CliError(EXIT.usage, `${consequence}: to confirm, repeat the command with --yes`);
  output.err([`${consequence}\n`, `Type ${name} to confirm: `]);
  const lines = createInterface({ input: process.stdin, terminal: false });
  const { value } = await lines[Symbol.asyncIterator]().next();
  lines.close();
  if (value?.trim() !== name) throw new CliError(EXIT.failed, "not confirmed; nothing was changed");
}
