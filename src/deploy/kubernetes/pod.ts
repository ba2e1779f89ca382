/** Connects the chart's steps to the files that it has mounted, the nodes and Kubernetes. */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { type OnEvent, OperatorError } from "../../model/operator.ts";
import { sleep } from "../../std/timers.ts";
import { statusAs, withAdminAs } from "../folder/cluster-check.ts";
import { readSavedCluster, type SavedCluster, savedTls } from "../folder/saved-cluster.ts";
import { ARCHIVE_VARIABLE } from "../machine/as-node.ts";
import { probeNode } from "../machine/preflight.ts";
import type { OnSetupEvent } from "../setup-events.ts";
import { podMachines } from "./addresses.ts";
import { openApi } from "./api.ts";
import { FINGERPRINTS_FILE, FOUNDED_MAP, foundedKey } from "./chart-file.ts";
import { checkRelease, holdNodes } from "./release-check.ts";
import { Rollout } from "./rollout.ts";

const POLL_MS = 500;

/** Requires the chart's folder, and lets this process reach the archive as the nodes do. */
export function enterPod(saved: SavedCluster | undefined): SavedCluster {
  if (saved?.record.namespace === undefined)
    throw new OperatorError(
      "INVALID_ARGUMENT",
      "only the Helm chart runs this command, inside its pods",
    );
  for (const [name, value] of Object.entries(saved.record.settings))
    if (ARCHIVE_VARIABLE.test(name)) process.env[name] = value;
  return saved;
}

/** @param installedDir where the files of the current release are, if there is one */
export async function checkAndHold(
  saved: SavedCluster,
  installedDir: string,
  onEvent: OnEvent,
): Promise<void> {
  await checkRelease(saved, readSavedCluster(installedDir), onEvent);
  await holdNodes(saved, openApi(`${saved.record.namespace}`));
}

export function rollOut(
  saved: SavedCluster,
  patienceMs: number,
  onEvent: OnSetupEvent,
): Promise<void> {
  const machines = podMachines(saved.record);
  const endpoints = machines.map(({ address }) => address);
  const fingerprints = JSON.parse(readFileSync(join(saved.dir, FINGERPRINTS_FILE), "utf8"));
  const ca = readFileSync(savedTls(saved).ca);
  const api = openApi(`${saved.record.namespace}`);
  return new Rollout({
    ...{ machines, onEvent, patienceMs, api },
    recordFounding: () =>
      api.patch("configmaps", FOUNDED_MAP, { data: { [foundedKey(saved.record)]: "yes" } }),
    status: () => statusAs(saved, endpoints),
    upgrade: (version) =>
      withAdminAs(saved, endpoints, (admin) => admin.upgrade({ version, majority: true })),
    hasNewCertificate: async ({ id, address }) =>
      (await probeNode(address, ca))?.certificate?.fingerprint256 === fingerprints[id],
    pause: () => sleep(POLL_MS).then(() => performance.now()),
  }).run();
}
