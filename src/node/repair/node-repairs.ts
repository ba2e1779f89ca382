/** Creates and connects the components that find and repair wrong data: the content check, and the two kinds of repair. */

import { CATALOG_ID } from "../../model/databases.ts";
import type { EntryId, NodeId } from "../../raft/entry.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import { ContentCheck, type ContentCheckParts, type ContentDifference } from "./content-check.ts";
import { DatabaseRepair, type DatabaseRepairParts } from "./database-repair.ts";
import { DivergenceRepair, type DivergenceRepairParts } from "./divergence-repair.ts";

export type NodeRepairsParts = DivergenceRepairParts &
  Omit<DatabaseRepairParts, "originIndex"> &
  Omit<ContentCheckParts, "differs"> & { countMismatch(): void };

export class NodeRepairs {
  /** Replaces all databases of the node. */
  readonly node: DivergenceRepair;
  readonly databases: DatabaseRepair;
  readonly contents: ContentCheck;
  readonly #parts: NodeRepairsParts;

  constructor(parts: NodeRepairsParts) {
    this.#parts = parts;
    this.node = new DivergenceRepair(parts);
    this.databases = new DatabaseRepair({ ...parts, originIndex: () => this.node.originIndex });
    this.contents = new ContentCheck({ ...parts, differs: (found) => this.#differs(found) });
  }

  #differs({ at, id, sources, isDisputed }: ContentDifference): void {
    this.#parts.countMismatch();
    if (id === CATALOG_ID) return this.node.contentDiffers(at, sources);
    const reason = `its content before log entry ${at.index} differs from that of other nodes`;
    this.#parts.driver.quarantine({ id, cause: "outvoted", reason, sources, isDisputed });
  }

  received(from: NodeId, finding: Finding): void {
    if (finding.database !== undefined) this.databases.received(from, finding.database, finding);
    else this.node.received(from, finding);
  }

  /** Must be called periodically. */
  sweep(): void {
    this.node.sweep();
    this.databases.sweep();
    this.contents.sweep();
  }

  /** Called after a snapshot from another node has replaced all databases. */
  replaced(mark: EntryId): void {
    this.contents.replaced();
    this.databases.stop();
    this.node.replaced(mark);
  }
}
