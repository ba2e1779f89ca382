/** Derives the row locks of the model's statements. */

import { IN_DATABASE } from "../../src/engine/writer/locks/batch-locks.ts";
import { LockHistory } from "../../src/engine/writer/locks/lock-history.ts";
import { DATABASE, type Lock } from "../../src/engine/writer/locks/lock-set.ts";
import type { LockedConnection } from "../../src/engine/writer/locks/row-locks.ts";
import { decodeBatch } from "../../src/wire/statement-codec.ts";

/** It misses the lock of every third counter, so that only the checksums protect those. */
export const MODEL_PLANNER: LockedConnection["planner"] = {
  isTaken: () => false,
  locksOf(batch) {
    const needs = new Map<string, Lock>([[DATABASE, IN_DATABASE]]);
    for (const { sql, args } of decodeBatch(batch).statements) {
      const key = args.kind === "positional" ? Number(args.values[0]) : 0;
      if (/(FROM|INTO) counter/.test(sql) && key % 3 > 0)
        needs.set(`${key}`, { mode: "row", table: "counter", writes: sql.includes("INTO") });
    }
    return { needs, needsDatabase: false, withRowids: () => batch };
  },
};

/** It also falls back for a fifth of the time, which a run's few clients would rarely cause. */
export class ModelHistory extends LockHistory {
  override isFallingBack(timeMs: number): boolean {
    return timeMs % 500 < 100 || super.isFallingBack(timeMs);
  }
}
