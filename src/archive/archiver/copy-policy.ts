/**
 * Decides whether a base copy is full or incremental, and whether one is worth taking before it is
 * due (docs/decisions/backups.md#incremental-copies).
 *
 * A *chain* is a full copy followed by the incremental copies that build on it, oldest first.
 */

import { type BaseManifest, storedBytes } from "../base-copy.ts";

const DAY_MS = 86_400_000;
/** Limits on the copies that one restore reads, and on how long one object stays in use. */
const CHAIN_COPIES_MAX = 16;
export const CHAIN_MS_MAX = 7 * DAY_MS;
/** Minimum time before an early copy. Each one reads and checks all databases. */
const EARLY_MS_MIN = 2 * 3_600_000;
/**
 * An early copy needs this much compressed log, which is some 700,000 inserts, and this share of
 * the full copy. Less log is applied in about the time that restoring the copy takes.
 */
const EARLY_LOG_BYTES_MIN = 16 * 1024 * 1024;
const EARLY_LOG_SHARE_MIN = 1 / 16;

type Chain = readonly BaseManifest[];

/**
 * Whether the next copy may be an incremental one.
 * @param salt identifies the current key. A copy must not keep objects under an older key in use
 */
export function canExtend(
  [full, ...incremental]: Chain,
  { nowMs, keepMs, salt }: { nowMs: number; keepMs: number; salt: string | undefined },
): boolean {
  if (full === undefined || full.mapPieces === 0 || full.salt !== salt) return false;
  // Retention removes whole chains, so a short period needs short chains.
  const lifetimeMs = Math.min(CHAIN_MS_MAX, Math.max(DAY_MS, keepMs || CHAIN_MS_MAX));
  const changedBytes = incremental.reduce((sum, { pieceEnds }) => sum + (pieceEnds.at(-1) ?? 0), 0);
  return (
    incremental.length + 1 < CHAIN_COPIES_MAX &&
    Math.abs(nowMs - full.madeAtMs) < lifetimeMs &&
    // A restore also downloads most of the pages that later copies have replaced.
    changedBytes < full.bytes / 2
  );
}

/** Whether so much log follows the chain that a copy should be taken, and the budget allows it. */
export function isEarlyCopyDue(chain: Chain, logBytes: number, nowMs: number): boolean {
  const [full, last] = [chain[0], chain.at(-1)];
  if (full === undefined || last === undefined) return false;
  return (
    logBytes >= Math.max(EARLY_LOG_BYTES_MIN, storedBytes(full) * EARLY_LOG_SHARE_MIN) &&
    nowMs - last.madeAtMs >= EARLY_MS_MIN &&
    debtAt(last, nowMs) <= DAY_MS
  );
}

/**
 * Returns `BaseManifest.debtMs` for a copy that follows the chain. The limit applies only after
 * copies that had to be taken regardless of the budget.
 */
export function debtAfter(chain: Chain, copy: BaseManifest): number {
  const [full, last] = [chain[0], chain.at(-1)];
  if (full === undefined || last === undefined) return DAY_MS;
  const share = copy.parents.length === 0 ? 1 : Math.min(1, storedBytes(copy) / storedBytes(full));
  return Math.min(2 * DAY_MS, Math.ceil(debtAt(last, copy.madeAtMs) + share * DAY_MS));
}

function debtAt({ debtMs = DAY_MS, madeAtMs }: BaseManifest, nowMs: number): number {
  return Math.max(0, debtMs - Math.max(0, nowMs - madeAtMs));
}
