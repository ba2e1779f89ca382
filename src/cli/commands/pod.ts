/** `balsa pod`: the steps that the Helm chart runs inside Kubernetes. */

import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { join } from "node:path";
import type { Command } from "commander";
import { statusAs, withAdminAs } from "../../deploy/folder/cluster-check.ts";
import {
  type ContextOptions,
  contextOption,
  readSavedCluster,
  type SavedCluster,
  savedTls,
} from "../../deploy/folder/saved-cluster.ts";
import { podMachines } from "../../deploy/kubernetes/addresses.ts";
import { openApi } from "../../deploy/kubernetes/api.ts";
import { FINGERPRINTS_FILE } from "../../deploy/kubernetes/chart-file.ts";
import { checkRelease, holdNodes } from "../../deploy/kubernetes/release-check.ts";
import { Rollout } from "../../deploy/kubernetes/rollout.ts";
import { prepareVolume } from "../../deploy/kubernetes/volume.ts";
import { ARCHIVE_VARIABLE } from "../../deploy/machine/as-node.ts";
import { probeNode } from "../../deploy/machine/preflight.ts";
import { sleep } from "../../std/timers.ts";
import { parseInteger } from "../options.ts";
import { CliError, EXIT, failLocally, type Output } from "../result.ts";
import { acceptForkOption, otherEngineOption } from "./restore.ts";

const POLL_MS = 500;

export function define(pod: Command, output: Output): void {
  pod.description("the steps that the Helm chart runs; see docs/guides/kubernetes.md");
  const add = (name: string, description: string) =>
    pod.command(name).description(description).addOption(contextOption());
  add("check", "before Helm changes anything: check the folder, and hold the nodes")
    .requiredOption("--installed <dir>", "the files of the current release, if there is one")
    .action(async (options) => {
      const saved = mounted(options);
      await checkRelease(saved, readSavedCluster(options.installed), output).catch(failLocally);
      await holdNodes(saved, openApi(`${saved.record.namespace}`)).catch(failLocally);
    });
  add("prepare", "before a node starts: check its volume, and fill an empty one")
    .requiredOption("--volume <dir>", "where the volume is mounted")
    .option("--pod <name>", "the name of this pod", hostname())
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .action((options) => prepareVolume(mounted(options), options, output).catch(failLocally));
  add("roll", "after Helm's changes: restart the outdated nodes, one at a time")
    .requiredOption(
      "--patience-seconds <n>",
      "how long to wait for a node",
      parseInteger(1, 86_400),
    )
    .action((options) =>
      roll(mounted(options), 1_000 * options.patienceSeconds, output).catch(failLocally),
    );
}

function mounted({ saved }: ContextOptions): SavedCluster {
  if (saved?.record.namespace === undefined)
    throw new CliError(EXIT.usage, "only the Helm chart runs this command, inside its pods");
  for (const [name, value] of Object.entries(saved.record.settings))
    if (ARCHIVE_VARIABLE.test(name)) process.env[name] = value;
  return saved;
}

function roll(saved: SavedCluster, patienceMs: number, output: Output): Promise<void> {
  const machines = podMachines(saved.record);
  const endpoints = machines.map(({ address }) => address);
  const fingerprints = JSON.parse(readFileSync(join(saved.dir, FINGERPRINTS_FILE), "utf8"));
  const ca = readFileSync(savedTls(saved).ca);
  return new Rollout({
    ...{ machines, output, patienceMs },
    api: openApi(`${saved.record.namespace}`),
    status: () => statusAs(saved, endpoints),
    upgrade: (version) =>
      withAdminAs(saved, endpoints, (admin) => admin.upgrade({ version, majority: true })),
    hasNewCertificate: async ({ id, address }) =>
      (await probeNode(address, ca))?.certificate?.fingerprint256 === fingerprints[id],
    pause: () => sleep(POLL_MS).then(() => performance.now()),
  }).run();
}
