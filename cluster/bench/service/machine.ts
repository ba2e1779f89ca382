/** The benchmark's use of the machine: programs, scratch space, idle time and the page cache. */

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempSync } from "node:fs";
import { cpus, release, tmpdir, totalmem, type } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** Runs a program, and returns its output. */
export async function run(program: string, args: readonly string[], options = {}): Promise<string> {
  return (await promisify(execFile)(program, args, options)).stdout;
}

/**
 * Waits for the end of its input, stops PostgreSQL, and removes the directory once nothing writes
 * to it anymore.
 */
const CLEAN_UP = `
  read -r _
  for file in "$0"/postgres-*/*/postmaster.pid; do kill -QUIT "$(head -n 1 "$file")"; done
  for _ in 1 2 3 4 5; do rm -rf "$0" && break; sleep 1; done`;

/**
 * Creates a directory that a separate process cleans up, so that this also happens if the benchmark
 * is killed.
 */
export function scratchDirectory(): { readonly dir: string; remove(): Promise<unknown> } {
  const dir = mkdtempSync(join(tmpdir(), "balsa-service-"));
  // PostgreSQL may run as another user.
  chmodSync(dir, 0o755);
  const cleaner = spawn("sh", ["-c", CLEAN_UP, dir], {
    stdio: ["pipe", "ignore", "ignore"],
    detached: true,
  });
  const exited = once(cleaner, "exit");
  // If this process fails, it must be able to exit, which closes the pipe.
  cleaner.unref();
  return {
    dir,
    remove() {
      cleaner.ref();
      cleaner.stdin.end();
      return exited;
    },
  };
}

const SAMPLE_MS = 50;

/**
 * Flushes dirty pages, and waits until less than half a core is busy. Returns false if that takes
 * over `limitMs`.
 */
export async function becomesIdle(limitMs: number): Promise<boolean> {
  const busyMs = () =>
    cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys, 0);
  await run("sync", []);
  const end = performance.now() + limitMs;
  do {
    const before = busyMs();
    await sleep(SAMPLE_MS);
    if (busyMs() - before < SAMPLE_MS / 2) return true;
  } while (performance.now() < end);
  return false;
}

export async function readIntoCache(dir: string): Promise<void> {
  // A file may be deleted before it is read.
  await run("sh", ["-c", 'find "$0" -type f -size +2048 -exec cat {} + > /dev/null || true', dir]);
}

/** Describes the size of a directory's large files, and how much of them is in the page cache. */
export async function cacheUse(dir: string): Promise<string> {
  const fincore = ["fincore", "--bytes", "--noheadings", "--raw", "--output", "SIZE,RES"];
  const args = [dir, "-type", "f", "-size", "+2048", "-exec", ...fincore, "{}", "+"];
  const lines = (await run("find", args).catch(() => "")).split("\n");
  const total = (column: number) =>
    lines.reduce((sum, line) => sum + Number(line.split(" ")[column] ?? 0), 0);
  if (total(0) === 0) return "unknown (fincore is not installed)";
  return `${Math.round((100 * total(1)) / total(0))} % of ${(total(0) / 1e9).toFixed(2)} GB`;
}

export function describeMachine(): string {
  const memory = `${Math.round(totalmem() / 1e9)} GB of memory`;
  const cores = `${cpus().length} cores (${cpus()[0]?.model})`;
  return `${cores}, ${memory}, ${type()} ${release()}, Node ${process.versions.node}`;
}
