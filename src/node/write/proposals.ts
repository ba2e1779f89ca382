/**
 * Proposes executed writes to Raft, and answers each once its entry is committed.
 * A result that only read the writer's open transaction waits until all entries that it may have seen are committed.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import type { ExecuteOutcome } from "../../ports/engine.ts";
import type { EntryId, LogIndex, Term } from "../../raft/entry.ts";
import { DEFAULT_RAFT_OPTIONS } from "../../raft/raft.ts";
import { Deque } from "../../std/deque.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import type { Waiter } from "../read/read-gate.ts";
import { saysNothingOfData, type WriteRequest } from "../writer-driver/write-request.ts";

export interface ProposalsParts {
  readonly raft: Pick<RaftLoop, "propose" | "status">;
  readonly metrics: NodeMetrics;
  notLeader(): Failure;
  /** Admits the waiter once everything acknowledged before is known to be committed. */
  barrier(waiter: Waiter): void;
}

/** The outcome of a request that logged nothing. */
export type UnloggedOutcome = Extract<ExecuteOutcome, { kind: "answer" | "failure" | "broken" }>;

type Answer =
  | { readonly kind: "result"; readonly bytes: Uint8Array; readonly index: number }
  | { readonly kind: "failure"; readonly failure: Failure };

/** An answer that waits until the entry `at` is committed. */
interface PendingAnswer {
  readonly at: EntryId;
  /** `write`: `at` is its own entry. `read`: the last entry that it may have seen. */
  readonly kind: "write" | "read";
  readonly request: WriteRequest;
  readonly answer: Answer;
  readonly sinceMs: number;
}

/** A write of an earlier leadership. */
interface Orphan extends PendingAnswer {
  readonly lostAtMs: number;
}

/**
 * How long an orphan waits for its outcome here. This node may be cut off from the others, where the client finds the outcome
 * sooner: it sends the write again, and the new leader applies it at most once.
 */
const ORPHAN_MS_MAX = 500;

const DEPOSED =
  "the leader was deposed, and cannot reach its successor to find out whether the write was applied";
const OVERTAKEN =
  "the leader was deposed, and a snapshot has replaced the part of the log that shows whether the write was applied";
const LOST = "the leader was deposed before the request was finished; nothing was applied";
const TOO_MUCH_UNCOMMITTED = overloaded(
  "uncommittedBytes",
  DEFAULT_RAFT_OPTIONS.maxUncommittedBytes,
);

export class Proposals {
  readonly #parts: ProposalsParts;
  /** Requests of the current leadership, by log index. */
  readonly #pending = new Deque<PendingAnswer>();
  /** Writes of earlier leaderships whose entries are neither committed nor overwritten yet. */
  #orphans: Orphan[] = [];

  constructor(parts: ProposalsParts) {
    this.#parts = parts;
  }

  get pending(): number {
    return this.#pending.length + this.#orphans.length;
  }

