/**
 * Identifies everything besides the database and the log that affects the result of a roll-forward.
 */

import { ownHost } from "../engine/shared/sqlite/math-fingerprint.ts";
import { ownEngineVersion } from "../engine/shared/tables/cluster-settings.ts";
import type { Extension } from "../model/extension.ts";

/**
 * The engine that all nodes of a cluster share.
 * Settings such as `foreign_keys` are stored in the database and the log instead.
 */
export interface EngineIdentity {
  /** The versions of better-sqlite3 (which determines the SQLite version) and of Balsa's writer. */
  readonly engineVersion: string;
  /** What determines floating-point results, such as `x64 glibc (math 3f0a91c2)`. */
  readonly platform: string;
  readonly extensions: readonly Omit<Extension, "path">[];
}

/** Returns the engine of this process with the given extensions loaded. */
export function ownEngine(extensions: readonly Extension[]): EngineIdentity {
  return {
    engineVersion: ownEngineVersion(),
    platform: ownHost(),
    extensions: extensions.map(({ name, sha256, entry, deterministic }) => {
      return { name, sha256, entry, deterministic };
    }),
  };
}

/** Serializes an engine for the log. Equal engines produce equal strings. */
export function encodeEngine({ engineVersion, platform, extensions }: EngineIdentity): string {
  const sorted = [...extensions].sort((one, other) => (one.name < other.name ? -1 : 1));
  return JSON.stringify({ engineVersion, platform, extensions: sorted });
}

export function decodeEngine(text: string): EngineIdentity {
  return JSON.parse(text) as EngineIdentity;
}

/**
 * Describes each difference between two engines, such as `x64 musl instead of x64 glibc`. Empty if
 * they are equivalent.
 */
export function engineDifferences(recorded: EngineIdentity, actual: EngineIdentity): string[] {
  const pairs = [
    [recorded.engineVersion, actual.engineVersion],
    [recorded.platform, actual.platform],
  ];
  const names = new Set([...recorded.extensions, ...actual.extensions].map(({ name }) => name));
  for (const name of names)
    pairs.push([extensionText(recorded, name), extensionText(actual, name)]);
  return pairs.filter(([was, is]) => was !== is).map(([was, is]) => `${is} instead of ${was}`);
}

function extensionText({ extensions }: EngineIdentity, name: string): string {
  const found = extensions.find((extension) => extension.name === name);
  if (found === undefined) return `no extension ${name}`;
  const entry = found.entry === null ? "" : `, entry ${found.entry}`;
  const declared = found.deterministic ? ", deterministic" : "";
  return `extension ${name} (SHA-256 ${found.sha256}${entry}${declared})`;
}
