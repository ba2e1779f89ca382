/** Checks that an installed node runs, and that the cluster is no worse off than before. */

import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { healthText } from "../../client/admin/health-text.ts";
import type { ClusterStatus } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import { sleep } from "../../std/timers.ts";
import {
  type Baseline,
  baselineOf,
  isWorking,
  regression,
  statusAs,
  statusOf,
} from "../folder/cluster-check.ts";
import { machinesText, savedTls } from "../folder/saved-cluster.ts";
import type { InstallRun } from "./install-run.ts";
import { serviceProperty, writeConfigFile } from "./installation.ts";
import { authorityOf, peersOf, probeNode, runningAmong } from "./preflight.ts";

const START_MS_MAX = 60_000;
const HEALTH_MS_MAX = 60_000;
const POLL_MS = 250;
/** Holds the baseline until an installation succeeds, so that repeating a bad one fails too. */
const BASELINE_FILE = "unfinished-install.json";

/** Returns the health before the first attempt to install this revision. */
export async function keepBaseline(run: InstallRun, before: ClusterStatus): Promise<Baseline> {
  const { configDir, installed } = run.place;
  const [path, revision] = [join(configDir, BASELINE_FILE), run.file.record.revisions.at(-1)];
  const kept = existsSync(path) ? JSON.parse(readFileSync(path, "utf8")) : null;
  if (kept !== null && kept.revision === revision) return kept;
  const baseline = baselineOf(before);
  const isChange = installed !== null && installed.record.revisions.at(-1) !== revision;
  if (isChange && before.leader !== null && run.options.dryRun !== true) {
    const content = Buffer.from(JSON.stringify({ ...baseline, revision }));
    await writeConfigFile(configDir, BASELINE_FILE, content, run.account);
  }
  return baseline;
}

export function forgetBaseline({ place }: InstallRun): Promise<void> {
  return rm(join(place.configDir, BASELINE_FILE), { force: true });
}

/** Waits until the node presents its new certificate. */
export async function untilRunning(run: InstallRun, listen: string): Promise<void> {
  const address = listen.replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]");
  const [file, { isService, configDir }] = [run.file, run.place];
  const path = savedTls({ dir: configDir, record: file.record }).cert;
  const { fingerprint256 } = new X509Certificate(readFileSync(path));
  const endMs = performance.now() + START_MS_MAX;
  while (
    (await probeNode(address, authorityOf(file)))?.certificate?.fingerprint256 !== fingerprint256
  ) {
    if (
      performance.now() > endMs ||
      (isService && serviceProperty("SubState") === "auto-restart")
    ) {
      const log = isService ? ": sudo journalctl -u balsa -n 20" : "";
      const message = `the node has not started with the new files; its log says why${log}`;
      throw new OperatorError("REFUSED", message);
    }
    await sleep(POLL_MS);
  }
}

/** Waits until the node has joined the others. @throws BalsaError if the cluster is worse off */
export async function checkCluster(run: InstallRun, baseline: Baseline): Promise<void> {
  const { file } = run;
  const saved = { dir: run.place.configDir, record: file.record };
  const running = await runningAmong(peersOf(file), file);
  const silent = peersOf(file).filter(({ id }) => !running.some((one) => one.id === id));
  for (const endMs = performance.now() + HEALTH_MS_MAX; ; await sleep(POLL_MS)) {
    const status = await statusAs(saved, run.endpoints);
    const worse = regression(baseline, status);
    const isLate = performance.now() > endMs;
    const { copying } = statusOf(status, file.machine.id) ?? {};
    if (worse === null && status.leader === null && silent.length > 0) {
      const advice = "install there, or check that the firewall lets this machine reach the port";
      return run.report(`the node is running, and waits for ${machinesText(silent)}: ${advice}\n`);
    }
    const isSettling =
      silent.length === 0 && status.problems.some(({ code }) => code.startsWith("NODE_"));
    if (worse === null && isWorking(status, file.machine.id) && (isLate || !isSettling))
      return run.report(["the node is running\n", healthText(status)]);
    if (!isLate) continue;
    if (worse === null && copying !== undefined)
      return run.report(
        `the node is running, and is ${copying}; balsa status shows its progress\n`,
      );
    run.report(healthText(status));
    const what =
      worse === null
        ? "the node does not work with the others"
        : `the cluster is worse off: ${worse}`;
    const advice = "Fix the problem, or undo the change in the folder, and install here again";
    throw new OperatorError("REFUSED", `${what}. Do not install on another machine. ${advice}`);
  }
}
