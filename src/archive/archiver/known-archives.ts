/**
 * Stores a node's archive state in a JSON file in the data directory, so that it survives restarts.
 */

import { readFileSync, renameSync, writeFileSync } from "node:fs";
import type { Term } from "../../raft/entry.ts";
import { PRIVATE_FILE } from "../../std/files.ts";

/**
 * A digest of the keys and versions of the first `count` log objects after a base copy, all of
 * which were intact.
 */
interface Checkpoint {
  readonly count: number;
  readonly digest: string;
}

interface Contents {
  /** The URL of the archive at the last start, or null if the node no longer had one. */
  readonly location?: string | null;
  /**
   * The volume on which each archive was found, keyed by archive name. The value is null for a
   * bucket.
   */
  readonly volumes?: Readonly<Record<string, string | null>>;
  /** The names of the stores that this node has used with a key. */
  readonly encrypted?: readonly string[];
  /**
   * The cluster's engine, and the term in which it last changed.
   * This is needed because a change that is reverted before the next copy does not appear in any
   * manifest.
   */
  readonly engine?: { readonly cluster: string; readonly identity: string; readonly term: Term };
  readonly checkpoint?: Checkpoint;
}

export class KnownArchives {
  readonly path: string;

  constructor(path: string) {
    this.path = path;
  }

  /**
   * Records the cluster's engine as of `term`.
   * @returns the term in which this node last saw the engine change, or 0
   */
  noteEngine(cluster: string, identity: string, term: Term): Term {
    const { engine } = this.read();
    const isKnown = engine?.cluster === cluster;
    if (isKnown && engine.identity === identity) return Math.min(term, engine.term);
    const changedIn = isKnown ? term : 0;
    this.update({ engine: { cluster, identity, term: changedIn } });
    return changedIn;
  }

  /** Replaces the given fields, and keeps the others. */
  update(changes: Contents): void {
    const text = `${JSON.stringify({ ...this.read(), ...changes })}\n`;
    try {
      writeFileSync(`${this.path}.new`, text, { mode: PRIVATE_FILE });
      renameSync(`${this.path}.new`, this.path);
    } catch {
      // A full disk must not stop archiving. The next check retries the write.
    }
  }

  /**
   * Reads the file on every call, so that deleting it takes effect without a restart.
   * A missing or corrupt file counts as empty.
   */
  read(): Contents {
    try {
      return { ...JSON.parse(readFileSync(this.path, "utf8")) };
    } catch {
      return {};
    }
  }
}
