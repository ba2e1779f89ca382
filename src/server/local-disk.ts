/** Refuses data directories on network file systems. */

import { statfsSync } from "node:fs";
import { BalsaError } from "../model/errors.ts";

/** Types that statfs reports on Linux (linux/magic.h, and cifs). */
const NETWORK_TYPES: ReadonlyMap<number, string> = new Map([
  [0x6969, "NFS"],
  [0x517b, "SMB"],
  [0xff53_4d42, "SMB"],
  [0xfe53_4d42, "SMB"],
]);

/** @param typeOf reports the type of the file system that holds the directory @throws BalsaError REFUSED with the reason */
export function demandLocalDisk(
  dir: string,
  typeOf = (path: string): number => statfsSync(path).type,
): void {
  const name = NETWORK_TYPES.get(typeOf(dir));
  if (name === undefined) return;
  const message =
    `${dir} is on a network file system (${name}), where locks and syncs do not protect a database: ` +
    "use a disk of this machine for each node. An archive (--archive) may be there";
  throw new BalsaError("REFUSED", message);
}
