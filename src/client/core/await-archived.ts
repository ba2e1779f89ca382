/** Waits until a cluster's archive contains a given log entry. */

import { BalsaError } from "../../model/errors.ts";
import { performance, setTimeout } from "../../std/timers.ts";
import { onAbort } from "../call/on-abort.ts";
import { pauseMs, RETRY } from "../call/retry.ts";
import type { Router } from "../routing/router.ts";

/**
 * A timeout can fire this much too early, because gRPC rounds its deadline and timers use a cached
 * time.
 */
const EARLY_MS = 10;

type Known = "members" | "leaderAddress" | "isIndirect";

export interface ArchivedCall {
  readonly index: number;
  readonly database: string;
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
}

/**
 * Tries each node in turn, because some nodes may be unable to reach the archive.
 *
 * @throws BalsaError DEADLINE_EXCEEDED with the last reason, CANCELLED, or any error that is not
 *   retryable
 */
export async function awaitArchived(
  router: Pick<Router, Known | "connect" | "conflict" | "redial">,
  { index, database, deadlineMs, signal }: ArchivedCall,
  isClosed: () => boolean,
): Promise<void> {
  const beganAt = performance.now();
  const leftMs = (): number => beganAt + deadlineMs - performance.now();
  let last: BalsaError | null = null;
  while (leftMs() >= 1) {
    const addresses = inOrder(router);
    for (const [at, address] of addresses.entries()) {
      // Leave time for the remaining nodes.
      const timeoutMs = leftMs() / (addresses.length - at);
      if (timeoutMs < 1) break;
      const silentAt = performance.now() + timeoutMs - EARLY_MS;
      const error = await answerOf((done) => {
        router.connect(address).archive(index, database, timeoutMs, (failed) => done(failed));
      }, signal);
      if (error === null) return;
      if (isClosed()) throw new BalsaError("CLOSED", "the client was closed");
      if (router.conflict !== null) throw router.conflict;
      const isFinal = RETRY[error.code] === "never" && error.code !== "DEADLINE_EXCEEDED";
      if (isFinal) throw error;
      // An error from a node is more informative than a later node's timeout.
      if (last === null || performance.now() < silentAt) last = error;
      router.redial(address);
    }
    const pause = Math.max(0, Math.min(pauseMs(performance.now() - beganAt), leftMs()));
    await answerOf((done) => void setTimeout(() => done(null), pause), signal);
  }
  const why = last === null ? "" : `: ${last.message}`;
  const message = `the archive did not contain entry ${index} after ${deadlineMs} ms${why}`;
  const facts = last === null ? {} : { ...last.facts, last: last.code };
  throw new BalsaError("DEADLINE_EXCEEDED", message, { facts });
}

/**
 * Orders the nodes identically for all clients, so that they share uploads. The leader is last
 * because it is the busiest.
 */
function inOrder({ members, leaderAddress, isIndirect }: Pick<Router, Known>): string[] {
  if (isIndirect) {
    // A load balancer may choose a different node each time.
    const ready = members.filter(({ connection }) => connection?.isReady === true);
    return [...ready, ...ready, ...ready].map(({ address }) => address);
  }
  const addresses = members.map(({ address }) => address).sort();
  const isLeader = (address: string): number => Number(address === leaderAddress);
  return addresses.sort((one, other) => isLeader(one) - isLeader(other));
}

/** @throws BalsaError CANCELLED */
function answerOf(
  start: (done: (error: BalsaError | null) => void) => void,
  signal: AbortSignal | undefined,
): Promise<BalsaError | null> {
  return new Promise((resolve, reject) => {
    const cancel = (): void => {
      const options = { cause: signal?.reason };
      reject(new BalsaError("CANCELLED", "the call was cancelled", options));
    };
    if (signal?.aborted === true) return cancel();
    const forget = signal === undefined ? () => {} : onAbort(signal, cancel);
    start((error) => {
      forget();
      resolve(error);
    });
  });
}
