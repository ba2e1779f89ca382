/** Changes the folder, and rewrites the machines' files with new certificates. */

import {
  compareWithArchive,
  excludeFromImages,
  type FolderTask,
  finishSave,
  issueAdmin,
  saveCluster,
  warnOfStrangers,
  withRunningMembers,
} from "./cluster-folder.ts";
import { applyChanges, type FolderChanges, warnOfUnusedVariables } from "./folder-changes.ts";
import type { SavedCluster } from "./saved-cluster.ts";

export interface Renewal extends FolderChanges {
  /** The archive's new location. */
  readonly archive?: string;
  /** The revision of a lost, newer copy of the folder, which this one replaces. */
  readonly supersede?: string;
}

export async function renewFolder(
  given: FolderTask,
  renewal: Renewal,
): Promise<{ saved: SavedCluster; changesExtensions: boolean }> {
  const { dir, record: stored } = given.saved;
  const before = { ...stored, revisions: stored.revisions.concat(renewal.supersede ?? []) };
  const task = { ...given, saved: { dir, record: before } };
  await issueAdmin(dir);
  // A repeated --remove is refused below, and must not leave files with the removed value.
  if (renewal.remove !== undefined) await finishSave(task.saved);
  const [current] = await Promise.all([withRunningMembers(task), compareWithArchive(task)]);
  const archive = renewal.archive ?? before.archive;
  const record = await applyChanges(dir, { ...current, archive }, renewal);
  warnOfStrangers(record, before, task.onEvent);
  await saveCluster(dir, before, record);
  excludeFromImages(dir, task.onEvent);
  warnOfUnusedVariables({ dir, record }, task.onEvent);
  const changesExtensions = JSON.stringify(record.extensions) !== JSON.stringify(before.extensions);
  return { saved: { dir, record }, changesExtensions };
}
