/** Reads child processes and their resource usage from /proc. */

import { readdirSync, readFileSync, readlinkSync } from "node:fs";

/** Returns the processes whose parent is `pid`. */
export function childrenOf(pid: number): number[] {
  return readdirSync("/proc")
    .map(Number)
    .filter((child) => Number.isInteger(child) && child > 0 && parentOf(child) === pid);
}

/** Returns the writer process of a node. @throws if it has none */
export function writerOf(node: number | null): number {
  const writer = childrenOf(node ?? -1).find(holdsWriterLock);
  if (writer === undefined) throw new Error(`process ${node} has no writer`);
  return writer;
}

function holdsWriterLock(pid: number): boolean {
  return openFilesOf(pid).some((path) => path.endsWith("writer.lock"));
}

/**
 * Returns the path of each of a process's file descriptors, or nothing if there is no such process.
 */
export function openFilesOf(pid: number): string[] {
  const folder = `/proc/${pid}/fd`;
  const orNothing = (read: () => string[]) => {
    try {
      return read();
    } catch {
      return [];
    }
  };
  return orNothing(() => readdirSync(folder)).flatMap((fd) =>
    orNothing(() => [readlinkSync(`${folder}/${fd}`)]),
  );
}

/** Returns null if there is no such process. */
export function parentOf(pid: number): number | null {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    return Number(stat.slice(stat.lastIndexOf(")") + 2).split(" ")[1]);
  } catch {
    return null;
  }
}

/**
 * Returns the CPU time that a process has used, in hundredths of a second, or 0 if there is no such
 * process.
 */
export function ticksOf(pid: number): number {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    return Number(fields[11]) + Number(fields[12]);
  } catch {
    return 0;
  }
}

/** Returns the highest peak memory use among these processes and their children, in MiB. */
export function peakOf(pids: readonly number[]): number {
  let peak = 0;
  const waiting = [...pids];
  for (let pid = waiting.pop(); pid !== undefined; pid = waiting.pop()) {
    const status = readFileSync(`/proc/${pid}/status`, "utf8");
    peak = Math.max(peak, Number(/VmHWM:\s+(\d+)/.exec(status)?.[1] ?? 0) / 1024);
    waiting.push(...childrenOf(pid));
  }
  return peak;
}

/** Returns the side writers of a node. */
export function sideWritersOf(node: number | null): number[] {
  const isSide = (pid: number) =>
    !holdsWriterLock(pid) && openFilesOf(pid).some((path) => path.endsWith("side-writers.lock"));
  return childrenOf(node ?? -1).filter(isSide);
}
