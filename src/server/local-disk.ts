/** Rejects data directories on network file systems. */

import { statfsSync } from "node:fs";
import { BalsaError } from "../model/errors.ts";

/** File system types as reported by statfs on Linux (see linux/magic.h and the cifs driver). */
const NETWORK_TYPES: ReadonlyMap<number, string> = new Map([
  [0x6969, "NFS"],
  [0x517b, "SMB"],
  [0xff53_4d42, "SMB"],
  [0xfe53_4d42, "SMB"],
]);

/**
 * Checks that a directory is on a local disk.
 * @param typeOf returns the type of the file system that contains a path
 * @throws BalsaError REFUSED if the directory is on a network file system
 */
export function demandLocalDisk(
  dir: string,
  typeOf = (path: string): number => statfsSync(path).type,
): void {
  const name = NETWORK_TYPES.get(typeOf(dir));
  if (name === undefined) return;
  const message =
    `${dir} is on a network file system (${name}), where locking and fsync are not reliable enough for a database: ` +
    "give each node a local disk. Only the archive (--archive) may be on a network file system";
  throw new BalsaError("REFUSED", message);
}
