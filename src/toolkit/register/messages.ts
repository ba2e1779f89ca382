/** The preload's messages on standard error. */

import { BalsaError } from "../../model/errors.ts";
import { terminalText } from "../../std/terminal-text.ts";

const logged = new Set<string>();

/** Prints a message once. */
export function log(message: string): void {
  if (!logged.has(message)) process.stderr.write(terminalText(`balsa/register: ${message}\n`));
  logged.add(message);
}

/** The error is logged too, because the application may catch it. */
export function refused(message: string): BalsaError {
  log(message);
  return new BalsaError("REFUSED", `balsa/register: ${message}`);
}
