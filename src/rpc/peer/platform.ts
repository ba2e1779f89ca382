/**
 * Checks that two nodes will compute the same results. They must have the same SQLite extensions,
 * and the same CPU architecture, C library and results of math functions. The SQLite version is
 * checked separately, as part of the engine version.
 */

import { ownHost } from "../../engine/shared/sqlite/math-fingerprint.ts";
import { COMMAND_VERSION_OF_PEERS } from "../../model/command-versions.ts";
import { packageVersion } from "../../std/package-files.ts";
import type { Hello } from "../../wire/generated/messages.ts";
import { PEER_VERSION } from "../../wire/peer-codec.ts";
import { extensionConflict } from "./extension-sets.ts";

export interface Platform {
  /**
   * The architecture, the C library and the fingerprint of its math functions, such as
   * `x64 glibc (math 3f0a91c2)`.
   */
  readonly host: string;
  /** The SQLite binding and its version, which determines SQLite's version. */
  readonly engine: string;
  /** The extensions, as formatted by `describeExtensions`. */
  readonly extensions: readonly string[];
}

let own: Omit<Platform, "extensions"> | null = null;

export function ownPlatform(extensions: readonly string[] = []): Platform {
  own ??= {
    host: ownHost(),
    engine: `better-sqlite3 ${packageVersion("better-sqlite3")}`,
  };
  return { ...own, extensions };
}

/**
 * Returns why the sender of the hello `other` cannot be a peer, or null if it can. A hello may omit
 * its host.
 */
export function platformConflict(
  mine: Platform,
  other: Pick<Hello, keyof Platform>,
): string | null {
  if (other.host !== "" && other.host !== mine.host) {
    return (
      `it runs on ${other.host}, but this node runs on ${mine.host}: their floating-point results differ, ` +
      "so their data would diverge; run all nodes on the same architecture and C library, with the same processor features"
    );
  }
  return extensionConflict(mine.extensions, other.extensions);
}

/** Returns the reason why a node of another release cannot be a peer, or null if it can. */
export function versionConflict(hello: Pick<Hello, "version" | "commandVersion">): string | null {
  const { version, commandVersion = 0 } = hello;
  if (version === PEER_VERSION && commandVersion >= COMMAND_VERSION_OF_PEERS) return null;
  const difference =
    version === PEER_VERSION
      ? "it runs a release before 0.4.0, which cannot apply this node's log entries"
      : `it uses protocol version ${version}, but this node uses ${PEER_VERSION}`;
  return (
    `${difference}: their builds cannot be in one cluster; ` +
    "stop all nodes, install the newer release on each, and start them (docs/operating/reference.md#upgrade)"
  );
}
