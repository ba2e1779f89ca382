/** Runs a program such as `npm run sim` in a test. A failure shows the end of its output. */

import { execFile } from "node:child_process";

const OUTPUT_SHOWN = 4_000;

export function runTestProgram(
  script: string,
  args: readonly string[] = [],
  env: NodeJS.ProcessEnv = {},
): Promise<string> {
  return new Promise((resolve, reject) => {
    const options = { env: { ...process.env, ...env }, maxBuffer: 1e9 };
    const command = ["run", "--silent", script, "--", ...args];
    execFile("npm", command, options, (error, stdout, stderr) => {
      if (error === null) resolve(stdout);
      else
        reject(new Error(`npm ${command.join(" ")}:\n${(stdout + stderr).slice(-OUTPUT_SHOWN)}`));
    });
  });
}
