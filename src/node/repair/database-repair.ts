/**
 * Decides how to repair the databases that this node has quarantined
 * (docs/decisions/repair.md#deciding-which-copy-is-right).
 *
 * The node asks the other members about each one, and fetches it from one that has it in service.
 * If an entry had other effects here than on its leader, the voters' answers first decide which
 * side is wrong.
 */

import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { type Problem, problem, runbookOf } from "../../model/problems.ts";
import {
  databaseBroken,
  type Quarantine,
  type QuarantineRequest,
  remedyOf,
} from "../../model/quarantine.ts";
import type { DatabaseHealth, RepairJob, VerdictCodec } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { DatabaseChecker, SnapshotFetcher } from "../../ports/snapshot.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import { isSingleton, isVoter, memberIds, voterIds } from "../../raft/quorum.ts";
import { backoffMs } from "../../std/backoff.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import {
  AS_LOGGED,
  countVotes,
  FindingPoll,
  type FindingPollParts,
  keyOf,
  LONG_MS,
  type OwnFinding,
  pollIntervalMs,
} from "./findings.ts";

export interface DatabaseRepairParts extends FindingPollParts {
  readonly logger: Logger;
  readonly verdicts: VerdictCodec;
  readonly fetcher: Pick<SnapshotFetcher, "fetchDatabase">;
  readonly checker: DatabaseChecker | undefined;
  readonly raft: Pick<RaftLoop, "status" | "propose">;
  readonly driver: Pick<WriterDriver, "applied" | "quarantine" | "repair" | "reapply" | "expedite">;
  /** Whether the node as a whole is serving. */
  isServing(): boolean;
  /**
   * The index at which this node last fetched all databases. It did not apply the earlier entries
   * itself.
   */
  originIndex(): LogIndex;
  handOver(to: NodeId): void;
  /** See `Engine.allowChecksums`. */
  allowsChecksums?(): boolean;
}

/** A quarantined database. */
interface Outage {
  quarantine: Quarantine;
  /** The entry that the voters are asked about. Their copies must have reached it. */
  readonly index: LogIndex;
  readonly sinceMs: number;
  /** Whether the database has been repaired recently, so that a statement may be the cause. */
  readonly isRecurring: boolean;
  askedAtMs: number;
  /** When the next repair may start. */
  dueAtMs: number;
  failures: number;
  /** How often the node has tried its own file again. */
  retries: number;
  /** Why the last repair failed, or null. */
  lastError: string | null;
}

/** The only repair in progress. */
type Attempt = { readonly outage: Outage; readonly number: number } & (
  | { readonly stage: "checking" | "writing" }
  | {
      readonly stage: "fetching";
      readonly source: NodeId;
      offeredAtMs: number | null;
      cancel(): void;
    }
  /** The copy has entries that this node has not applied yet. */
  | {
      readonly stage: "waiting";
      readonly index: LogIndex;
      readonly job: Pick<RepairJob, "copy" | "isDisputed">;
    }
);

type Plan =
  | { readonly kind: "fetch"; readonly sources: readonly NodeId[]; readonly isDisputed: boolean }
  /** Answers or a verdict are still to come. */
  | { readonly kind: "wait" }
  /** No node has a copy that this node could take. */
  | { readonly kind: "none" };

/** Maximum number of databases that one sweep asks about. */
const QUESTIONS_MAX = 16;
const DELAY_MS_MIN = 250;
const DELAY_MS_MAX = 30_000;
/** A database that fails again within this time after its repair is repaired with a backoff. */
const RECURRENCE_MS = 600_000;
/**
 * Without a healthy node, the own file is tried again this often. Each attempt may crash the
 * writer.
 */
const RETRIES_MAX = 3;
/**
 * A leader that has not handed over at once does so if it has not installed an intact copy this
 * long after a node has offered it. The pause between two attempts also begins at this value.
 */
const HAND_OVER_MS = 2_000;
/** A status names at most this many databases for each problem. */
const PROBLEMS_MAX = 10;

