/**
 * Stores the highest `Command.version` that each peer has reported. After a restart, a member that
 * is down would otherwise count as not upgraded, and keep the cluster from using newer features.
 */

import { readFileSync, renameSync, writeFileSync } from "node:fs";
import type { PeerVersions } from "../node/membership/peer-directory.ts";
import type { NodeId } from "../raft/entry.ts";
import { PRIVATE_FILE } from "../std/files.ts";

export class PeerVersionFile implements PeerVersions {
  readonly #path: string;
  readonly #versions: Map<NodeId, number>;

  /** A missing or corrupt file counts as empty. */
  constructor(path: string) {
    this.#path = path;
    try {
      this.#versions = new Map(JSON.parse(readFileSync(path, "utf8")));
    } catch {
      this.#versions = new Map();
    }
  }

  get(id: NodeId): number | undefined {
    return this.#versions.get(id);
  }

  set(id: NodeId, version: number): void {
    if (this.#versions.get(id) === version) return;
    this.#versions.set(id, version);
    this.#save();
  }

  delete(id: NodeId): void {
    if (this.#versions.delete(id)) this.#save();
  }

  #save(): void {
    try {
      writeFileSync(`${this.#path}.new`, JSON.stringify([...this.#versions]), {
        mode: PRIVATE_FILE,
      });
      renameSync(`${this.#path}.new`, this.#path);
    } catch {
      // On a full disk, the versions are known only until the next restart.
    }
  }
}
