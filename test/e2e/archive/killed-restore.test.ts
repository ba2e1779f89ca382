/** Tests that the real `balsa restore` resumes after a signal. */

import { mkdirSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { ArchivingCluster } from "../../archive/harness.ts";
import { balsa, killAll, RunningCommand } from "../../cli/command.ts";
import { freshPath } from "../../engine/support/engine-harness.ts";

/** Makes a command print the pieces that it reads, and wait at one of them until Ctrl-C. */
function tracing(stopAt: string): NodeJS.ProcessEnv {
  const code = `
    import fs from "node:fs/promises";
    import { syncBuiltinESMExports } from "node:module";
    const { readFile } = fs;
    fs.readFile = async (path, ...more) => {
      const [piece] = /\\d+\\.br$/.exec(path) ?? [];
      if (piece) console.error("reading", piece);
      if (piece === "${stopAt}") {
        const keepAlive = setInterval(() => {}, 1_000);
        await new Promise((resolve) => process.once("SIGINT", resolve));
        clearInterval(keepAlive);
      }
      return readFile(path, ...more);
    };
    syncBuiltinESMExports();`;
  return { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(code)}` };
}

let cluster: ArchivingCluster;

beforeEach(async () => {
  cluster = await ArchivingCluster.open();
  cluster.write(`CREATE TABLE t (a);
    WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 4500)
    INSERT INTO t SELECT randomblob(4000) FROM s`);
  await cluster.pass(3_000);
  cluster.write("INSERT INTO t VALUES ('after the copy')");
  await cluster.pass(3_000);
});

afterEach(() => {
  killAll();
  return cluster.close();
});

test.each([
  ["a file", "SIGKILL"],
  ["a file", "SIGINT"],
  ["a cluster", "SIGKILL"],
  ["a cluster", "SIGINT"],
] as const)("a restore to %s excludes a second one, and resumes after %s", async (kind, signal) => {
  const home = join(dirname(freshPath()), "home");
  mkdirSync(home);
  const nodes = ["--node", `1=${join(home, "one")}`, "--node", `2=${join(home, "two")}`];
  const result = join(home, kind === "a file" ? "out.db" : "two/main.db");
  const argv = [
    "restore",
    `file://${cluster.dir}`,
    "--latest",
    ...(kind === "a file" ? [result] : nodes),
  ];
  const start = (stopAt: string) => new RunningCommand(argv, "ignore", undefined, tracing(stopAt));

  const first = start("00002.br");
  await first.prints(/reading 00002/);
  expect((await balsa(...argv)).err).toMatch(/another restore is using|in use by another process/);
  first.child.kill(signal);
  await first.ended;
  if (signal === "SIGINT") expect(first.err).toMatch(/is kept in .*\nbalsa: interrupted/);

  const second = start("none");
  expect(await second.ended, second.err).toMatchObject({ code: 0 });
  // After Ctrl-C, the current piece is still written.
  const missing = signal === "SIGINT" ? ["00003", "00004"] : ["00002", "00003", "00004"];
  expect(second.err.match(/\d{5}(?=\.br)/g)).toEqual(missing);
  expect(second.err).toContain("resumed an interrupted restore");
  expect(readFileContent(result).digest).toBe(readFileContent(cluster.writer.path).digest);
  expect(readdirSync(home, { recursive: true }).join()).not.toContain("balsa-restore");
});