export class DatabaseRepair {
  readonly #parts: DatabaseRepairParts;
  #health: DatabaseHealth = { quarantined: [], setAside: [], rebuiltIndex: 0 };
  /** By id, and ordered by the time of their last question. */
  readonly #outages = new Map<number, Outage>();
  readonly #poll: FindingPoll;
  /** The databases that were repaired recently, by id. */
  readonly #repaired = new Map<
    number,
    { readonly atMs: number; readonly failures: number; readonly retries: number }
  >();
  /** The entry and term of the last verdict that this node has proposed, by database id. */
  readonly #proposed = new Map<number, string>();
  #attempt: Attempt | null = null;
  #attempts = 0;
  /** The attempts to hand over since all databases were in service. Each one pauses all writes. */
  #handOvers = { count: 0, dueAtMs: 0 };

  constructor(parts: DatabaseRepairParts) {
    this.#parts = parts;
    this.#poll = new FindingPoll(parts, (database, index) => this.#ownFinding(database, index));
  }

  get rebuilt(): Pick<DatabaseHealth, "rebuiltIndex" | "rebuiltId"> {
    return this.#health;
  }

  /** See `DatabaseHealth`. */
  get fetchedIndex(): LogIndex {
    return this.#health.fetchedIndex ?? 0;
  }

  get imageCount(): number {
    return this.#health.imageCount ?? 0;
  }

  /** See `RaftMessages.held_images`. */
  get heldImages(): number | undefined {
    return this.isRepairing ? undefined : this.#health.imageCount;
  }

  /** Whether a database is out of service, not counting those that no node can supply. */
  get isRepairing(): boolean {
    for (const outage of this.#outages.values()) if (!this.#isBroken(outage)) return true;
    return false;
  }

  isQuarantined(id: number): boolean {
    return this.#health.quarantined.some((one) => one.id === id);
  }

  get #nowMs(): number {
    return this.#parts.environment.monotonicMs();
  }

  // --- events from the writer and the readers ----------------------------------------------------

