/**
 * A small in-memory file system that a test can fill and empty.
 *
 * It is filled with one large file. Using it requires permission to mount file systems.
 */

import { execFileSync } from "node:child_process";
import { closeSync, openSync, rmSync, statfsSync, writeSync } from "node:fs";
import { join } from "node:path";

const PIECE = Buffer.alloc(64 * 1024, 1);

export class SmallDisk {
  readonly dir: string;

  constructor(dir: string, bytes: number) {
    this.dir = dir;
    execFileSync("mount", ["-t", "tmpfs", "-o", `size=${bytes},mode=700`, "balsa-test", dir], {
      stdio: "pipe",
    });
  }

  get freeBytes(): number {
    const { bavail, bsize } = statfsSync(this.dir);
    return bavail * bsize;
  }

  /** Fills the disk until at most `leaveBytes` are free. */
  fill(leaveBytes = 0): void {
    const balloon = openSync(this.#balloon, "a");
    try {
      while (this.freeBytes > leaveBytes) {
        writeSync(balloon, PIECE, 0, Math.min(PIECE.length, this.freeBytes - leaveBytes));
      }
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ENOSPC") throw error;
    } finally {
      closeSync(balloon);
    }
  }

  empty(): void {
    rmSync(this.#balloon, { force: true });
  }

  /** Unmounts lazily, so this works even if files are still open. */
  unmount(): void {
    execFileSync("umount", ["-l", this.dir], { stdio: "pipe" });
  }

  get #balloon(): string {
    return join(this.dir, "balloon");
  }
}
