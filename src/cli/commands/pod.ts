/** `balsa pod`: the steps that the Helm chart runs inside Kubernetes. */

import { hostname } from "node:os";
import type { Command } from "commander";
import { checkAndHold, enterPod, rollOut } from "../../deploy/kubernetes/pod.ts";
import { prepareVolume } from "../../deploy/kubernetes/volume.ts";
import { failLocally } from "../../model/operator.ts";
import { contextOption } from "../context.ts";
import { parseInteger } from "../options.ts";
import type { Output } from "../result.ts";
import { setupCaller } from "../setup-report.ts";
import { acceptForkOption, otherEngineOption } from "./restore.ts";

export function define(pod: Command, output: Output): void {
  pod.description("the steps that the Helm chart runs; see docs/guides/kubernetes.md");
  const caller = setupCaller(output);
  const add = (name: string, description: string) =>
    pod.command(name).description(description).addOption(contextOption());
  add("check", "before Helm changes anything: check the folder, and hold the nodes")
    .requiredOption("--installed <dir>", "the files of the current release, if there is one")
    .action(({ saved, installed }) =>
      checkAndHold(enterPod(saved), installed, caller.onEvent).catch(failLocally),
    );
  add("prepare", "before a node starts: check its volume, and fill an empty one")
    .requiredOption("--volume <dir>", "where the volume is mounted")
    .option("--pod <name>", "the name of this pod", hostname())
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .action((options) =>
      prepareVolume(enterPod(options.saved), options, caller).catch(failLocally),
    );
  add("roll", "after Helm's changes: restart the outdated nodes, one at a time")
    .requiredOption(
      "--patience-seconds <n>",
      "how long to wait for a node",
      parseInteger(1, 86_400),
    )
    .action((options) =>
      rollOut(enterPod(options.saved), 1_000 * options.patienceSeconds, caller.onEvent).catch(
        failLocally,
      ),
    );
}
