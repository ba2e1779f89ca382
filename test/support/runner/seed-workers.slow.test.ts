/** Tests that a run of many seeds terminates and reports the seed when a worker dies or hangs. */

import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { expect, onTestFinished, test } from "vitest";

async function outputWith(fault: string, timeoutMs: number, count: number): Promise<string> {
  const dir = mkdtempSync(join(tmpdir(), "balsa-seeds-"));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const program = join(dir, "program.mts");
  const source = `
    import { isSeedWorker, runSeeds, serveSeeds } from "${import.meta.dirname}/seed-workers.ts";
    const onReport = ({ seed }) => console.log("passed", seed);
    if (isSeedWorker) serveSeeds((seed) => { if (seed === 7) { ${fault} } return { seed }; });
    else console.log("lost", await runSeeds({ from: 7, count: ${count}, workers: 1, timeoutMs: ${timeoutMs}, onReport }));`;
  writeFileSync(program, source);
  return (await promisify(execFile)(process.execPath, ["--import", "tsx", program])).stdout;
}

test("a seed whose worker dies is reported as failed, and the other seeds still run", async () => {
  expect(await outputWith("throw new Error('EMFILE');", 60_000, 3)).toBe(
    "\nseed 7 failed: its worker died (1)\n\npassed 8\npassed 9\nlost 1\n",
  );
});

test("a seed that never returns is reported as failed", async () => {
  expect(await outputWith("for (;;);", 1_000, 1)).toBe(
    "\nseed 7 failed: no result within 1000 ms\n\nlost 1\n",
  );
});
