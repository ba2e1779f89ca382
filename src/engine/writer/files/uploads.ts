/** Finds abandoned uploads (docs/decisions/databases.md#copies). */

import { isUploadName, UPLOAD_IDLE_MS_MAX } from "../../../model/databases.ts";
import type { CatalogRow } from "../../shared/tables/catalog.ts";

/** A longer interval between two checks means that the writer was too busy to accept parts. */
const INTERVAL_MS_MAX = 2_000;

/** Finds the uploads whose clients have stopped writing to them. */
export class IdleUploads {
  #known = new Map<number, { readonly index: number; readonly idleMs: number }>();
  #checkedAtMs = 0;

  /** Call it once a second. @returns the names of the uploads to drop */
  check(hidden: readonly CatalogRow[], nowMs: number): string[] {
    const passedMs = Math.min(nowMs - this.#checkedAtMs, INTERVAL_MS_MAX);
    const before = this.#known;
    [this.#known, this.#checkedAtMs] = [new Map(), nowMs];
    const idle: string[] = [];
    for (const { id, name, appliedIndex: index } of hidden) {
      const known = before.get(id);
      const idleMs = known?.index === index ? known.idleMs + passedMs : 0;
      this.#known.set(id, { index, idleMs });
      if (isUploadName(name) && idleMs >= UPLOAD_IDLE_MS_MAX) idle.push(name);
    }
    return idle;
  }
}
