/**
 * Compares each database across all nodes (docs/decisions/repair.md#content-check).
 *
 * A check consists of rounds, each for a few databases. The leader begins them once a day, and
 * whenever `balsa verify` requests one.
 *
 * 1. The leader pauses writes, logs the start of the round, and takes its snapshots.
 * 2. Each follower takes its own snapshots just before it applies that entry.
 * 3. Each node reads them in a separate process, and sends each database's digest to the voters.
 * 4. A node whose digest differs from the majority's fetches that database from the majority. If
 *    the majority rests on copies of one file, an administrator must choose.
 * 5. The leader logs the confirmed digests, so that a restored copy can be compared with them.
 *
 * Rounds are not persisted, so a node that restarts skips the current one.
 */

import { CATALOG, CATALOG_ID } from "../../model/databases.ts";
import { type Failure, failure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import { type Problem, problem } from "../../model/problems.ts";
import { ANONYMOUS } from "../../model/users.ts";
import type { ContentCodec, ContentStep } from "../../ports/engine.ts";
import type { BeginCall, BeginCheckSink } from "../../ports/node-service.ts";
import type { DigestScope } from "../../ports/snapshot.ts";
import type { Entry, EntryId, LogIndex, NodeId } from "../../raft/entry.ts";
import type { CheckResultResponse, ContentReport } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { Writes } from "../write/writes.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import {
  CheckRound,
  type CheckRoundParts,
  NO_RESULT,
  type RoundEvents,
  type RoundScope,
} from "./check-round.ts";
import type { ConfirmedCopies } from "./findings.ts";

export interface ContentCheckParts extends CheckRoundParts {
  readonly confirmedCopies?: ConfirmedCopies | undefined;
  readonly contents: ContentCodec;
  /** Interval between the checks that this node begins as leader, or 0 to disable them. */
  readonly contentCheckMs: number;
  clusterId(): string | null;
  /** The index at which this node last fetched a file from another node, or 0 if it never has. */
  fetchedIndex(): LogIndex;
  readonly raft: Pick<RaftLoop, "status" | "propose">;
  readonly writes: Pick<Writes, "begin">;
  readonly driver: Pick<WriterDriver, "applied">;
  /** Returns why this node cannot begin a round now, or null if it can. */
  refuseCheck(): Failure | null;
  /** Resumes applying the entries that `admit` held back. */
  resumeApplying(): void;
}

/**
 * Time limit for taking the snapshots, while a leader pauses writes or a follower stops applying.
 */
const HOLD_MS_MAX = 2_000;
/** Time limit for the leader to start its process, and to wait for earlier writes. */
const BEGIN_MS_MAX = 60_000;
/** A round that could not begin is retried after this fraction of the interval. */
const RETRY_FRACTION = 1 / 24;
/** The interval between two rounds of the daily check. Each round pauses writes briefly. */
const ROUND_MS = 5_000;
/** Maximum number of rounds that a node reads at the same time. */
const READING_MAX = 2;
/**
 * Rounds are kept after they have been read, because the digests of other nodes may arrive later.
 * The daily check does not wait for them, so all of its rounds for 16,000 databases are kept.
 */
const ROUNDS_KEPT = { daily: 256, requested: 8 };
/** A status names at most this many skipped databases. */
const PROBLEMS_MAX = 10;

/** An empty transaction that blocks all other writes while it is open. */
const HOLD: BeginCall = {
  batch: new Uint8Array(0),
  session: 0,
  sequence: 0,
  acknowledgedThrough: 0,
  timeoutMs: 0,
  idleMs: HOLD_MS_MAX,
  totalMs: HOLD_MS_MAX,
  readOnly: false,
  consistency: "linearizable",
  atLeast: 0,
  maxStalenessMs: 0,
  user: ANONYMOUS,
  writeOptions: { database: CATALOG },
};

