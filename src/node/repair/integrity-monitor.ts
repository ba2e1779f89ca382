/**
 * Connects the components that keep a node's data equal to the cluster's: the comparison of all
 * data, the repair of one database, and the full resync that replaces a wrong catalog.
 */

import { CATALOG_ID } from "../../model/databases.ts";
import type { NodeId } from "../../raft/entry.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { ContentDifference } from "./check-round.ts";
import { ContentCheck, type ContentCheckParts } from "./content-check.ts";
import { DatabaseRepair, type DatabaseRepairParts } from "./database-repair.ts";
import { FullResync, type FullResyncParts } from "./full-resync.ts";

export type IntegrityMonitorParts = FullResyncParts &
  Omit<DatabaseRepairParts, "originIndex"> &
  Omit<ContentCheckParts, "differs" | "damaged"> & { countMismatch(): void };

export class IntegrityMonitor {
  readonly resync: FullResync;
  readonly databases: DatabaseRepair;
  readonly contents: ContentCheck;
  readonly #parts: IntegrityMonitorParts;

  constructor(parts: IntegrityMonitorParts) {
    this.#parts = parts;
    this.resync = new FullResync(parts);
    this.databases = new DatabaseRepair({ ...parts, originIndex: () => this.resync.originIndex });
    this.contents = new ContentCheck({
      ...parts,
      differs: (found) => this.#differs(found),
      damaged: ({ name: _, ...found }) => {
        if (found.id === CATALOG_ID) this.resync.damaged(found.reason);
        else parts.driver.quarantine({ ...found, cause: "corrupt" });
      },
    });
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

  /** Must be called periodically. */
  sweep(): void {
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
