/**
 * Compares the SQLite extensions that two nodes list in their hello messages. Paths are ignored,
 * because nodes may store the same file in different locations.
 */

import type { Extension } from "../../model/extension.ts";

/** Strings from a peer are truncated to this length in messages. */
const SHOWN_MAX = 64;

/** Describes each extension as a string. The order is by name, which is also the load order. */
export function describeExtensions(extensions: readonly Extension[]): string[] {
  return extensions.map(({ name, sha256, entry, deterministic }) =>
    [name, sha256, entry ?? "-", deterministic ? "deterministic" : "undeclared"].join(" "),
  );
}

/**
 * Describes how two sets of extensions differ and how to fix that, or returns null if they match.
 */
export function extensionConflict(
  mine: readonly string[],
  other: readonly string[],
): string | null {
  const [ours, theirs] = [readSet(mine), readSet(other)];
  const differences: string[] = [];
  for (const name of new Set([...ours.keys(), ...theirs.keys()])) {
    const difference = compare(ours.get(name), theirs.get(name));
    if (difference !== null) differences.push(`${name.slice(0, SHOWN_MAX)} ${difference}`);
  }
  if (differences.length === 0) return null;
  const list = differences.slice(0, 8).join(", ");
  return (
    `its SQLite extensions differ from this node's: ${list}; ` +
    "start all nodes with the same extension files and options"
  );
}

interface Declared {
  readonly sha256: string;
  readonly entry: string;
  readonly declared: string;
}

function readSet(texts: readonly string[]): Map<string, Declared> {
  const set = new Map<string, Declared>();
  for (const text of texts) {
    // A file name may contain spaces.
    const words = text.split(" ");
    const [sha256 = "", entry = "", declared = ""] = words.slice(-3);
    set.set(words.slice(0, -3).join(" "), { sha256, entry, declared });
  }
  return set;
}

function compare(ours: Declared | undefined, theirs: Declared | undefined): string | null {
  if (ours === undefined) return "is loaded there but not here";
  if (theirs === undefined) return "is loaded here but not there";
  const differ = (what: string, here: string, there: string) =>
    `${what} (here ${here.slice(0, SHOWN_MAX)}, there ${there.slice(0, SHOWN_MAX)})`;
  if (ours.sha256 !== theirs.sha256) {
    return differ("has a different SHA-256", ours.sha256, theirs.sha256);
  }
  if (ours.entry !== theirs.entry) {
    return differ("has a different entry point", ours.entry, theirs.entry);
  }
  if (ours.declared === theirs.declared) return null;
  return differ("is declared differently", ours.declared, theirs.declared);
}
