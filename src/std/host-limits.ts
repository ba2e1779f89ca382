/** The resources that this process may use. */

import { totalmem } from "node:os";

/** The limit to assume if the process has no limit or the limit cannot be determined. */
const UNLIMITED_FILES = 65_536;

let openFiles: number | undefined;

/** Returns the memory of the host or of the process's cgroup, whichever is smaller. */
export function hostMemoryBytes(): number {
  return Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY);
}

/** Returns `ulimit -n`, which Node raises to the hard limit at startup. */
export function openFilesLimit(): number {
  if (openFiles !== undefined) return openFiles;
  const { userLimits } = process.report.getReport() as {
    userLimits?: { open_files?: { soft: number | "unlimited" } };
  };
  const soft = userLimits?.open_files?.soft;
  openFiles = typeof soft === "number" ? soft : UNLIMITED_FILES;
  return openFiles;
}
