/**
 * The small objects that `install` leaves in the archive. They outlive the machines, so they also
 * tell an empty machine that its file is from an old copy of the folder.
 */

import { MOVED } from "../../archive/departure.ts";
import { openStore } from "../../archive/open-store.ts";
import { ObjectMissing } from "../../archive/store.ts";
import { isAddress } from "../../client/options/options.ts";
import type { MachineOfCluster } from "./machine-file.ts";
import type { ClusterRecord, Machine } from "./saved-cluster.ts";

const MACHINES = "machines/";

/** What the folder was like at the latest installation on any machine. */
export interface FolderMark {
  readonly revision: string;
  readonly nextId: number;
  /** When `balsa rebuild` ran, if that installation was part of a rebuild. */
  readonly rebuiltAtMs: number | null;
  /** The ids of the nodes that still use the archive's former location. */
  readonly unmoved: readonly number[];
}

/** Returns the key of the object that an installed machine leaves. */
export function machineMark({ address }: Machine): string {
  return MACHINES + encodeURIComponent(address);
}

/** Returns the addresses of all machines that have been installed with this archive. */
export async function installedAddresses(archive: string): Promise<string[]> {
  const addresses: string[] = [];
  for await (const { key } of openStore(archive).list(MACHINES))
    addresses.push(decodeURIComponent(key.slice(MACHINES.length)));
  return addresses.filter(isAddress);
}

/** Keeps an old copy of the folder from using an archive that the cluster has left. */
export async function markMove(from: string, { machine, record }: MachineOfCluster): Promise<void> {
  await openStore(from).put(MOVED, Buffer.from(`${record.archive}\n${machine.address}\n`));
  // Both URLs may name the same place.
  await openStore(record.archive).remove(MOVED);
}

/** Returns where the cluster has moved its backup, and the machine that did so last. */
export async function readMove(from: string): Promise<{ to: string; address: string } | null> {
  const [to, address = ""] = (await readMark(from, MOVED))?.split("\n") ?? [];
  return to === undefined ? null : { to, address };
}

export async function readFolderMark(record: ClusterRecord): Promise<FolderMark | null> {
  const text = await readMark(record.archive, folderMarkKey(record));
  try {
    const { revision, nextId, rebuiltAtMs, unmoved = [] } = JSON.parse(text ?? "");
    if (![nextId, ...unmoved].every(Number.isSafeInteger)) return null;
    return { revision: `${revision}`, nextId, rebuiltAtMs, unmoved };
  } catch {
    return null;
  }
}

/** @param isMove whether the machine has used another location so far */
export async function markFolder(
  { machine, record }: MachineOfCluster,
  before: FolderMark | null,
  isMove: boolean,
): Promise<void> {
  const { archive, revisions, founding, nextId, machines } = record;
  const [revision, unmoved] = [`${revisions.at(-1)}`, before?.unmoved ?? []];
  const movesFirst = isMove && before?.revision !== revision && !unmoved.includes(machine.id);
  const others = machines.map(({ id }) => id).filter((id) => id !== machine.id);
  const mark: FolderMark = {
    revision,
    nextId: Math.max(nextId, before?.nextId ?? 0),
    rebuiltAtMs: founding?.kind === "archive" ? founding.requestedAtMs : null,
    unmoved: others.filter((id) => movesFirst || unmoved.includes(id)),
  };
  await openStore(archive).put(folderMarkKey(record), Buffer.from(JSON.stringify(mark)), true);
}

function folderMarkKey({ id }: ClusterRecord): string {
  return `folders/${id}`;
}

async function readMark(archive: string, key: string): Promise<string | null> {
  try {
    return (await openStore(archive).get(key)).toString();
  } catch (error) {
    if (error instanceof ObjectMissing) return null;
    throw error;
  }
}
