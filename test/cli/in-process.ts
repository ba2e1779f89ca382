/**
 * Runs the CLI in the test's own process, for tests that need neither signals nor pipes. See
 * command.ts for those that do.
 */

import { Readable } from "node:stream";
import { vi } from "vitest";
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

/** Runs a command with this text as its standard input. */
export async function balsaWithInput(input: string, ...argv: readonly string[]) {
  const stream = Object.assign(Readable.from([Buffer.from(input)]), { fd: 0 });
  const stdin = vi.spyOn(process, "stdin", "get").mockReturnValue(stream as never);
  return balsa(...argv).finally(() => stdin.mockRestore());
}