export class ContentCheck {
  readonly #parts: ContentCheckParts;
  /** The monotonic time at which the next daily check is due, or null if none is scheduled yet. */
  #dueAtMs: number | null = null;
  /** The daily check's latest round once it has been read, and when the next one is due. */
  #previous: { readonly round: CheckRound; dueAtMs: number } | null = null;
  /** The lowest id that another node has left for later, until a daily round begins there. */
  #postponed = Number.POSITIVE_INFINITY;
  /** The latest rounds, oldest first. */
  readonly #rounds: CheckRound[] = [];
  /** The index of the latest round whose digests have been logged. */
  #logged: LogIndex = 0;
  /** For each database that its latest round has skipped, a line with the reason. */
  readonly #unchecked = new Map<number, string>();
  /** See `ConfirmedCopies`. */
  #confirmedCopies: ReadonlyMap<number, LogIndex>;

  constructor(parts: ContentCheckParts) {
    this.#parts = parts;
    this.#confirmedCopies = parts.confirmedCopies?.entries ?? new Map();
  }

  /** Ends the votes on the old files after they have been replaced with another node's. */
  replaced(): void {
    for (const round of this.#rounds)
      if (!round.isDecided) round.skip("its files have been replaced");
    if (this.#confirmedCopies.size > 0) this.#storeConfirmed(new Map());
  }

  problems(): Problem[] {
    return [...this.#unchecked.values()].slice(0, PROBLEMS_MAX).map((line) => {
      const message = `in the content check on node ${this.#parts.id}, ${line}`;
      const fix = "run balsa verify at a quiet time, or simplify or replace the database";
      return problem("DATABASE_UNCHECKED", message, fix);
    });
  }

  /** Begins a round for `balsa verify`. */
  request({ from, deep }: DigestScope, sink: BeginCheckSink): void {
    const isBusy = this.#reading().length >= READING_MAX;
    const refusal =
      this.#parts.refuseCheck() ?? (isBusy ? overloaded("comparisons", READING_MAX) : null);
    if (refusal === null) this.#lead({ from, deep, isRequested: true }, sink);
    else sink.failed(refusal);
  }

  /** Returns this node's progress or result in the round that began with this entry. */
  result(at: EntryId): CheckResultResponse {
    const round = this.#find(at);
    if (round !== undefined) return round.result();
    if (this.#parts.driver.applied < at.index)
      return { ...NO_RESULT, reason: `it has not reached log entry ${at.index}` };
    const reason = "it has restarted or fetched a snapshot, or the leader has changed";
    return { ...NO_RESULT, state: "skipped", reason };
  }

  /** Handles digests from another node. A node that reaches the round later asks for them again. */
  received(from: NodeId, report: ContentReport): void {
    const round = this.#find(report);
    const next = round?.next;
    round?.received(from, report);
    // The report of a slow node can arrive after the following round has begun.
    if (round?.isDaily === true && round.next !== undefined && round.next !== next)
      this.#postponed = Math.min(this.#postponed, round.next);
  }

  /** Must be called periodically. */
  sweep(): void {
    const { environment, contentCheckMs, raft, refuseCheck } = this.#parts;
    const nowMs = environment.monotonicMs();
    for (const round of this.#rounds) round.sweep();
    if (raft.status().role === "leader") {
      this.#held?.skip("it has become the leader");
      this.#log();
    }
    if (contentCheckMs === 0) return;
    this.#dueAtMs ??= this.#nextAfter(0);
    const from = Math.min(this.#previous?.round.next ?? Number.POSITIVE_INFINITY, this.#postponed);
    const previous = Number.isFinite(from) ? this.#previous : null;
    if (nowMs < (previous?.dueAtMs ?? this.#dueAtMs)) return;
    if (this.#reading().length > 0 || refuseCheck() !== null) return;
    const retryAtMs = nowMs + contentCheckMs * RETRY_FRACTION;
    if (previous === null) this.#dueAtMs = retryAtMs;
    else previous.dueAtMs = retryAtMs;
    const scope = { from: previous === null ? CATALOG_ID : from, deep: false, isRequested: false };
    this.#lead(scope, { done() {}, failed() {} });
  }

  /**
   * Returns the time of the next check. It is derived from the cluster id, so that clusters on one
   * machine are staggered.
   */
  #nextAfter(delayMs: number): number {
    const { environment, contentCheckMs: intervalMs, clusterId } = this.#parts;
    const offsetMs = (Number.parseInt(clusterId()?.slice(0, 8) ?? "0", 16) / 2 ** 32) * intervalMs;
    const sinceMs = (environment.wallMs() + delayMs - offsetMs) % intervalMs;
    return environment.monotonicMs() + delayMs + intervalMs - sinceMs;
  }

  #find(at: EntryId): CheckRound | undefined {
    return this.#rounds.find((round) => round.is(at));
  }

  #reading(): CheckRound[] {
    return this.#rounds.filter(({ isReading }) => isReading);
  }

  /** The round for whose snapshots this node has stopped applying entries. */
  get #held(): CheckRound | undefined {
    return this.#rounds.find(({ isOpening, isInitiator }) => isOpening && !isInitiator);
  }

  // --- taking the snapshots ----------------------------------------------------------------------

  #lead(scope: RoundScope, sink: BeginCheckSink): void {
    const { writes, raft, contents, environment } = this.#parts;
    const timer = environment.after(BEGIN_MS_MAX, () => round.skip("it took too long to begin"));
    let hold: { cancel(): void } | undefined;
    const opened = () => {
      const result = raft.propose(contents.encode({ index: 0, digest: "", ...scope }));
      if (result.kind === "refused") return round.skip("it could not log the start of the check");
      this.#began(round, result.last, scope);
      round.open();
    };
    const round = this.#add(scope, {
      ready: () => {
        // `failed` is also called when `resume` ends the transaction.
        const failed = ({ message }: Failure) => round.isOpening && round.skip(message);
        hold = writes.begin(HOLD, { opened, failed });
      },
      resume: () => {
        timer.cancel();
        hold?.cancel();
        if (round.at.index > 0) return sink.done(round.at);
        const message = `the leader cannot begin the comparison: ${round.result().reason}`;
        sink.failed(this.#parts.refuseCheck() ?? failure("UNAVAILABLE", message));
      },
    });
    round.isInitiator = true;
    round.start();
  }

  /**
   * Returns how many of these entries may be applied now, or 0 while snapshots are being taken.
   * Entries that precede the start of a round are applied as a separate batch.
   */
  admit(entries: readonly Entry[]): number {
    const { contents } = this.#parts;
    for (let count = 0; count < entries.length; count += 1) {
      const entry = entries[count] as Entry;
      const step = contents.read(entry);
      if (step === null) continue;
      if (step.index > 0) {
        this.#logged = step.index;
        continue;
      }
      const isNew = this.#find(entry) === undefined;
      if (isNew && count === 0) this.#follow(entry, step);
      if (this.#held !== undefined || (isNew && count > 0)) return count;
    }
    return entries.length;
  }

  #follow(entry: Entry, step: ContentStep): void {
    const { raft, environment, resumeApplying } = this.#parts;
    const { from = CATALOG_ID, deep = false, isRequested = false } = step;
    const scope = { from, deep, isRequested };
    // A new leader must not pause, because it executes no requests until it has applied all
    // entries.
    if (raft.status().role === "leader") {
      const skipped = this.#add(scope, { ready() {}, resume() {} });
      this.#began(skipped, entry, scope);
      return skipped.skip("it has become the leader");
    }
    const timer = environment.after(HOLD_MS_MAX, () =>
      round.skip(`it took longer than ${HOLD_MS_MAX} ms to take its snapshots`),
    );
    const round = this.#add(scope, {
      ready: () => round.open(),
      resume: () => {
        timer.cancel();
        resumeApplying();
      },
    });
    this.#began(round, entry, scope);
    round.start();
  }

  /** Creates a round, and makes room for it. */
  #add(scope: RoundScope, events: Pick<RoundEvents, "ready" | "resume">): CheckRound {
    const reading = this.#reading();
    if (reading.length >= READING_MAX) reading[0]?.skip("later rounds have begun");
    const kept = this.#rounds.filter((one) => !one.isReading && one.isDaily !== scope.isRequested);
    const unused = kept.at(-ROUNDS_KEPT[scope.isRequested ? "requested" : "daily"]);
    if (unused !== undefined) this.#rounds.splice(this.#rounds.indexOf(unused), 1);
    const read = (next: number | undefined) => this.#read(round, scope, next);
    const round: CheckRound = new CheckRound(this.#parts, scope, {
      ...events,
      read,
      isCopy: (id) => this.#isCopy(id),
      unanimous: (ids) => this.#confirm(ids, round.at.index),
    });
    this.#rounds.push(round);
    return round;
  }

  #isCopy(id: number): boolean {
    const fetched = this.#parts.fetchedIndex();
    // The catalog is left out, because a tie would halt all nodes.
    return id !== CATALOG_ID && fetched > 0 && this.#confirmedCopies.get(id) !== fetched;
  }

  /** Confirms the copies among these databases, unless a file was fetched after the round began. */
  #confirm(ids: readonly number[], roundIndex: LogIndex): void {
    const fetched = this.#parts.fetchedIndex();
    const copies = ids.filter((id) => this.#isCopy(id));
    if (copies.length === 0 || fetched >= roundIndex) return;
    const confirmed = new Map([...this.#confirmedCopies].filter(([, index]) => index === fetched));
    for (const id of copies) confirmed.set(id, fetched);
    this.#storeConfirmed(confirmed);
  }

  #storeConfirmed(confirmed: ReadonlyMap<number, LogIndex>): void {
    this.#confirmedCopies = confirmed;
    this.#parts.confirmedCopies?.replace(confirmed);
  }

  #began(round: CheckRound, { index, term }: EntryId, { from, isRequested }: RoundScope): void {
    const { contentCheckMs } = this.#parts;
    round.at = { index, term };
    if (isRequested || contentCheckMs === 0) return;
    if (from <= this.#postponed) this.#postponed = Number.POSITIVE_INFINITY;
    this.#previous = null;
    this.#dueAtMs = this.#nextAfter(contentCheckMs / 2);
  }

  #read(round: CheckRound, { from, isRequested }: RoundScope, next: number | undefined): void {
    const { environment, contentCheckMs } = this.#parts;
    for (const id of this.#unchecked.keys())
      if (id >= from && id < (next ?? Number.POSITIVE_INFINITY)) this.#unchecked.delete(id);
    for (const [id, line] of round.unchecked) this.#unchecked.set(id, line);
    if (isRequested) return;
    const dueAtMs = environment.monotonicMs() + Math.min(ROUND_MS, contentCheckMs);
    this.#previous = { round, dueAtMs };
  }

  /** Logs the digests of the latest round, because a restore keeps only that round's snapshots. */
  #log(): void {
    const { contents, raft } = this.#parts;
    const round = this.#rounds.at(-1);
    if (round === undefined || !round.isDecided || this.#logged >= round.at.index) return;
    const [{ index }, confirmed] = [round.at, round.confirmed()];
    if (confirmed.length === 0) return;
    const digest = JSON.stringify(Object.fromEntries(confirmed));
    if (raft.propose(contents.encode({ index, digest })).kind === "accepted") this.#logged = index;
  }
}

/**
 * Returns why a leader that accepts writes cannot begin a round, or null if it can.
 * @param isUniform whether all voters run the cluster's version. Other digests could cause a repair
 */
export function refuseCheck(isDiskLow: boolean, isUniform: boolean): Failure | null {
  if (!isDiskLow && isUniform) return null;
  const why = isDiskLow
    ? "the leader's disk is almost full: free some space"
    : "not all voters run the cluster's engine version: finish the upgrade";
  return failure("REFUSED", `the nodes cannot be compared, because ${why}`);
}
