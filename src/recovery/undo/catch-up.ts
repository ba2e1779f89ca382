/** Brings the replay up to the present, and keeps that work out of the time under the lock. */

import type { Transaction } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import type { HistorySource } from "./history.ts";

/** After a round of the replay that is this short, the next one can run under the lock. */
const LAST_ROUND_MS = 1_000;
/** A round is progress if it takes at most this share of the shortest one so far. */
const PROGRESS = 0.9;
const STALLED_ROUNDS_MAX = 3;
/** How long other writes may wait for the last round. */
const LOCKED_MS_MAX = 5_000;

const SLOW_REPLAY =
  "the database gets writes faster than this command can replay them: pause the app's largest " +
  "writes, or use a faster machine, and repeat the command";
const SLOW_ARCHIVE = "the archive has not delivered the latest writes in time: repeat the command";

function unchanged(why: string): OperatorError {
  return new OperatorError("REFUSED", `nothing was changed, because ${why}`);
}

/**
 * Replays the writes that have arrived during the previous round, until few are left.
 * @throws BalsaError if the rounds do not get shorter
 */
export async function catchUpBeforeLock(source: HistorySource): Promise<void> {
  for (let [shortestMs, stalled] = [Infinity, 0]; stalled < STALLED_ROUNDS_MAX; ) {
    const ms = await source.catchUp();
    if (ms <= LAST_ROUND_MS) return;
    if (ms <= PROGRESS * shortestMs) [shortestMs, stalled] = [ms, 0];
    else stalled += 1;
  }
  throw unchanged(SLOW_REPLAY);
}

/** Takes the lock, and replays the writes that have preceded the transaction. */
export async function catchUpUnderLock(tx: Transaction, source: HistorySource): Promise<void> {
  // A read takes the lock, and waits until the earlier writes have committed.
  await tx.prepare("SELECT count(*) FROM sqlite_schema").all();
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<never>((_, reject) => {
    const fail = () => reject(unchanged(source.isReplaying ? SLOW_REPLAY : SLOW_ARCHIVE));
    timer = setTimeout(fail, LOCKED_MS_MAX);
  });
  await Promise.race([source.catchUp(), timeout]).finally(() => clearTimeout(timer));
}
