/** Runs a program such as test/sim/main.ts in a test. A failure shows the end of its output. */

import { execFile } from "node:child_process";

const OUTPUT_SHOWN = 4_000;

export function runTestProgram(
  path: string,
  args: readonly string[] = [],
  env: NodeJS.ProcessEnv = {},
): Promise<string> {
  return new Promise((resolve, reject) => {
    const options = { env: { ...process.env, ...env }, maxBuffer: 1e9 };
    execFile(process.execPath, ["--import", "tsx", path, ...args], options, (error, out, err) => {
      if (error === null) resolve(out);
      else reject(new Error(`${path} ${args.join(" ")}:\n${(out + err).slice(-OUTPUT_SHOWN)}`));
    });
  });
}
