/**
 * Measures the resource usage of the node's process and, on Linux, of its child processes.
 * prom-client's default metrics cannot be used here, because they cover only the current process.
 */

import { readdir, readFile } from "node:fs/promises";

export interface ProcessUsage {
  /** The process label, such as `node`, `writer` or `reader-1`. */
  readonly process: string;
  readonly cpuSeconds: number;
  readonly memoryBytes: number;
  /** Unix time in seconds. */
  readonly startedAt: number;
  /** Null if unknown. */
  readonly openFiles: number | null;
}

export interface ChildPids {
  /** 0 if no writer is running. */
  readonly writer: number;
  readonly readers: readonly number[];
}

/** Linux reports CPU time in these units on all architectures. */
const TICKS_PER_SECOND = 100;

export class ProcessUsageReader {
  /**
   * Reader numbers by process id. A reader keeps its number for life, so that its counters do not
   * jump.
   */
  readonly #readers = new Map<number, number>();

  async read({ writer, readers }: ChildPids): Promise<ProcessUsage[]> {
    this.#numberReaders(readers);
    const children = [...this.#readers].map(([pid, number]) => childUsage(`reader-${number}`, pid));
    if (writer !== 0) children.unshift(childUsage("writer", writer));
    const all = await Promise.all([ownUsage(), ...children]);
    return all.filter((usage) => usage !== null);
  }

  #numberReaders(pids: readonly number[]): void {
    for (const pid of this.#readers.keys()) if (!pids.includes(pid)) this.#readers.delete(pid);
    for (const pid of pids) {
      if (pid === 0 || this.#readers.has(pid)) continue;
      const used = [...this.#readers.values()];
      let number = 1;
      while (used.includes(number)) number += 1;
      this.#readers.set(pid, number);
    }
  }
}

async function ownUsage(): Promise<ProcessUsage> {
  const { user, system } = process.cpuUsage();
  return {
    process: "node",
    cpuSeconds: (user + system) / 1e6,
    memoryBytes: process.memoryUsage.rss(),
    startedAt: Date.now() / 1_000 - process.uptime(),
    openFiles: await openFilesOf(process.pid),
  };
}

/**
 * Reads a child's usage from /proc. Returns null if the process has exited or /proc is unavailable.
 */
async function childUsage(name: string, pid: number): Promise<ProcessUsage | null> {
  try {
    const files = ["stat", "status"].map((file) => readFile(`/proc/${pid}/${file}`, "utf8"));
    const [stat = "", status = "", uptime = ""] = await Promise.all([
      ...files,
      readFile("/proc/uptime", "utf8"),
    ]);
    // The command name in parentheses may contain spaces, so start at field 3, which follows it.
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    const ticks = (field: number) => Number(fields[field - 3]) / TICKS_PER_SECOND;
    const residentKib = Number(/^VmRSS:\s+(\d+) kB$/m.exec(status)?.[1] ?? 0);
    return {
      process: name,
      cpuSeconds: ticks(14) + ticks(15),
      memoryBytes: residentKib * 1024,
      startedAt: Date.now() / 1_000 - Number.parseFloat(uptime) + ticks(22),
      openFiles: await openFilesOf(pid),
    };
  } catch {
    return null;
  }
}

async function openFilesOf(pid: number): Promise<number | null> {
  try {
    return (await readdir(`/proc/${pid}/fd`)).length;
  } catch {
    return null;
  }
}
