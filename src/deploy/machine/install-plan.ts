/** Compares a machine with its file, to find what to write and whether the node restarts. */

import { existsSync, readFileSync, statSync } from "node:fs";
import { chmod, rm, utimes, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { renameDurably } from "../../std/files.ts";
import { fileNamesOf, type MachineSettings } from "../folder/machine-file.ts";
import { SAVED_FILES } from "../folder/saved-cluster.ts";
import type { Variables } from "../folder/settings-files.ts";
import {
  type Account,
  ENVIRONMENT_FILE,
  environmentOf,
  environmentText,
  hasOtherSettings,
  type Installation,
  startTimeOf,
  UNIT_PATH,
  unitText,
  writeConfigFile,
} from "./installation.ts";
import { settingText } from "./machine-edits.ts";

interface Change {
  /** What it does, as an imperative. */
  readonly text: string;
  readonly details?: readonly string[];
  apply(): Promise<void>;
}

export interface InstallPlan {
  readonly changes: readonly Change[];
  readonly start: "start" | "restart" | "none";
}

interface Target {
  /** The node's new environment. */
  readonly variables: Variables;
  readonly account: Account | null;
  readonly isRunning: boolean;
  /** The node's process, or 0 if it is not known. */
  readonly pid: number;
}

export function planInstall(
  file: MachineSettings,
  place: Installation,
  target: Target,
): InstallPlan {
  const { configDir, installed, isService } = place;
  const changes: Change[] = [];
  const write = (name: string, content: Buffer) =>
    writeConfigFile(configDir, name, content, target.account);
  // A node reloads its certificates, and reads everything else only when it starts.
  const readAtStart = Object.keys(file.files).filter(
    (name) => !name.startsWith(`${SAVED_FILES.certificates}/`),
  );
  let needsRestart = false;

  const contents = new Map(
    Object.entries(file.files).map(([name, text]) => [name, Buffer.from(text, "base64")]),
  );
  for (const [name, content] of contents) {
    const path = join(configDir, name);
    if (existsSync(path) && readFileSync(path).equals(content)) continue;
    needsRestart ||= readAtStart.includes(name);
    changes.push({ text: `write ${path}`, apply: () => write(name, content) });
  }

  const environment = environmentText(target.variables, place.environment);
  const environmentPath = join(configDir, ENVIRONMENT_FILE);
  const isStored = (text: string) =>
    place.environment !== null && readFileSync(environmentPath).equals(Buffer.from(text));
  if (!isStored(environment)) {
    const details = differences(place.variables, target.variables);
    // With a BOM or CRLF, the node may have started with other values than those that were read.
    const wasPlain = isStored(place.environment ?? "");
    // A node learns its peers from the cluster.
    const matters = !wasPlain || details.some((line) => !line.startsWith("BALSA_PEERS="));
    needsRestart ||= matters;
    const apply = async () => {
      const before = matters ? null : statSync(environmentPath);
      await write(ENVIRONMENT_FILE, Buffer.from(environment));
      if (before !== null) await utimes(environmentPath, before.atime, before.mtime);
    };
    changes.push({ text: `write ${environmentPath}`, details, apply });
  }

  for (const name of installed === null ? [] : fileNamesOf(installed.record)) {
    const path = join(configDir, name);
    if (!contents.has(name) && existsSync(path))
      changes.push({ text: `remove ${path}`, apply: () => rm(path) });
  }

  const unit = isService ? unitText(file, place) : null;
  if (unit !== null && (!existsSync(UNIT_PATH) || readFileSync(UNIT_PATH, "utf8") !== unit)) {
    needsRestart = true;
    changes.push({ text: `write ${UNIT_PATH}`, apply: () => writeUnit(unit) });
  }

  // The record marks a new directory as this cluster's. Later, it says what was installed in full.
  const [recordPath, record] = [
    join(configDir, SAVED_FILES.record),
    `${JSON.stringify(file.record, null, 2)}\n`,
  ];
  if (installed === null || readFileSync(recordPath, "utf8") !== record) {
    const apply = () => write(SAVED_FILES.record, Buffer.from(record));
    changes.splice(installed === null ? 0 : changes.length, 0, {
      text: `write ${recordPath}`,
      apply,
    });
  }

  // An interrupted installation, or an edit that the folder has adopted, may not be in effect.
  const startedMs = startTimeOf(target.pid) ?? Number.POSITIVE_INFINITY;
  const paths = [...readAtStart, ENVIRONMENT_FILE].map((name) => join(configDir, name));
  needsRestart ||= [...paths, ...(isService ? [UNIT_PATH] : [])].some(
    (path) => existsSync(path) && statSync(path).mtimeMs > startedMs + START_TIME_ERROR_MS,
  );
  needsRestart ||= wasPutBack(environmentPath, startedMs, target, file.record.digests);
  return { changes, start: !target.isRunning ? "start" : needsRestart ? "restart" : "none" };
}

/** Linux rounds the start of a process and its own uptime to 10 ms each. */
const START_TIME_ERROR_MS = 20;

/**
 * Whether an older file has replaced the one that the node started with, which changes only its
 * ctime. Any other difference comes from the node's shell or unit, and a restart would not end it.
 */
function wasPutBack(
  path: string,
  startedMs: number,
  { pid, variables }: Target,
  digests: readonly string[],
): boolean {
  const touchedMs = statSync(path, { throwIfNoEntry: false })?.ctimeMs ?? 0;
  const running = touchedMs > startedMs + START_TIME_ERROR_MS ? environmentOf(pid) : null;
  return running !== null && hasOtherSettings(running, variables, digests);
}

function differences(before: Variables, after: Variables): string[] {
  const changed = Object.entries(after).filter(([name, value]) => before[name] !== value);
  const removed = Object.keys(before).filter((name) => !(name in after));
  return [
    ...changed.map(([name, value]) => settingText(name, value)),
    ...removed.map((name) => `remove ${name}`),
  ];
}

async function writeUnit(unit: string): Promise<void> {
  await writeFile(`${UNIT_PATH}.part`, unit);
  await chmod(`${UNIT_PATH}.part`, 0o644);
  await renameDurably(`${UNIT_PATH}.part`, UNIT_PATH);
}