  /** Those whose answers wait for a majority. */
  requests(): WriteRequest[] {
    const all = [...this.#orphans, ...this.#pending.toArray()];
    return all.map(({ request }) => request).filter(({ isOver }) => !isOver);
  }

  /** Proposes `payload`; the request gets `result` when it is committed. @returns its entry; null: it was refused */
  propose(request: WriteRequest, payload: Uint8Array, result: Uint8Array): EntryId | null {
    const { raft, metrics, notLeader } = this.#parts;
    const proposed = raft.propose(payload);
    if (proposed.kind !== "accepted") {
      const isFull = proposed.reason === "tooMuchUncommitted";
      request.fail(isFull ? TOO_MUCH_UNCOMMITTED : notLeader());
      return null;
    }
    const at = proposed.last;
    // Its deadline may have passed in the writer, behind a long write.
    if (request.stage !== "answered") request.stage = "proposed";
    const answer: Answer = { kind: "result", bytes: result, index: at.index };
    this.#pending.push({ at, kind: "write", request, answer, sinceMs: metrics.nowMs() });
    return at;
  }

  /** Answers a request that logged nothing. `seen`: the last entry proposed before it. */
  respond(request: WriteRequest, outcome: UnloggedOutcome, seen: EntryId): void {
    const { raft, metrics, barrier } = this.#parts;
    const answer: Answer =
      outcome.kind === "answer"
        ? // Index 0: it repeats a write whose entry is not committed yet, and so among those seen.
          { kind: "result", bytes: outcome.result, index: outcome.index || seen.index }
        : { kind: "failure", failure: outcome.failure };
    const isImmediate =
      outcome.kind === "answer" ? request.isProvisional : saysNothingOfData(outcome.failure.code);
    if (isImmediate) return give(request, answer);
    if (seen.index > raft.status().commitIndex) {
      const sinceMs = metrics.nowMs();
      return this.#pending.push({ at: seen, kind: "read", request, answer, sinceMs });
    }
    barrier({
      deadlineAtMs: request.deadlineAtMs,
      cancelled: false,
      admit: () => give(request, answer),
      refuse: (why) => request.fail(why),
    });
  }

  /** `termAt`: term of the entry that this node's log holds at a committed index; null if it was dropped. */
  committed(commitIndex: LogIndex, termAt: (index: LogIndex) => Term | null): void {
    const { metrics } = this.#parts;
    for (;;) {
      const first = this.#pending.first();
      if (first === undefined || first.at.index > commitIndex) break;
      this.#pending.shift();
      if (first.kind === "write") metrics.commits.observe(metrics.nowMs() - first.sinceMs);
      give(first.request, first.answer);
    }
    if (this.#orphans.length > 0) this.#resolveOrphans(commitIndex, termAt);
  }

  /** Once an index is committed, its term shows whether the entry there is ours. */
  #resolveOrphans(commitIndex: LogIndex, termAt: (index: LogIndex) => Term | null): void {
    const open: Orphan[] = [];
    for (const orphan of this.#orphans) {
      const { at, request, answer } = orphan;
      const term = at.index > commitIndex ? 0 : termAt(at.index);
      if (at.index > commitIndex) open.push(orphan);
      else if (term === at.term) give(request, answer);
      else if (term === null) request.fail(failure("LEADERSHIP_LOST", OVERTAKEN, "unknown"));
      else request.fail(failure("LEADERSHIP_LOST", LOST));
    }
    this.#orphans = open;
  }

  leadershipLost(): void {
    const lostAtMs = this.#parts.metrics.nowMs();
    for (const pending of this.#pending.drain()) {
      if (pending.kind === "write") this.#orphans.push({ ...pending, lostAtMs });
      else pending.request.fail(failure("LEADERSHIP_LOST", LOST));
    }
  }

  /** Fails requests whose deadline has passed. A proposed entry may still be committed: its outcome is unknown. */
  expire(nowMs: number): void {
    const isLate = ({ request }: PendingAnswer) => request.deadlineAtMs <= nowMs;
    const expired: PendingAnswer[] = this.#orphans.filter(isLate);
    this.#orphans = this.#orphans.filter((orphan) => !isLate(orphan));
    expired.push(...this.#pending.filter((pending) => !isLate(pending)));
    const message = "the deadline passed while waiting for a majority of the nodes";
    for (const pending of expired) failUnresolved(pending, "DEADLINE_EXCEEDED", message);
    const isAbandoned = ({ lostAtMs }: Orphan) => nowMs - lostAtMs >= ORPHAN_MS_MAX;
    const abandoned = this.#orphans.filter(isAbandoned);
    this.#orphans = this.#orphans.filter((orphan) => !isAbandoned(orphan));
    for (const orphan of abandoned) failUnresolved(orphan, "LEADERSHIP_LOST", DEPOSED);
  }

  /** The node stops: fails all requests. */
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

function give(request: WriteRequest, answer: Answer): void {
  if (answer.kind === "result") request.done(answer.bytes, answer.index);
  else request.fail(answer.failure);
}
