/** What the result of replaying log entries depends on, besides the database and the entries. */

import { ownMachineVersion } from "../machine/state-machine/cluster-settings.ts";
import type { Extension } from "../sql/extension.ts";
import { processorAndLibrary } from "../std/processor.ts";

/** The nodes of a cluster agree on all of it. Settings such as `foreign_keys` are in the database and the log. */
export interface Engine {
  /** The versions of better-sqlite3, which determines SQLite, and of Balsa's writer. */
  readonly machineVersion: string;
  /** Processor architecture and C library, which differ in floating-point rounding: `x64 glibc`. */
  readonly platform: string;
  readonly extensions: readonly Omit<Extension, "path">[];
}

/** The engine of this process, with these extensions loaded. */
export function ownEngine(extensions: readonly Extension[]): Engine {
  return {
    machineVersion: ownMachineVersion(),
    platform: processorAndLibrary(),
    extensions: extensions.map(({ name, sha256, entry, deterministic }) => {
      return { name, sha256, entry, deterministic };
    }),
  };
}

/** The form in log entries. Equal engines have equal texts. */
export function encodeEngine({ machineVersion, platform, extensions }: Engine): string {
  const sorted = [...extensions].sort((one, other) => (one.name < other.name ? -1 : 1));
  return JSON.stringify({ machineVersion, platform, extensions: sorted });
}

export function decodeEngine(text: string): Engine {
  return JSON.parse(text) as Engine;
}

/** One line for each difference, such as `x64 musl instead of x64 glibc`; empty: replay gives the same results. */
export function engineDifferences(recorded: Engine, actual: Engine): string[] {
  const pairs = [
    [recorded.machineVersion, actual.machineVersion],
    [recorded.platform, actual.platform],
  ];
  const names = new Set([...recorded.extensions, ...actual.extensions].map(({ name }) => name));
  for (const name of names)
    pairs.push([extensionText(recorded, name), extensionText(actual, name)]);
  return pairs.filter(([was, is]) => was !== is).map(([was, is]) => `${is} instead of ${was}`);
}

function extensionText({ extensions }: Engine, name: string): string {
  const found = extensions.find((extension) => extension.name === name);
  if (found === undefined) return `no extension ${name}`;
  const entry = found.entry === null ? "" : `, entry ${found.entry}`;
  const declared = found.deterministic ? ", deterministic" : "";
  return `extension ${name} (SHA-256 ${found.sha256}${entry}${declared})`;
}
