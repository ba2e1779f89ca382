/**
 * The steps of `balsa install`, in five phases. To add a step, add it to the function of its phase.
 *
 * A check throws an `OperatorError` that says what to do. A change goes through `run.change` or
 * `run.command`, which report it and skip it in a dry run. Every step must be safe to repeat.
 */

import { openStore } from "../../archive/open-store.ts";
import { storedIdentity } from "../../log/identity-store.ts";
import { OperatorError } from "../../model/operator.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { checkFree } from "../../server/start-checks.ts";
import { messageOf } from "../../std/error-message.ts";
import { shellWord } from "../../std/shell-command.ts";
import { markFolder, markMove, readFolderMark } from "../folder/archive-marks.ts";
import {
  type Baseline,
  requireSameExtensions,
  requireSpareVoter,
  statusOf,
} from "../folder/cluster-check.ts";
import { checkMachineFile, type MachineFile, withMachineFile } from "../folder/machine-file.ts";
import { formerSourceOf, machinesText, type SavedCluster } from "../folder/saved-cluster.ts";
import type { Variables } from "../folder/settings-files.ts";
import type { SetupCaller } from "../setup-events.ts";
import {
  type ChildOutcome,
  checkCode,
  movedPeers,
  type NodeTask,
  requireKnownKey,
  requireOwnArchive,
} from "./as-node.ts";
import { planFirstStart } from "./first-start.ts";
import { type InstallPlan, planInstall } from "./install-plan.ts";
import { checkCluster, forgetBaseline, keepBaseline, untilRunning } from "./install-result.ts";
import { type InstallOptions, InstallRun } from "./install-run.ts";
import { nodeVariables, serviceProperty, startCommand } from "./installation.ts";
import { requireRevision } from "./machine-edits.ts";
import { checkUser, prepareAccount } from "./node-user.ts";
import {
  checkArchive,
  checkClock,
  checkFileSystem,
  checkNames,
  checkNewAddress,
  checkNodeVersion,
  checkOwnership,
  checkService,
  checkShared,
  peersOf,
} from "./preflight.ts";
import {
  changesVariables,
  checkEdits,
  prepareInChild,
  surveyCluster,
  withStagedFiles,
} from "./staged-files.ts";

/** What the checks of the machine have found. */
interface CheckedMachine {
  readonly hasData: boolean;
  /** The node's new environment. */
  readonly variables: Variables;
  readonly listen: string;
}

/**
 * Makes this machine's node match a file from the cluster's folder.
 *
 * @param path the file, or `-` for standard input
 * @returns the outcome of phase 3. The later phases have run only if it is prepared.
 */
export async function install(
  path: string,
  options: InstallOptions,
  caller: SetupCaller,
): Promise<ChildOutcome> {
  checkNodeVersion();
  if (options.dir === undefined && process.getuid?.() !== 0)
    throw new OperatorError(
      "INVALID_ARGUMENT",
      `run it as root: sudo balsa install ${shellWord(path)}`,
    );
  return withMachineFile(path, async (file) => {
    checkMachineFile(file);
    if (file.record.namespace !== undefined)
      throw new OperatorError(
        "INVALID_ARGUMENT",
        "the file is of a cluster in Kubernetes, which Helm installs",
      );
    const run = new InstallRun(file, options, caller);
    const checked = await checkMachine(run);
    const { plan, before, outcome } = await withStagedFiles(run, async (staged) => ({
      ...(await checkFile(run, staged, checked)),
      outcome: await prepareInChild(run, staged, checked.hasData),
    }));
    if (!outcome.isPrepared) return outcome;
    const baseline = await keepBaseline(run, before);
    await changeMachine(run, plan);
    await startNode(run, plan, checked, baseline);
    return outcome;
  });
}

/** Phase 1: checks the machine, and creates the node's user. */
async function checkMachine(run: InstallRun): Promise<CheckedMachine> {
  const { file, place, caller } = run;
  const { machine, record } = file;
  run.report(`node ${machine.id} of ${record.name}, on ${machinesText([machine])}\n`);
  if (place.isService) checkService(file);
  else checkUser(run);
  const hasData = checkOwnership(file, place);
  checkFileSystem(file, place);
  const variables = nodeVariables(file, place, await checkNames(file, hasData, caller.onEvent));
  const listen = `${variables["BALSA_LISTEN"]}`;
  await checkClock(file, caller.onEvent);
  const mayBeListening =
    hasData &&
    place.installed !== null &&
    (!place.isService || serviceProperty("ActiveState") === "active");
  if (!mayBeListening) await checkFree(parseAddress(listen), "stop the program that uses it");
  if (place.isService) run.account = await prepareAccount(run);
  return { hasData, variables, listen };
}

