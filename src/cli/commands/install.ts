/** `balsa install`: checks a machine, and makes its node match a file from the cluster's folder. */

import { type Command, Option } from "commander";
import { answerParent, type NodeTask } from "../../deploy/machine/as-node.ts";
import type { InstallOptions } from "../../deploy/machine/install-run.ts";
import { install, prepareAsNode } from "../../deploy/machine/install-steps.ts";
import { failLocally } from "../../model/operator.ts";
import { EXIT, type ExitCode, type Finish, type Output, PROGRAM } from "../result.ts";
import { setupCaller } from "../setup-report.ts";
import { acceptForkOption, otherEngineOption } from "./restore.ts";

interface InstallFlags extends Omit<InstallOptions, "program"> {
  readonly asNode?: NodeTask;
}

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("set up this machine's node and start it with systemd; safe to repeat")
    .argument("<file>", "this machine's file from the folder of balsa init, or - to read the input")
    .option("--dry-run", "check the machine, and only print what would be done")
    .option("--discard", "drop the settings that the machine has and the folder lacks")
    .option("--dir <dir>", "put everything into this folder, without a system user or systemd")
    .option(
      "--allow-root",
      "with --dir: let root run the file's extensions, procedures and variables",
    )
    .addOption(new Option("--as-node <task>").argParser((text) => JSON.parse(text)).hideHelp())
    .optionsGroup("For a rebuild:")
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .action(async (path: string, { asNode, ...flags }: InstallFlags) => {
      const caller = setupCaller(output, finish);
      if (asNode !== undefined)
        return answerParent((file) => prepareAsNode(file, asNode, caller)).catch(failLocally);
      const options = { ...flags, program: PROGRAM };
      const { isPrepared, status } = await install(path, options, caller).catch(failLocally);
      finish(isPrepared && status === 0 ? EXIT.ok : ((status || EXIT.failed) as ExitCode));
    });
}
