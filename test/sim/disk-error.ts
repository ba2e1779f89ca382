/** The errors of a simulated disk, which mimic those of the real file system. */

import type { Operation } from "./disk.ts";

export class DiskError extends Error {
  override readonly name = "DiskError";
  readonly code: "EIO" | "ENOSPC";
  readonly syscall: string;
  /** Whether the operation took effect despite the error. */
  readonly hasEffect: boolean;

  constructor(code: "EIO" | "ENOSPC", operation: Operation, path: string, hasEffect = false) {
    super(`${code}: ${operation} of ${path}`);
    this.code = code;
    this.syscall = SYSCALLS[operation];
    this.hasEffect = hasEffect;
  }
}

const SYSCALLS: { readonly [name in Operation]: string } = {
  write: "write",
  writeDurably: "write",
  sync: "fdatasync",
  create: "open",
  open: "open",
  rename: "rename",
  remove: "unlink",
  syncDirectory: "fsync",
  read: "read",
};
