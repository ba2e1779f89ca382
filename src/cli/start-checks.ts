/** Checks before a node starts: its directory must be writable and its port free. */

import { accessSync, constants, statSync } from "node:fs";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { type Address, formatAddress } from "../rpc/addresses.ts";
import { makeDataDirectory } from "../server/open-node.ts";
import { CliError, EXIT } from "./result.ts";

/** Creates the directory if it is missing. @throws CliError */
export function prepareDirectory(dir: string): void {
  try {
    makeDataDirectory(resolve(dir));
    if (!statSync(dir).isDirectory()) throw Object.assign(new Error(), { code: "ENOTDIR" });
    accessSync(dir, constants.R_OK | constants.W_OK | constants.X_OK);
  } catch (error) {
    throw new CliError(EXIT.failed, directoryMessage(dir, error), error);
  }
}

function directoryMessage(dir: string, error: unknown): string {
  const wayOut = "choose another with --dir";
  switch ((error as NodeJS.ErrnoException).code) {
    case "EACCES":
    case "EPERM":
      return `cannot write to the data directory ${dir}: permission denied; change its owner, or ${wayOut}`;
    case "EROFS":
      return `cannot write to the data directory ${dir}: its file system is read-only; ${wayOut}`;
    case "ENOTDIR":
    case "EEXIST":
      return `the data directory ${dir} is a file, or is inside one; ${wayOut}`;
    case "ENOSPC":
      return `cannot create the data directory ${dir}: no space left on the device`;
    default:
      return `cannot create the data directory ${dir}: ${(error as Error).message}; ${wayOut}`;
  }
}

/** Fails if the address cannot be listened on. `wayOut`: what the user can do then. @throws CliError */
export async function checkFree(address: Address, wayOut: string): Promise<void> {
  const code = await tryListening(address);
  if (code === "") return;
  const what = formatAddress(address);
  switch (code) {
    case "EADDRINUSE":
      throw new CliError(EXIT.failed, `port ${address.port} is in use (${what}); ${wayOut}`);
    case "EACCES":
      throw new CliError(EXIT.failed, `no permission to listen on ${what}; ${wayOut}`);
    case "EADDRNOTAVAIL":
    case "ENOTFOUND":
      throw new CliError(
        EXIT.failed,
        `${address.host} is not an address of this machine; ${wayOut}`,
      );
    default:
      throw new CliError(EXIT.failed, `cannot listen on ${what}: ${code}; ${wayOut}`);
  }
}

/** Whether a program listens on this address. */
export async function isInUse(address: Address): Promise<boolean> {
  return (await tryListening(address)) === "EADDRINUSE";
}

/** @returns the system's error code, or an empty text */
function tryListening({ host, port }: Address): Promise<string> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", (error: NodeJS.ErrnoException) => resolve(error.code ?? error.message));
    server.listen({ host, port, exclusive: true }, () => server.close(() => resolve("")));
  });
}
