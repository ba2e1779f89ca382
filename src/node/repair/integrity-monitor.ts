/**
 * Connects the components that keep a node's data equal to the cluster's: the comparison of all
 * data, the repair of one database, and the full resync that replaces a wrong catalog.
 */

import { COMMAND_VERSION_CHECKSUMS } from "../../model/command-versions.ts";
import { CATALOG_ID } from "../../model/databases.ts";
import type { Engine } from "../../ports/engine.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import { memberIds } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { PeerDirectory } from "../membership/peer-directory.ts";
import type { ContentDifference } from "./check-round.ts";
import { ContentCheck, type ContentCheckParts } from "./content-check.ts";
import { DatabaseRepair, type DatabaseRepairParts } from "./database-repair.ts";
import { FullResync, type FullResyncParts } from "./full-resync.ts";

export type IntegrityMonitorParts = FullResyncParts &
  Omit<DatabaseRepairParts, "originIndex" | "verdicts" | "allowsChecksums"> &
  Omit<ContentCheckParts, "differs" | "damaged" | "fetchedIndex" | "contents"> & {
    readonly engine: Pick<Engine, "verdicts" | "contents" | "allowChecksums">;
    readonly peers: Pick<PeerDirectory, "isOlder">;
    countMismatch(): void;
  };

export class IntegrityMonitor {
  readonly resync: FullResync;
  readonly databases: DatabaseRepair;
  readonly contents: ContentCheck;
  readonly #parts: IntegrityMonitorParts;
  #allowsChecksums = true;

  constructor(parts: IntegrityMonitorParts) {
    this.#parts = parts;
    this.resync = new FullResync(parts);
    this.databases = new DatabaseRepair({
      ...parts,
      verdicts: parts.engine.verdicts,
      originIndex: () => this.resync.originIndex,
      allowsChecksums: () => this.#allowsChecksums,
    });
    this.contents = new ContentCheck({
      ...parts,
      contents: parts.engine.contents,
      fetchedIndex: () => this.fetchedIndex,
      differs: (found) => this.#differs(found),
      damaged: ({ name: _, ...found }) => {
        if (found.id === CATALOG_ID) this.resync.damaged(found.reason);
        else parts.driver.quarantine({ ...found, cause: "corrupt" });
      },
    });
  }

  /** The index at which this node last fetched a file from another node, or 0 if it never has. */
  get fetchedIndex(): LogIndex {
    return Math.max(this.resync.originIndex, this.databases.fetchedIndex);
  }

  #differs({ at, ...found }: ContentDifference): void {
    const { id, sources, isDisputed } = found;
    this.#parts.countMismatch();
    if (id === CATALOG_ID) return this.resync.contentDiffers(at.index, isDisputed ? null : sources);
    const reason = `its content before log entry ${at.index} differs from that of other nodes`;
    this.#parts.driver.quarantine({ ...found, cause: "outvoted", reason });
  }

  received(from: NodeId, finding: Finding): void {
    (finding.database === CATALOG_ID ? this.resync : this.databases).received(from, finding);
  }

  /** Allows page checksums unless a member is too old to update them. Call it when Raft starts. */
  checkMembers(): void {
    const { raft, peers, engine } = this.#parts;
    const members = memberIds(raft.status().configuration);
    this.#allowsChecksums = !members.some((id) => peers.isOlder(id, COMMAND_VERSION_CHECKSUMS));
    engine.allowChecksums?.(this.#allowsChecksums);
  }

  /** Must be called periodically. */
  sweep(): void {
    this.checkMembers();
    this.resync.sweep();
    this.databases.sweep();
    this.contents.sweep();
  }

  /** Called after a snapshot from another node has replaced all databases. */
  replaced(): void {
    this.contents.replaced();
    this.databases.stop();
    this.resync.replaced();
  }
}
