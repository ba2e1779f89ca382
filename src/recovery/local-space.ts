/** Checks the free space of this machine before a large file is written. */

import { statfs } from "node:fs/promises";
import { OperatorError } from "../model/operator.ts";
import { formatBytes } from "../std/format-bytes.ts";

/** @throws BalsaError unless the directory has this many bytes free */
export async function requireLocalSpace(dir: string, bytes: number, advice: string): Promise<void> {
  const { bavail, bsize, blocks } = await statfs(dir);
  // Some network file systems report no size.
  if (blocks === 0 || bavail * bsize >= bytes) return;
  const sizes = `${formatBytes(bavail * bsize)} free, and ${formatBytes(bytes)} are needed`;
  throw new OperatorError("REFUSED", `no space for the copy: ${dir} has ${sizes}; ${advice}`);
}
