/**
 * Checks that two nodes compute the same results: same processor architecture and C library, which differ in floating-
 * point rounding, and same SQLite extensions. The version of SQLite is part of the engine version, which the node
 * checks.
 */

import { packageVersion } from "../../std/package-version.ts";
import { processorAndLibrary } from "../../std/processor.ts";
import { extensionConflict } from "./extension-sets.ts";

export interface Platform {
  /** Architecture and C library, `x64 glibc`; empty: unknown. */
  readonly host: string;
  /** The SQLite binding with its version, which determines SQLite's; empty: unknown. */
  readonly engine: string;
  /** Extensions as text, from `describeExtensions`. */
  readonly extensions: readonly string[];
}

let own: Omit<Platform, "extensions"> | null = null;

export function ownPlatform(extensions: readonly string[] = []): Platform {
  own ??= {
    host: processorAndLibrary(),
    engine: `better-sqlite3 ${packageVersion("better-sqlite3")}`,
  };
  return { ...own, extensions };
}

/** Why a node on `other` cannot be a peer of one on `mine`; null if it can. */
export function platformConflict(mine: Platform, other: Platform): string | null {
  if (other.host !== "" && other.host !== mine.host) {
    return (
      `it runs on ${other.host}, this node on ${mine.host}: their floating point differs, ` +
      "and so would their data; run all nodes on one architecture and C library"
    );
  }
  return extensionConflict(mine.extensions, other.extensions);
}
