/**
 * What `balsa cluster` costs to start and to keep idle, and what the client costs to import. Linux
 * only.
 */

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { formatTable, right } from "../../src/cli/table.ts";
import { connect } from "../../src/client/index.ts";
import { removeDirectory } from "../../src/std/files.ts";
import { packageFile } from "../../src/std/package-files.ts";
import { freePorts } from "../../src/testing/free-ports.ts";
import { median, rounded } from "./measure.ts";
import { descendantsOf, exactCpuMs, pssMib } from "./processes.ts";
import type { Settings } from "./settings.ts";

const RUNS = 3;
const PROCESS_RUNS = 7;
/** The reserve processes start after the first requests have been served. */
const SETTLE_MS = 3_000;
const IDLE_MS = 10_000;

const ROWS = [
  ["startInEmpties", "CPU to start, write and read, in empty Node processes"],
  ["idlePercent", "CPU while idle, in percent of a core"],
  ["memoryMib", "memory (PSS), in MiB"],
  ["importInEmpties", "CPU to import balsa, in empty Node processes"],
] as const;

export async function footprint(_: Settings, print: (figure: object) => void): Promise<void> {
  const runs: Record<(typeof ROWS)[number][0] | "emptyMs", number>[] = [];
  for (let run = 0; run < RUNS; run += 1) {
    const emptyMs = processCpuMs("");
    const withImportMs = processCpuMs(`import "${packageFile("dist/client/index.js")}";`);
    const { startMs, ...idle } = await measureCluster();
    const importInEmpties = withImportMs / emptyMs - 1;
    runs.push({ emptyMs, startInEmpties: startMs / emptyMs, ...idle, importInEmpties });
  }
  const middle = (name: keyof (typeof runs)[number]) =>
    Number(median(runs.map((run) => run[name])).toFixed(2));
  const figures = Object.fromEntries(ROWS.map(([name]) => [name, middle(name)]));
  print({ metric: "footprint", emptyMs: rounded(middle("emptyMs")), ...figures });
  const rows = ROWS.map(([name, title]) => [title, `${middle(name)}`]);
  console.log(formatTable(["three nodes", right(`median of ${RUNS}`)], rows).join(""));
}

/** Returns the least CPU time that a new process needs to run the module. */
function processCpuMs(module: string): number {
  const report = "const { user, system } = process.cpuUsage(); console.log(String(user + system));";
  const args = ["--input-type=module", "--eval", module + report];
  const run = () => Number(execFileSync(process.execPath, args)) / 1_000;
  return Math.min(...Array.from({ length: PROCESS_RUNS }, run));
}

async function measureCluster() {
  const dir = mkdtempSync(join(tmpdir(), "balsa-footprint-"));
  const port = await freePorts(3);
  const main = fileURLToPath(packageFile("dist/cli/main.js"));
  const args = [main, "cluster", "--dir", dir, "--port", `${port}`, "--no-console"];
  const cluster = spawn(process.execPath, args, { stdio: "ignore" });
  const exited = once(cluster, "exit");
  try {
    const endpoints = [0, 1, 2].map((at) => `127.0.0.1:${port + at}`);
    const db = connect({ endpoints, deadlineMs: 30_000 });
    await db.exec("CREATE TABLE t (a)");
    await db.prepare("SELECT * FROM t").all();
    await db.close();
    await sleep(SETTLE_MS);
    const pids = descendantsOf(cluster.pid ?? 0);
    const total = (of: (pid: number) => number) => pids.reduce((sum, pid) => sum + of(pid), 0);
    const startMs = total(exactCpuMs);
    await sleep(IDLE_MS);
    const idlePercent = (100 * (total(exactCpuMs) - startMs)) / IDLE_MS;
    return { startMs, idlePercent, memoryMib: total(pssMib) };
  } finally {
    cluster.kill();
    await exited;
    removeDirectory(dir);
  }
}
