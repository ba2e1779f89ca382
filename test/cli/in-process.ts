/**
 * Runs the CLI in the test's own process, for tests that need neither signals nor pipes. See
 * command.ts for those that do.
 */

import { runProgram } from "../../src/cli/program.ts";

/** Runs a command to completion. */
export async function balsa(...argv: readonly string[]) {
  const printed = { out: "", err: "" };
  const collect = (stream: "out" | "err") => (text: string) => {
    printed[stream] += text;
  };
  const code = await runProgram(argv, { out: collect("out"), err: collect("err") });
  return { code, ...printed };
}
