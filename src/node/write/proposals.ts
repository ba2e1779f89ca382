/**
 * Proposes executed writes to Raft, and answers each one when its entry is committed.
 * If a request only read data in the writer, its result is held back until every entry it may have
 * seen is committed.
 */

import { type Failure, failure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import type { ExecuteOutcome } from "../../ports/engine.ts";
import type { EntryId, LogIndex, Term } from "../../raft/entry.ts";
import { DEFAULT_RAFT_OPTIONS } from "../../raft/raft.ts";
import { Deque } from "../../std/deque.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import type { Waiter } from "../read/read-gate.ts";
import type { WriteRequest } from "../writer-driver/write-request.ts";
import { Chain } from "./chain.ts";

export interface ProposalsParts {
  readonly raft: Pick<RaftLoop, "propose" | "status">;
  readonly metrics: NodeMetrics;
  notLeader(): Failure;
  /** See `DatabaseRepair.handleFailure`. */
  handleFailure?(why: Failure): Failure;
  /** Admits the waiter once all previously acknowledged writes are known to be committed. */
  barrier(waiter: Waiter): void;
}

/** The outcome of a request that produced no log entry. */
export type UnloggedOutcome = Extract<ExecuteOutcome, { kind: "answer" | "failure" | "broken" }>;

type Answer =
  | { readonly kind: "result"; readonly bytes: Uint8Array; readonly index: number }
  | { readonly kind: "failure"; readonly failure: Failure };

/** A response that is held back until the entry `at` is committed. */
interface PendingAnswer {
  readonly at: EntryId;
  /**
   * For a `write`, `at` is the request's own entry. For a `read`, it is the last entry that the
   * request may have seen.
   */
  readonly kind: "write" | "read";
  readonly request: WriteRequest;
  readonly answer: Answer;
  readonly sinceMs: number;
  /**
   * For a `read`, the end of the log when it was executed. Only the commit of a later entry proves
   * that this node still led.
   */
  readonly lastIndex?: LogIndex;
}

/** A write that this node proposed before it lost leadership. */
interface Orphan extends PendingAnswer {
  readonly lostAtMs: number;
}

/**
 * How long an orphaned write waits for its outcome on this node.
 * The node may be partitioned, so the client learns the outcome sooner by retrying on the new
 * leader, which deduplicates it.
 */
const ORPHAN_MS_MAX = 500;

const LEADER_UNREACHABLE =
  "the node lost leadership and cannot reach the new leader to determine whether the write was applied";
const LOG_REPLACED =
  "the node lost leadership and cannot determine whether the write was applied, because a snapshot replaced its log";
const NOT_APPLIED = "the node lost leadership before the request completed; nothing was applied";
const TOO_MUCH_UNCOMMITTED = overloaded(
  "uncommittedBytes",
  DEFAULT_RAFT_OPTIONS.maxUncommittedBytes,
);

/**
 * Errors that reveal nothing about uncommitted data, and can therefore be returned without waiting
 * for a commit. REFUSED is not among them: it can depend on the schema, or stand for a constraint
 * violation (conflict-fail.ts).
 */
const DATA_INDEPENDENT = new Set([
  "INVALID_ARGUMENT",
  "NO_LEADER",
  "NO_SPACE",
  "TRANSACTION_ABORTED",
]);

function isDataIndependent({ code }: Failure, { isCall }: WriteRequest): boolean {
  // Any error of a procedure may depend on the data that it has read.
  return code === "OUT_OF_ORDER" || (DATA_INDEPENDENT.has(code) && !isCall);
}

/**
 * The log index of a result that does not wait for Raft. The entries that it has seen may never
 * commit, and a client that knew their index would wait for it in its session reads.
 */
export const UNCOMMITTED = 0;

export class Proposals {
  readonly #parts: ProposalsParts;
  /** Pending answers of the current term, ordered by log index. */
  readonly #pending = new Deque<PendingAnswer>();
  /** Writes from earlier terms whose entries have not been committed or overwritten yet. */
  #orphans: Orphan[] = [];

  constructor(parts: ProposalsParts) {
    this.#parts = parts;
  }

  /** Lists the requests that are waiting for a majority. */
  requests(): WriteRequest[] {
    const all = [...this.#orphans, ...this.#pending.toArray()];
    return all.map(({ request }) => request).filter(({ isOver }) => !isOver);
  }

  /**
   * Proposes `payload`, and answers the request with `result` once it is committed. Returns null if
   * Raft refuses the entry.
   */
  propose(request: WriteRequest, payload: Uint8Array, result: Uint8Array): EntryId | null {
    const { raft, notLeader } = this.#parts;
    const proposed = raft.propose(payload);
    if (proposed.kind !== "accepted") {
      const isFull = proposed.reason === "tooMuchUncommitted";
      request.fail(isFull ? TOO_MUCH_UNCOMMITTED : notLeader());
      return null;
    }
    this.await(request, proposed.last, result);
    return proposed.last;
  }

  /** Returns a chain that has not proposed anything yet. Call `await` with its last entry. */
  chain(payloads: readonly Uint8Array[]): Chain {
    return new Chain(this.#parts.raft, payloads);
  }

  /** Answers the request with `result` once the entry that has just been proposed is committed. */
  await(request: WriteRequest, at: EntryId, result: Uint8Array): void {
    const { metrics } = this.#parts;
    // The request may already have timed out in the writer, behind a long write.
    if (request.stage !== "answered") request.stage = "proposed";
    const answer: Answer = { kind: "result", bytes: result, index: at.index };
    this.#pending.push({ at, kind: "write", request, answer, sinceMs: metrics.nowMs() });
  }

  /**
   * Answers a request that produced no log entry. `seen` is the last entry that was proposed before
   * it.
   */
  respond(request: WriteRequest, outcome: UnloggedOutcome, seen: EntryId): void {
    const { raft, metrics } = this.#parts;
    if (outcome.kind === "answer" && request.isProvisional)
      return request.done(outcome.result, UNCOMMITTED);
    const answer: Answer =
      outcome.kind === "answer"
        ? // Index 0 marks a duplicate of a write that is not committed yet, so its entry is at or before `seen`.
          { kind: "result", bytes: outcome.result, index: outcome.index || seen.index }
        : {
            kind: "failure",
            failure: this.#parts.handleFailure?.(outcome.failure) ?? outcome.failure,
          };
    if (outcome.kind !== "answer" && isDataIndependent(outcome.failure, request))
      return deliver(request, answer);
    const { commitIndex, lastIndex } = raft.status();
    if (seen.index <= commitIndex) return this.#confirmLeadership(request, answer, seen.term);
    const sinceMs = metrics.nowMs();
    this.#pending.push({ at: seen, kind: "read", request, answer, sinceMs, lastIndex });
  }

  /**
   * Delivers an answer without a log entry, once no other leader can have committed a write that
   * the request missed. The barrier also admits waiters on a follower, so it proves this only if
   * the node still leads in the request's `term`.
   */
  #confirmLeadership(request: WriteRequest, answer: Answer, term: Term): void {
    this.#parts.barrier({
      deadlineAtMs: request.deadlineAtMs,
      cancelled: false,
      admit: () => {
        const { role, currentTerm } = this.#parts.raft.status();
        if (role === "leader" && currentTerm === term) deliver(request, answer);
        else request.fail(failure("LEADERSHIP_LOST", NOT_APPLIED));
      },
      refuse: (error) => request.fail(error),
    });
  }

  /**
   * Answers all requests up to `commitIndex`. `termAt` returns the term of a committed entry, or
   * null if it was compacted.
   */
  committed(commitIndex: LogIndex, termAt: (index: LogIndex) => Term | null): void {
    const { metrics } = this.#parts;
    for (;;) {
      const first = this.#pending.first();
      if (first === undefined || first.at.index > commitIndex) break;
      this.#pending.shift();
      if (first.kind === "write") metrics.commits.observe(metrics.nowMs() - first.sinceMs);
      if (commitIndex > (first.lastIndex ?? 0)) deliver(first.request, first.answer);
      else this.#confirmLeadership(first.request, first.answer, first.at.term);
    }
    if (this.#orphans.length > 0) this.#resolveOrphans(commitIndex, termAt);
  }

  /**
   * Resolves orphaned writes whose index is committed. The term at that index shows whether the
   * write's entry survived.
   */
  #resolveOrphans(commitIndex: LogIndex, termAt: (index: LogIndex) => Term | null): void {
    const unresolved: Orphan[] = [];
    for (const orphan of this.#orphans) {
      const { at, request, answer } = orphan;
      const term = at.index > commitIndex ? 0 : termAt(at.index);
      if (at.index > commitIndex) unresolved.push(orphan);
      else if (term === at.term) deliver(request, answer);
      else if (term === null) request.fail(failure("LEADERSHIP_LOST", LOG_REPLACED, "unknown"));
      else request.fail(failure("LEADERSHIP_LOST", NOT_APPLIED));
    }
    this.#orphans = unresolved;
  }

  leadershipLost(): void {
    const lostAtMs = this.#parts.metrics.nowMs();
    for (const pending of this.#pending.drain()) {
      if (pending.kind === "write") this.#orphans.push({ ...pending, lostAtMs });
      else pending.request.fail(failure("LEADERSHIP_LOST", NOT_APPLIED));
    }
  }

  /**
   * Fails requests whose deadline has passed. The outcome of a write is unknown, because its entry
   * may still be committed.
   */
  expire(nowMs: number): void {
    const isExpired = ({ request }: PendingAnswer) => request.deadlineAtMs <= nowMs;
    const expired: PendingAnswer[] = this.#orphans.filter(isExpired);
    this.#orphans = this.#orphans.filter((orphan) => !isExpired(orphan));
    expired.push(...this.#pending.removeWhere(isExpired));
    const message = "the deadline passed while waiting for a majority of the nodes";
    for (const pending of expired) failUnresolved(pending, "DEADLINE_EXCEEDED", message);
    const isAbandoned = ({ lostAtMs }: Orphan) => nowMs - lostAtMs >= ORPHAN_MS_MAX;
    const abandoned = this.#orphans.filter(isAbandoned);
    this.#orphans = this.#orphans.filter((orphan) => !isAbandoned(orphan));
    for (const orphan of abandoned) failUnresolved(orphan, "LEADERSHIP_LOST", LEADER_UNREACHABLE);
  }

  /** Fails all pending requests because the node is stopping. */
  abandon(code: "CLOSED" | "NOT_SERVING", message: string): void {
    const all = [...this.#orphans, ...this.#pending.drain()];
    this.#orphans = [];
    for (const pending of all) failUnresolved(pending, code, message);
  }
}

function failUnresolved(
  { request, kind }: PendingAnswer,
  code: "DEADLINE_EXCEEDED" | "LEADERSHIP_LOST" | "CLOSED" | "NOT_SERVING",
  message: string,
): void {
  request.fail(failure(code, message, kind === "write" ? "unknown" : "not-applied"));
}

function deliver(request: WriteRequest, answer: Answer): void {
  if (answer.kind === "result") request.done(answer.bytes, answer.index);
  else request.fail(answer.failure);
}
