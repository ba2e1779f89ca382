/**
 * Finds quarantines after the fact. A node repairs a diverged database by itself, so equal content
 * does not show agreement.
 */

import { join } from "node:path";
import { catalogOf } from "../../../src/engine/shared/data-dir/pack.ts";

/**
 * Describes a database that the node has quarantined or repaired, or returns null if there is none.
 */
export function pastQuarantine(dir: string): string | null {
  for (const { name, fault, generation } of catalogOf(join(dir, "main.db"), true)) {
    if (fault !== null) return `has quarantined ${name}: ${fault.reason}`;
    if (generation > 0) return `has quarantined and repaired ${name}`;
  }
  return null;
}