  changed(health: DatabaseHealth): void {
    const { logger } = this.#parts;
    this.#health = health;
    const listed = new Map(health.quarantined.map((each) => [each.id, each]));
    for (const [id, outage] of this.#outages) {
      const { quarantine, failures, retries } = outage;
      const now = listed.get(id);
      if (now?.generation === quarantine.generation && now.reason === quarantine.reason) continue;
      if (now === undefined)
        logger.info({ database: quarantine.name }, "the database is no longer quarantined");
      this.#outages.delete(id);
      this.#repaired.set(id, { atMs: this.#nowMs, failures: failures + 1, retries });
      if (this.#attempt?.outage === outage) this.stop();
    }
    if (this.#outages.size === 0) this.#handOvers = { count: 0, dueAtMs: 0 };
    for (const quarantine of health.quarantined) {
      const outage = this.#outages.get(quarantine.id) ?? this.#admit(quarantine);
      const { failedRepair } = quarantine;
      outage.quarantine = quarantine;
      if (failedRepair !== undefined) this.#failed(failedRepair.attempt, failedRepair.reason);
    }
  }

  #admit(quarantine: Quarantine): Outage {
    const { driver, logger } = this.#parts;
    const { id, name: database, cause, reason, mismatch } = quarantine;
    logger.error({ database, cause, reason }, "quarantined a database");
    const sinceMs = this.#nowMs;
    const { failures = 0, retries = 0 } = this.#repaired.get(id) ?? {};
    const [index, dueAtMs] = [mismatch?.index ?? driver.applied, sinceMs + delayMs(failures)];
    const askedAtMs = Number.NEGATIVE_INFINITY;
    const outage = {
      quarantine,
      index,
      sinceMs,
      isRecurring: this.#repaired.has(id),
      askedAtMs,
      dueAtMs,
      failures,
      retries,
      lastError: null,
    };
    this.#outages.set(id, outage);
    return outage;
  }

  /** Called when a new writer has started. It does not know the jobs of the earlier one. */
  writerReplaced(): void {
    if (this.#attempt?.stage === "writing") this.#failed(this.#attempt.number, "the writer exited");
  }

  /** Abandons the repair in progress. */
  stop(): void {
    if (this.#attempt?.stage === "fetching") this.#attempt.cancel();
    this.#attempt = null;
  }

  /** Acts on the failure of a request, and returns the failure for its caller. */
  handleFailure(why: Failure): Failure {
    if (why.code !== "DATABASE_REPAIRING") return why;
    const { fault, ...facts } = why.facts;
    if (fault !== undefined) {
      const request = JSON.parse(fault) as QuarantineRequest;
      this.#parts.driver.quarantine(request);
      // The statement itself may be the cause, so that each retry would need another repair.
      const isSuspect = request.cause === "corrupt" && request.isPageDamage !== true;
      if (isSuspect && this.#repaired.has(request.id))
        return failure("SQLITE_CORRUPT", `${request.reason}, even after a repair of the database`);
    }
    for (const outage of this.#outages.values()) {
      const { name } = outage.quarantine;
      if (name === facts["database"] && this.#isBroken(outage))
        return toFailure(databaseBroken(outage.quarantine));
    }
    return { ...why, facts };
  }

  /**
   * Returns why an administrator may not accept this node's copy of a database now, or null. The
   * content is not logged, so a node that has the database in service would keep its own.
   */
  refuseRepair(name: string): Failure | null {
    const { id, raft } = this.#parts;
    const outage = [...this.#outages.values()].find(({ quarantine }) => quarantine.name === name);
    if (outage === undefined) return null;
    const findings = this.#poll.findings(outage.quarantine.id, outage.index);
    const others = memberIds(raft.status().configuration).filter((member) => member !== id);
    const refused = (why: string) =>
      failure(
        "REFUSED",
        `cannot repair database "${name}" from the leader's copy: ${why}, or replace the database ` +
          `(${runbookOf("DATABASE_BROKEN")})`,
      );
    const healthy = others.find((member) => findings.get(member) === AS_LOGGED);
    if (healthy !== undefined)
      return refused(`node ${healthy} has it in service. Wait for the automatic repair`);
    const pending = others.filter((member) => !findings.has(member));
    if (pending.length === 0) return null;
    const away = pending.find((node) => this.#poll.recent(outage.quarantine.id, node) === null);
    if (away !== undefined && this.#nowMs - outage.sinceMs > LONG_MS)
      return refused(
        `node ${away} does not answer, and may have a healthy copy. Start or remove that node`,
      );
    const message = `node ${pending.join(" and ")} has not yet reported on its copy of database "${name}"`;
    return failure("DATABASE_REPAIRING", message);
  }

  // --- findings ----------------------------------------------------------------------------------

  received(from: NodeId, finding: Finding): void {
    const outage = this.#outages.get(finding.database);
    this.#poll.received(from, finding, outage?.index);
    if (finding.kind === "differs") this.#logVerdict(finding);
    if (finding.kind === "agrees" && outage?.isRecurring === false) this.#yieldToMajority(outage);
  }

  #ownFinding(database: number, index: LogIndex): OwnFinding {
    const { driver, isServing, originIndex } = this.#parts;
    if (!isServing()) return { kind: "notYet" };
    const quarantine = this.#outages.get(database)?.quarantine;
    // A snapshot includes the quarantines of its source, which must not count twice.
    if (quarantine?.mismatch?.index === index && index > originIndex())
      return { ...quarantine.mismatch, kind: "differs" };
    if (quarantine !== undefined) return { kind: "unknown" };
    if (index <= driver.applied) return { kind: "agrees", quarantinedCount: this.#outages.size };
    driver.expedite();
    return { kind: "notYet" };
  }

  /** On the leader, logs a verdict if a majority has found these effects for the entry. */
  #logVerdict(finding: Finding): void {
    const { raft, verdicts, driver, logger } = this.#parts;
    const { role, currentTerm, configuration } = raft.status();
    const { database, index, digest, detail } = finding;
    if (role !== "leader" || this.#proposed.get(database) === `${index} ${currentTerm}`) return;
    const vote = countVotes(configuration, this.#poll.findings(database, index));
    if (vote.kind !== "majority" || vote.key !== keyOf(finding)) return;
    if (raft.propose(verdicts.encode({ index, digest, detail }, database)).kind === "refused")
      return;
    this.#proposed.set(database, `${index} ${currentTerm}`);
    logger.warn({ database, index }, "logging the majority's digest for an entry of a database");
    driver.reapply("a verdict was logged");
  }

  #plan({ quarantine, index }: Outage): Plan {
    const { id, raft } = this.#parts;
    const { configuration, leader } = raft.status();
    const findings = this.#poll.findings(quarantine.id, index);
    const isComplete = voterIds(configuration).every(
      (voter) => voter === id || findings.has(voter),
    );
    let isDisputed = quarantine.isDisputed === true;
    const isOnlyVoter = voterIds(configuration).every((voter) => voter === id);
    if (quarantine.cause === "diverged" && !isOnlyVoter) {
      const vote = countVotes(configuration, findings);
      if (vote.kind === "majority" ? vote.key !== AS_LOGGED : !isComplete) return { kind: "wait" };
      isDisputed = vote.kind !== "majority";
    }
    const healthy = [...findings]
      .filter(([node, key]) => key === AS_LOGGED && quarantine.sources?.includes(node) !== false)
      .map(([node]) => node);
    const voters = healthy.filter((node) => isVoter(configuration, node));
    // A learner is the last resort, because it may be far away.
    const sources = voters.length === 0 && isComplete ? healthy : voters;
    // The leader is the busiest node, but without a majority, its copy is the one that has answered
    // the clients.
    const rank = (voter: NodeId) => Number((voter === leader) !== isDisputed);
    sources.sort((one, other) => rank(one) - rank(other));
    if (sources.length > 0) return { kind: "fetch", sources, isDisputed };
    return { kind: isComplete ? "none" : "wait" };
  }

  #mayRetry({ quarantine: { cause }, retries }: Outage): boolean {
    return (cause === "failed" || cause === "corrupt") && retries < RETRIES_MAX;
  }

  /**
   * Whether callers should stop waiting. The node may still find later that its own file works
   * again.
   */
  #isBroken(outage: Outage): boolean {
    const isUntried = outage.retries === 0 && this.#mayRetry(outage);
    if (isUntried || this.#attempt?.outage === outage || this.#mayHaveRecovered(outage))
      return false;
    return this.#plan(outage).kind === "none";
  }

  /** Whether a member that has reported its copy as out of service may have it back by now. */
  #mayHaveRecovered({ quarantine: { id, cause }, sinceMs }: Outage): boolean {
    if (this.#nowMs - sinceMs > LONG_MS) return false;
    // The majority's copies return to service when they apply the verdict.
    if (cause === "outvoted") return true;
    return this.#poll.hasAnswerBefore(id, sinceMs);
  }

  // --- repairing ---------------------------------------------------------------------------------

  /** Must be called periodically. */
  sweep(): void {
    this.#poll.prune();
    if (this.#outages.size + this.#repaired.size === 0) return;
    const nowMs = this.#nowMs;
    for (const [id, { atMs }] of this.#repaired)
      if (nowMs - atMs > RECURRENCE_MS) this.#repaired.delete(id);
    if (!this.#parts.isServing()) return;
    let questions = 0;
    for (const outage of [...this.#outages.values()]) {
      const intervalMs = pollIntervalMs(nowMs - outage.sinceMs);
      if (nowMs - outage.askedAtMs >= intervalMs && questions++ < QUESTIONS_MAX) this.#ask(outage);
      if (this.#attempt === null && nowMs >= outage.dueAtMs) this.#start(outage);
    }
    const attempt = this.#attempt;
    if (attempt?.stage === "waiting" && attempt.index <= this.#parts.driver.applied)
      this.#write(attempt, attempt.job);
    if (attempt?.stage === "fetching" && nowMs - (attempt.offeredAtMs ?? nowMs) > HAND_OVER_MS)
      this.#handOver(attempt.outage, [attempt.source]);
  }

  #ask(outage: Outage): void {
    const database = outage.quarantine.id;
    outage.askedAtMs = this.#nowMs;
    this.#outages.delete(database);
    this.#outages.set(database, outage);
    this.#poll.ask(database, outage.index);
  }

  #start(outage: Outage): void {
    const plan = this.#plan(outage);
    if (plan.kind === "fetch") {
      const source = plan.sources[outage.failures % plan.sources.length] as NodeId;
      return this.#fetch(outage, source, plan.isDisputed);
    }
    const isWaiting = plan.kind === "wait" && this.#nowMs - outage.sinceMs < LONG_MS;
    if (isWaiting || !this.#mayRetry(outage)) return;
    outage.retries += 1;
    const attempt: Attempt = { outage, number: ++this.#attempts, stage: "checking" };
    const { id, cause } = outage.quarantine;
    const { checker } = this.#parts;
    if (cause !== "corrupt" || checker === undefined) return this.#write(attempt, {});
    this.#attempt = attempt;
    checker.checkDatabase(id, (error) => {
      if (error !== null) this.#failed(attempt.number, error.message);
      else if (this.#attempt === attempt) this.#write(attempt, {});
    });
  }

  #fetch(outage: Outage, source: NodeId, isDisputed: boolean): void {
    const { fetcher, driver } = this.#parts;
    const number = ++this.#attempts;
    const { id, name: database } = outage.quarantine;
    const attempt: Attempt = {
      outage,
      number,
      stage: "fetching",
      source,
      offeredAtMs: null,
      cancel: () => fetch?.cancel(),
    };
    this.#attempt = attempt;
    this.#parts.logger.info({ database, from: source }, "fetching a quarantined database");
    const fetch = fetcher.fetchDatabase?.(source, id, Math.max(outage.index, driver.applied), {
      offered: () => {
        attempt.offeredAtMs = this.#nowMs;
      },
      ready: (index, copy) => {
        this.#attempt = { outage, number, stage: "waiting", index, job: { copy, isDisputed } };
        driver.expedite();
      },
      failed: (reason) => {
        if (attempt.offeredAtMs !== null) this.#handOver(outage, [source]);
        this.#failed(number, `node ${source}: ${reason}`);
      },
    });
  }

  #write({ outage, number }: Attempt, job: Pick<RepairJob, "copy" | "isDisputed">): void {
    const { id, generation } = outage.quarantine;
    this.#attempt = { outage, number, stage: "writing" };
    if (!this.#parts.driver.repair({ ...job, id, generation, attempt: number }))
      this.#failed(number, "the writer is not running");
  }

  #failed(number: number, reason: string): void {
    if (this.#attempt?.number !== number) return;
    const { outage } = this.#attempt;
    this.#attempt = null;
    outage.failures += 1;
    outage.dueAtMs = this.#nowMs + delayMs(outage.failures);
    outage.lastError = reason;
    this.#parts.logger.warn(
      { database: outage.quarantine.name, reason },
      "could not repair a database",
    );
  }

  /**
   * Hands over without waiting for a checked copy if a majority has the database in service. A
   * statement that fails on every leader therefore cannot take the last copy out of service.
   */
  #yieldToMajority(outage: Outage): void {
    const { role, configuration } = this.#parts.raft.status();
    if (role !== "leader") return;
    const vote = countVotes(configuration, this.#poll.findings(outage.quarantine.id, outage.index));
    const plan = this.#plan(outage);
    if (vote.kind !== "majority" || vote.key !== AS_LOGGED || plan.kind !== "fetch") return;
    // The source of the repair is busy with its copy.
    const busy = this.#attempt?.stage === "fetching" ? this.#attempt.source : plan.sources[0];
    const rank = (node: NodeId) => Number(node === busy);
    this.#handOver(
      outage,
      plan.sources.toSorted((one, other) => rank(one) - rank(other)),
    );
  }

  /**
   * Moves leadership to one of these nodes, which have the database in service. It must have fewer
   * quarantined databases, so that leadership settles. Each attempt tries the next node.
   */
  #handOver({ quarantine }: Outage, nodes: readonly NodeId[]): void {
    const { role, configuration } = this.#parts.raft.status();
    const { count, dueAtMs } = this.#handOvers;
    if (role !== "leader" || this.#nowMs < dueAtMs) return;
    const countOf = (node: NodeId) =>
      this.#poll.recent(quarantine.id, node)?.quarantinedCount ?? Infinity;
    const better = nodes
      .filter((node) => isVoter(configuration, node) && countOf(node) < this.#outages.size)
      .sort((one, other) => countOf(one) - countOf(other));
    const to = better[count % better.length];
    if (to === undefined) return;
    const pauseMs = backoffMs(HAND_OVER_MS, count, DELAY_MS_MAX);
    this.#handOvers = { count: count + 1, dueAtMs: this.#nowMs + pauseMs };
    this.#parts.handOver(to);
  }

  // --- status ------------------------------------------------------------------------------------

  problems(): Problem[] {
    const { id } = this.#parts;
    const outages = [...this.#outages.values()];
    const others = outages.length - PROBLEMS_MAX;
    const quarantined = outages
      .sort((one, other) => one.quarantine.id - other.quarantine.id)
      .slice(0, PROBLEMS_MAX)
      .map((outage) => {
        const { name, reason } = outage.quarantine;
        const why = `${reason}${others > 0 ? ` (as are ${others} others that are not listed)` : ""}`;
        if (this.#isBroken(outage)) {
          const message = `database "${name}" is broken, and node ${id} has found no usable copy: ${why}`;
          return problem("DATABASE_BROKEN", message, remedyOf(outage.quarantine));
        }
        const last =
          outage.lastError === null ? "" : `; the last repair failed: ${outage.lastError}`;
        const message = `database "${name}" is out of service on node ${id}: ${why}${last}`;
        return problem("DATABASE_REPAIRING", message, "start all voters, and wait for the repair");
      });
    // A repair that is still possible may make the file unnecessary.
    const repairing = outages.filter((one) => !this.#isBroken(one));
    const names = new Set(repairing.map(({ quarantine }) => quarantine.name));
    const files = this.#health.setAside.filter(({ name }) => !names.has(name));
    const setAside = files.slice(0, PROBLEMS_MAX).map(({ name, path }) => {
      const message = `node ${id} has set aside ${path}, a copy of database "${name}" that may have been the right one`;
      return problem("DATABASE_SET_ASIDE", message, "examine the file, and then delete it");
    });
    return [...quarantined, ...setAside, ...this.#withoutChecksums()];
  }

  #withoutChecksums(): Problem[] {
    const { id, raft, allowsChecksums } = this.#parts;
    const { names = [], count = 0 } = this.#health.withoutChecksums ?? {};
    if (count === 0 || allowsChecksums?.() === false) return [];
    const list = `${names.join(", ")}${count > names.length ? ` and ${count - names.length} more` : ""}`;
    const message = `node ${id} cannot detect damage to the files of ${list}, which lack page checksums`;
    const fix = isSingleton(raft.status().configuration, id)
      ? "stop the node, and run balsa vacuum --dir with its directory"
      : "run balsa vacuum";
    return [problem("NO_CHECKSUMS", message, fix)];
  }
}

function delayMs(failures: number): number {
  return failures === 0 ? 0 : backoffMs(DELAY_MS_MIN, failures - 1, DELAY_MS_MAX);
}
