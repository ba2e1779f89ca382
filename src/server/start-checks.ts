/** Pre-start checks that a node's directory is writable and its port is free. */

import { accessSync, constants, statSync } from "node:fs";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { makeDirectoryDurably } from "../log/fs-disk.ts";
import { checkDirectoryVersion } from "../log/identity-store.ts";
import { OperatorError } from "../model/operator.ts";
import { type Address, formatAddress } from "../rpc/addresses.ts";

/**
 * Creates the directory if necessary and checks its format and that it is writable.
 * @throws BalsaError, LogOpenError
 */
export function prepareDirectory(dir: string): void {
  checkDirectoryVersion(dir);
  try {
    makeDirectoryDurably(resolve(dir));
    if (!statSync(dir).isDirectory()) throw Object.assign(new Error(), { code: "ENOTDIR" });
    accessSync(dir, constants.R_OK | constants.W_OK | constants.X_OK);
  } catch (error) {
    throw new OperatorError("REFUSED", directoryMessage(dir, error), error);
  }
}

function directoryMessage(dir: string, error: unknown): string {
  const advice = "choose another with --dir";
  switch ((error as NodeJS.ErrnoException).code) {
    case "EACCES":
    case "EPERM":
      return `cannot write to the data directory ${dir}: permission denied; change its owner, or ${advice}`;
    case "EROFS":
      return `cannot write to the data directory ${dir}: its file system is read-only; ${advice}`;
    case "ENOTDIR":
    case "EEXIST":
      return `the data directory ${dir} is a file, or is inside one; ${advice}`;
    case "ENOSPC":
      return `cannot create the data directory ${dir}: no space left on the device`;
    default:
      return `cannot create the data directory ${dir}: ${(error as Error).message}; ${advice}`;
  }
}

/** Checks that the address can be bound. @throws BalsaError that ends with `advice` */
export async function checkFree(address: Address, advice: string): Promise<void> {
  const code = await tryListening(address);
  if (code === null) return;
  const what = formatAddress(address);
  switch (code) {
    case "EADDRINUSE":
      throw new OperatorError("REFUSED", `port ${address.port} is in use (${what}); ${advice}`);
    case "EACCES":
      throw new OperatorError("REFUSED", `no permission to listen on ${what}; ${advice}`);
    case "EADDRNOTAVAIL":
    case "ENOTFOUND":
      throw new OperatorError(
        "REFUSED",
        `${address.host} is not an address of this machine; ${advice}`,
      );
    default:
      throw new OperatorError("REFUSED", `cannot listen on ${what}: ${code}; ${advice}`);
  }
}

/** Returns whether another program is listening on the address. */
export async function isInUse(address: Address): Promise<boolean> {
  return (await tryListening(address)) === "EADDRINUSE";
}

/** Tries to bind the address, and returns the system error code or null on success. */
function tryListening({ host, port }: Address): Promise<string | null> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", (error: NodeJS.ErrnoException) => resolve(error.code ?? error.message));
    server.listen({ host, port, exclusive: true }, () => server.close(() => resolve(null)));
  });
}
