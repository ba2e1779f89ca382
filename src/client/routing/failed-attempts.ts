/**
 * Decides whether a call whose attempt has failed is retried at once, retried after a backoff, or
 * rejected.
 */

import { BalsaError, type Failure, isBalsaCode, toFailure } from "../../model/errors.ts";
import { unreachable } from "../../std/invariant.ts";
import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import type { ExecuteResponse } from "../../wire/generated/messages.ts";
import { isNotApplied } from "../../wire/result-codec.ts";
import type { Call, CallerTerms } from "../call/call.ts";
import { refusalError } from "../call/outcome.ts";
import { ReadCall } from "../call/read-call.ts";
import { NO_SPACE_RETRY_MS, pauseMs, RETRY, type RetryRule } from "../call/retry.ts";
import { NumberedCall, WriteCall } from "../call/write-call.ts";
import { publishRetry } from "../tracking/diagnostics.ts";
import { currentLink } from "./cluster-link.ts";

/**
 * Maximum number of attempts without backoff. This is enough to try a former leader and then follow
 * its redirect.
 */
const IMMEDIATE_ATTEMPTS_MAX = 3;

interface AttemptsOwner {
  dispatch(call: Call): void;
  /** Removes a call from the pending ones. */
  settle(call: Call): void;
  /** Returns whether the call has been taken over, because its database has moved. */
  followsMove(call: Call, failure: Failure): boolean;
  /** Returns whether the call will be sent again in a new session. */
  renewsSession(call: NumberedCall): boolean;
  /** See `WriteQueue.outOfOrder`. */
  outOfOrder(call: NumberedCall): void;
  /** See `Client.resolveTransaction`. */
  resolve(call: NumberedCall, terms: CallerTerms): Promise<ExecuteResponse>;
}

export class FailedAttempts {
  readonly #owner: AttemptsOwner;
  /** Calls that are backing off before a retry. */
  readonly #paused = new Set<Call>();
  #pauseTimer: NodeJS.Timeout | null = null;

  constructor(owner: AttemptsOwner) {
    this.#owner = owner;
  }

  lost(call: Call, error: BalsaError, sent: "sent" | "unsent"): void {
    if (call.settled) return;
    call.lastFailure = toFailure(error);
    if (sent === "sent") {
      call.attempts += 1;
      call.uncertain = true;
    }
    if (call.restart()) {
      publishRetry(call.observed, "request", error);
      this.#retry(call);
    } else {
      this.#owner.settle(call);
      const text = `${call.interrupted}: ${error.message}`;
      call.fail(new BalsaError("UNAVAILABLE", text, { facts: error.facts, cause: error }));
    }
  }

  refused(call: Call, failure: Failure, from: string): void {
    if (call.settled) return;
    if (call instanceof ReadCall && currentLink(call).spreader.refused(call, failure, from)) return;
    // The attempt that has failed is an earlier write's.
    if (call instanceof NumberedCall && failure.code === "OUT_OF_ORDER")
      return this.#owner.outOfOrder(call);
    call.lastFailure = failure;
    call.attempts += 1;
    if (!call.isPinned && this.#owner.followsMove(call, failure))
      return publishRetry(call.observed, "request", failure);
    const rule = ruleFor(call, failure);
    if (failure.outcome === "applied" || rule === "never" || !call.restart()) {
      if (isRepeated(call) && failure.outcome === "not-applied")
        return this.#exclude(call, failure);
      return this.reject(call, failure);
    }
    if (failure.outcome === "unknown") call.uncertain = true;
    if (rule !== "session") publishRetry(call.observed, "request", failure);
    switch (rule) {
      case "elsewhere":
      case "same":
        this.#doubt(call, failure, from);
        this.#retry(call);
        return;
      case "later":
        if (failure.code === "NO_LEADER")
          currentLink(call).router.refuted(from, call.epoch, undefined);
        this.pause(call);
        return;
      case "session":
        this.#onSessionExpired(call, failure);
        return;
      default:
        unreachable(rule);
    }
  }

  /**
   * Determines the outcome of a rejected write whose earlier attempt may still be in flight. Before
   * the error is reported, the nodes either record that the write must never be applied or return
   * the result of the earlier attempt.
   */
  #exclude(call: WriteCall, failure: Failure): void {
    const { deadline, signal, writeOptions } = call;
    const deadlineMs = deadline - performance.now();
    this.#owner.resolve(call, { deadlineMs, signal, writeOptions }).then(
      (response) => {
        if (call.settled) return;
        this.#owner.settle(call);
        if (!isNotApplied(response.result))
          return void call.receive({ kind: "execute", ...response });
        call.uncertain = false;
        call.fail(refusalError(call, failure));
      },
      (error: BalsaError) => this.reject(call, toFailure(error)),
    );
  }

  /**
   * Stops treating the node that rejected the call as the leader. A read also avoids that node on
   * its next attempt.
   */
  #doubt(call: Call, failure: Failure, from: string): void {
    currentLink(call).router.refuted(from, call.epoch, failure.facts["leader"] || undefined);
    if (call.readConsistency === null) return;
    call.avoided ??= new Set();
    call.avoided.add(from);
    // Once every node has rejected the call, back off and then try them all again.
    if (currentLink(call).router.isEachAvoided(call.avoided)) {
      call.avoided = null;
      call.attempts = Math.max(call.attempts, IMMEDIATE_ATTEMPTS_MAX + 1);
    }
  }

  #onSessionExpired(call: Call, failure: Failure): void {
    if (call instanceof NumberedCall && this.#owner.renewsSession(call)) {
      publishRetry(call.observed, "request", failure);
      return;
    }
    this.reject(call, failure);
  }

  reject(call: Call, failure: Failure): void {
    if (call.settled) return;
    this.#owner.settle(call);
    call.fail(refusalError(call, failure));
  }

  #retry(call: Call): void {
    if (call.attempts > IMMEDIATE_ATTEMPTS_MAX) this.pause(call);
    else this.#owner.dispatch(call);
  }

  pause(call: Call): void {
    this.#paused.add(call);
    if (this.#pauseTimer !== null) return;
    this.#pauseTimer = setTimeout(this.#endPause, pauseMs(performance.now() - call.startedAt));
  }

  #endPause = (): void => {
    this.#pauseTimer = null;
    const calls = [...this.#paused];
    this.#paused.clear();
    for (const call of calls) this.#owner.dispatch(call);
  };

  forget(call: Call): void {
    this.#paused.delete(call);
  }

  close(): void {
    if (this.#pauseTimer !== null) clearTimeout(this.#pauseTimer);
  }
}

/** Whether the outcome of an earlier attempt is unknown. */
function isRepeated(call: Call): call is WriteCall {
  return call instanceof WriteCall && !call.keepsNumber && call.uncertain;
}

function ruleFor(call: Call, { code }: Failure): RetryRule {
  if (code === "DATABASE_FROZEN" && call.isPinned) return "never";
  if (code === "DATABASE_REPAIRING" && call.readConsistency !== null) return "elsewhere";
  if (code !== "NO_SPACE") return isBalsaCode(code) ? RETRY[code] : "never";
  const now = performance.now();
  call.noSpaceAt ??= now;
  // Stop retrying well before the deadline, because an attempt that is cut short would have an
  // unknown outcome.
  const endsAt = Math.min(call.noSpaceAt + NO_SPACE_RETRY_MS, call.deadline - call.deadlineMs / 2);
  return now < endsAt ? RETRY[code] : "never";
}
