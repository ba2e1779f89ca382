/**
 * A temporary copy of the keys and code in a machine's file, and the checks that use it. They need
 * the keys as files, and must not change a running node's.
 */

import { rmdirSync } from "node:fs";
import { chown, mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { OperatorError } from "../../model/operator.ts";
import { namesIn } from "../../recovery/seed-directories.ts";
import { PRIVATE_DIRECTORY } from "../../std/files.ts";
import { TlsCredentials } from "../../tls/credentials.ts";
import { type ClusterSurvey, requireTrust, surveyAs } from "../folder/cluster-check.ts";
import { digestsOf, keyIdsIn, sharedVariables } from "../folder/configuration.ts";
import { foundingIdOf, SAVED_FILES, type SavedCluster, savedTls } from "../folder/saved-cluster.ts";
import { ARCHIVE_VARIABLE, type ChildOutcome, type NodeTask, runAsNode } from "./as-node.ts";
import type { InstallRun } from "./install-run.ts";
import {
  makeConfigDirectory,
  serviceProperty,
  startTimeOf,
  writeConfigFile,
} from "./installation.ts";
import { editsRefusal, findEdits, requireKeys, requireRevision } from "./machine-edits.ts";
import { nearestExisting } from "./preflight.ts";

const STAGE_PREFIX = ".balsa-install-";

export async function withStagedFiles<T>(
  run: InstallRun,
  use: (staged: SavedCluster) => Promise<T>,
): Promise<T> {
  const { file, place, options } = run;
  const parent = options.dryRun ? tmpdir() : nearestExisting(dirname(place.configDir));
  if (!options.dryRun) await removeAbandonedStages(parent);
  const staged = {
    dir: await mkdtemp(join(parent, `${STAGE_PREFIX}${process.pid}-`)),
    record: file.record,
  };
  try {
    await stage(run, staged);
    return await use(staged);
  } finally {
    await rm(staged.dir, { recursive: true, force: true });
  }
}

/** Removes the copies of the keys that killed runs have left. */
async function removeAbandonedStages(parent: string): Promise<void> {
  for (const name of namesIn(parent).filter((one) => one.startsWith(STAGE_PREFIX))) {
    const pid = Number.parseInt(name.slice(STAGE_PREFIX.length), 10);
    if (startTimeOf(pid) === null) await rm(join(parent, name), { recursive: true, force: true });
  }
}

async function stage(run: InstallRun, staged: SavedCluster): Promise<void> {
  const { files, allKeys, machine } = run.file;
  await makeConfigDirectory(staged.dir, run.account);
  for (const [name, content] of Object.entries(files))
    await writeConfigFile(staged.dir, name, Buffer.from(content, "base64"), run.account);
  if (allKeys !== undefined)
    await writeConfigFile(staged.dir, SAVED_FILES.formerKeys, Buffer.from(allKeys), run.account);
  const { timeFault } = new TlsCredentials(savedTls(staged), { node: machine.id });
  if (timeFault === null) return;
  const fix = "check this machine's clock, or get a new file with balsa renew";
  throw new OperatorError("REFUSED", `the file's certificate ${timeFault}: ${fix}`);
}

/** Requires that the file loses nothing that the machine has. */
export function checkEdits(run: InstallRun, staged: SavedCluster): void {
  const place = run.place;
  const { discard = false } = run.options;
  requireRevision(staged.record, place.installed?.record.revisions.at(-1));
  requireKeys(staged, place);
  const inUnit = place.isService ? serviceProperty("Environment").match(/\w+(?==)/g) : null;
  for (const name of inUnit?.filter((one) => one !== "BALSA_DIR") ?? []) {
    const advice = "so a new or rebuilt machine would lack it: move it with balsa renew --set";
    run.warn(`only this machine's unit sets ${name}, ${advice}`);
  }
  const edits = findEdits(staged, place);
  if (edits.length > 0 && !discard) throw new OperatorError("REFUSED", editsRefusal(edits));
}

/** Returns the cluster's status, and requires that the new certificates reach the same nodes. */
export async function surveyCluster(run: InstallRun, staged: SavedCluster): Promise<ClusterSurvey> {
  const { installed } = run.place;
  const [withNew, withOld] = await Promise.all([
    surveyAs(staged, run.endpoints),
    // The installed files may be what needs the repair.
    installed && surveyAs(installed, run.endpoints).catch(() => null),
  ]);
  if (withOld !== null) requireTrust(run.file.machine, withOld, withNew);
  return withNew;
}

/** Whether the file changes the value of a variable, or the content of the file that it names. */
export function changesVariables(run: InstallRun, staged: SavedCluster, names: RegExp): boolean {
  const [before, after] = [run.place.variables, sharedVariables(staged)].map((variables) =>
    Object.entries(variables)
      .flatMap(([name, value]) => (names.test(name) ? digestsOf(name, value) : []))
      .sort()
      .join(),
  );
  return before !== after;
}

/** Runs `prepareAsNode`, in a data directory that is removed again if it is new and stays empty. */
export async function prepareInChild(
  run: InstallRun,
  staged: SavedCluster,
  hasData: boolean,
): Promise<ChildOutcome> {
  const [{ dataDir, variables }, account] = [run.place, run.account];
  const { dryRun = false, discard = false } = run.options;
  const { allowOtherEngine = false, acceptFork = false } = run.options;
  const { BALSA_ARCHIVE: archive = staged.record.archive, BALSA_ARCHIVE_KEY: keys } = variables;
  const formerArchive = archive === staged.record.archive ? null : archive;
  const [firstKey = ""] = keyIdsIn(join(staged.dir, SAVED_FILES.archiveKey));
  const knownKeys = keyIdsIn(keys);
  const task: NodeTask = {
    ...{ stagedDir: staged.dir, dataDir, hasData, formerArchive, dryRun, discard },
    foundedIn:
      run.place.installed !== null &&
      foundingIdOf(run.place.installed.record) === foundingIdOf(staged.record)
        ? run.place.configDir
        : null,
    changesArchive: [ARCHIVE_VARIABLE, /_ARCHIVE(_KEY)?$/].some((one) =>
      changesVariables(run, staged, one),
    ),
    hasUnknownKey:
      hasData && formerArchive === null && knownKeys.length > 0 && !knownKeys.includes(firstKey),
    risks: { allowOtherEngine, acceptFork },
  };
  const start = () =>
    run.caller.withSignal("nothing was installed", (signal) =>
      runAsNode(run.file, task, account, signal),
    );
  if (dryRun || hasData) return start();
  const created = await mkdir(dataDir, { recursive: true, mode: PRIVATE_DIRECTORY });
  if (account !== null) await chown(dataDir, account.uid, account.gid);
  let isPrepared = false;
  try {
    const result = await start();
    isPrepared = result.isPrepared;
    return result;
  } finally {
    if (!isPrepared && created !== undefined && namesIn(dataDir).length === 0)
      for (let dir = dataDir; dir.startsWith(created); dir = dirname(dir)) rmdirSync(dir);
  }
}
