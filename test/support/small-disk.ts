/**
 * A small file system in memory that a test can fill and empty.
 *
 * It is filled by one large file. Needs the right to mount.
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

  /** Leaves so many bytes free, or fewer. */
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

  /** Works although files may still be open. */
  unmount(): void {
    execFileSync("umount", ["-l", this.dir], { stdio: "pipe" });
  }

  get #balloon(): string {
    return join(this.dir, "balloon");
  }
}
