/** Finds space on this machine for large files. */

import { mkdtemp, readdir, rm, statfs } from "node:fs/promises";
import { hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { OperatorError } from "../model/operator.ts";
import { formatBytes } from "../std/format-bytes.ts";

/** The advice if a scratch directory has too little space. */
export const ELSEWHERE = "free up space, or set TMPDIR to a directory on a larger disk";

/** @throws BalsaError unless the directory has this many bytes free */
export async function requireLocalSpace(dir: string, bytes: number, advice: string): Promise<void> {
  const { bavail, bsize, blocks } = await statfs(dir);
  // Some network file systems report no size.
  if (blocks === 0 || bavail * bsize >= bytes) return;
  const sizes = `${formatBytes(bavail * bsize)} free, and ${formatBytes(bytes)} are needed`;
  throw new OperatorError("REFUSED", `no space for the copy: ${dir} has ${sizes}; ${advice}`);
}

/** Creates a temporary directory, and removes those that killed commands have left on this host. */
export async function createScratchDirectory(): Promise<string> {
  // Containers can share the directory without sharing their process ids.
  const prefix = `balsa-load-${hostname()}-`;
  for (const name of await readdir(tmpdir()).catch(() => [])) {
    const pid = name.startsWith(prefix) && /^(\d+)-\w{6}$/.exec(name.slice(prefix.length))?.[1];
    if (typeof pid !== "string" || isRunning(Number(pid))) continue;
    await rm(join(tmpdir(), name), { recursive: true, force: true }).catch(() => {});
  }
  return mkdtemp(join(tmpdir(), `${prefix}${process.pid}-`));
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code !== "ESRCH";
  }
}
