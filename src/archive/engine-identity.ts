/** What the result of replaying log entries depends on, besides the database and the entries. */

import { ownEngineVersion } from "../engine/state-machine/cluster-settings.ts";
import type { Extension } from "../model/extension.ts";
import { processorAndLibrary } from "../std/processor.ts";

/** The nodes of a cluster agree on all of it. Settings such as `foreign_keys` are in the database and the log. */
export interface EngineIdentity {
  /** The versions of better-sqlite3, which determines SQLite, and of Balsa's writer. */
  readonly engineVersion: string;
  /** Processor architecture and C library, which differ in floating-point rounding: `x64 glibc`. */
  readonly platform: string;
  readonly extensions: readonly Omit<Extension, "path">[];
}

/** The engine of this process, with these extensions loaded. */
export function ownEngine(extensions: readonly Extension[]): EngineIdentity {
  return {
    engineVersion: ownEngineVersion(),
    platform: processorAndLibrary(),
    extensions: extensions.map(({ name, sha256, entry, deterministic }) => {
      return { name, sha256, entry, deterministic };
    }),
  };
}

/** The form in log entries. Equal engines have equal texts. */
export function encodeEngine({ engineVersion, platform, extensions }: EngineIdentity): string {
  const sorted = [...extensions].sort((one, other) => (one.name < other.name ? -1 : 1));
  return JSON.stringify({ engineVersion, platform, extensions: sorted });
}

export function decodeEngine(text: string): EngineIdentity {
  return JSON.parse(text) as EngineIdentity;
}

/** One line for each difference, such as `x64 musl instead of x64 glibc`; empty: replay gives the same results. */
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