/**
 * Phase 2: checks the file against the machine and the running cluster, and plans the changes.
 *
 * @param staged a temporary folder with the file's keys, certificates and code
 */
async function checkFile(
  run: InstallRun,
  staged: SavedCluster,
  { hasData, variables, listen }: CheckedMachine,
) {
  const { file, place, account } = run;
  const { machine } = file;
  checkEdits(run, staged);
  const before = await surveyCluster(run, staged);
  const pid = place.isService
    ? Number(serviceProperty("MainPID"))
    : (statusOf(before, machine.id)?.pid ?? 0);
  const isRunning = pid > 0 || (!place.isService && before.unknown.includes(machine.address));
  const plan = planInstall(file, place, { variables, account, isRunning, pid });
  // An interrupted run may have restored the data without writing the node's variables.
  const hasRun = hasData && storedIdentity(place.dataDir)?.phase !== "blank";
  const changesExtensions = hasRun && changesVariables(run, staged, /_EXTENSIONS$/);
  requireSameExtensions(staged, machine, before, changesExtensions);
  await checkNewAddress(listen, pid);
  if (plan.start === "restart") requireSpareVoter(machine, before);
  return { plan, before };
}

/**
 * Phase 3, in a child process with the node's user: checks the file's code and the archive, marks
 * the archive, and seeds an empty data directory.
 */
export async function prepareAsNode(
  file: MachineFile,
  task: NodeTask,
  caller: SetupCaller,
): Promise<void> {
  const { onEvent } = caller;
  const { dataDir, hasData, formerArchive, dryRun, discard, risks, foundedIn } = task;
  const staged = { dir: task.stagedDir, record: file.record };
  if (!dryRun) await checkCode(staged);
  if (!hasData || task.changesArchive) {
    // Nothing is written to a location that may be another cluster's.
    await checkArchive(file, false);
    await requireOwnArchive(staged);
  }
  const isReachable = await checkArchive(file, !dryRun).then(
    () => true,
    (error: Error) => {
      // An outage of the archive must not keep a running node from getting a new certificate.
      if (!hasData || task.changesArchive) throw error;
      onEvent({ kind: "warning", text: error.message });
      return false;
    },
  );
  const mark = isReachable ? await readFolderMark(file.record) : null;
  requireRevision(file.record, mark?.revision);
  if (task.hasUnknownKey) requireKnownKey(file.record, mark);
  if (!hasData) await checkShared(file, peersOf(file));
  else if (formerArchive !== null) await checkShared(file, await movedPeers(formerArchive, file));
  const start = hasData
    ? null
    : await planFirstStart({ file, staged, dataDir, risks, mark, discard, foundedIn }, caller);
  onEvent({
    kind: "step",
    text: "checked Node, the port, the disk, the names, the clock, the cluster and the archive\n",
  });

  const would = dryRun ? "would " : "";
  if (start !== null)
    onEvent({ kind: "step", text: `${would}prepare ${dataDir} to ${start.text}\n` });
  if (!dryRun) await start?.seed();
  const left = hasData ? formerArchive : formerSourceOf(file.record);
  if (left !== null) {
    onEvent({ kind: "step", text: `${would}mark ${openStore(left).name} as a former archive\n` });
    const risk =
      "A rebuild from an old copy of the folder would restore that backup, so update all copies";
    const warn = (error: unknown) =>
      onEvent({ kind: "warning", text: `that has failed: ${messageOf(error)}. ${risk}` });
    if (!dryRun) await markMove(left, file).catch(warn);
  }
  if (isReachable && !dryRun) await markFolder(file, mark, hasData && left !== null);
}

/** Phase 4: changes the machine, once all checks have passed. */
async function changeMachine(run: InstallRun, plan: InstallPlan): Promise<void> {
  for (const { text, apply, details } of plan.changes) await run.change(text, apply, details);
}

/** Phase 5: starts or restarts the node, and waits until it works with the others. */
async function startNode(
  run: InstallRun,
  { start }: InstallPlan,
  { listen }: CheckedMachine,
  baseline: Baseline,
): Promise<void> {
  const { place, options } = run;
  if (place.isService) {
    await run.command("systemctl", "daemon-reload");
    await run.command("systemctl", "enable", "balsa");
    if (start !== "none") await run.command("systemctl", start, "balsa");
  } else if (start !== "none") {
    return run.report(`${start} the node with: ${startCommand(place, options.program)}\n`);
  }
  if (options.dryRun) return;
  await untilRunning(run, listen);
  await checkCluster(run, baseline);
  await forgetBaseline(run);
}
