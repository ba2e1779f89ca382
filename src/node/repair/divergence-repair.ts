/**
 * Repairs a node whose catalog has diverged from the rest of the cluster (docs/decisions/repair.md#divergence).
 * Divergence is detected when the effects of a log entry do not match the leader's digest, when another program changes
 * catalog.db, or when a content check finds corruption.
 * The node stops serving, avoids leadership and queries the other voters. It then fetches all files from a healthy node.
 * If a majority computed the same digest as this node, it was the leader that diverged, and the majority's digest is logged as a
 * verdict that overrides the leader's. If no repair is possible, the node halts.
 * A single database, including main, is repaired by database-repair.ts instead.
 */

import { BalsaError } from "../../model/errors.ts";
import type {
  DigestMismatch,
  EngineState,
  EntryEffect,
  Verdict,
  VerdictCodec,
} from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { Transport } from "../../ports/transport.ts";
import { type Entry, type EntryId, type LogIndex, NO_NODE, type NodeId } from "../../raft/entry.ts";
import { isSingleton, isVoter, voterIds } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import * as messages from "./divergence-messages.ts";
import {
  AS_LOGGED,
  countVotes,
  type FindingKey,
  keyOf,
  keyOfPeer,
  UNKNOWN,
} from "./divergence-vote.ts";

export interface DivergenceRepairParts {
  readonly id: NodeId;
  readonly electionMs: number;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly log: Log;
  readonly verdicts: VerdictCodec;
  readonly transport: Pick<Transport, "sendFinding">;
  readonly raft: Pick<RaftLoop, "status" | "propose" | "step">;
  readonly driver: Pick<WriterDriver, "applied" | "applicableIndex" | "applyVerdict">;
  /** Fails all pending requests. */
  stopServing(): void;
  /** Replaces all files with copies from one of these nodes, at index `atLeast` or later. */
  restore(sources: readonly NodeId[], atLeast: LogIndex): void;
  /** Sets the reason why this node is not serving. Pass null to clear it. */
  setUnavailable(reason: string | null): void;
  halt(error: Error): void;
}

interface DivergenceBase {
  readonly sinceMs: number;
  askedAtMs: number;
  leaderlessSinceMs: number | null;
  /** Whether this node may become leader, without serving, because the cluster has no other leader. */
  isStandIn: boolean;
}

/** A divergence in which the effects of an entry do not match the leader's digest. */
interface DigestDivergence extends DivergenceBase, EntryId {
  readonly kind: "digest";
  /** This node's effects, or null if they match the leader's but differ from the majority's. */
  readonly found: EntryEffect | null;
  /** The stage is `confirmed` once a majority has reported the same effects as this node. */
  stage: "asking" | "confirmed" | "restoring";
  /** The highest index that is committed and durable on this node, and when it was reached. */
  reached: LogIndex;
  reachedAtMs: number;
  /** The index up to which the log has been searched for a verdict. */
  scanned: LogIndex;
}

/** Another program changed catalog.db. */
interface ExternalChange extends DivergenceBase {
  readonly kind: "externalChange";
  readonly what: string;
  /** Nodes from which the files are being restored. */
  sources: readonly NodeId[];
}

/** This build cannot decode an entry. The data is correct, so fetching it from another node would not help. */
interface UnknownEntry extends DivergenceBase {
  readonly kind: "unknownEntry";
}

type Divergence = DigestDivergence | ExternalChange | UnknownEntry;

/** The detail that a node reports if its catalog was modified externally. Peers compare this text, so never change it. */
export const CHANGED = "changed from outside";

/** Interval between queries to the other voters. The slower interval applies once the divergence has lasted for LONG_MS. */
const ASK_MS = 200;
const ASK_SLOWLY_MS = 2_000;
const LONG_MS = 5_000;
/** This node may act as a stand-in leader after this many election timeouts without one. Healthy nodes campaign within two. */
const STAND_IN_AFTER_ELECTIONS = 3;
/** Stop waiting for a verdict after this long without new log entries. */
const VERDICT_MS_MAX = 5_000;
/** Maximum bytes of log to search in one step. */
const SCAN_BYTES_MAX = 4 * 1024 * 1024;
/** A machine that diverges this many times within an hour is considered faulty, and another restore would not help. */
const RESTORES_MAX = 3;
const RESTORES_WITHIN_MS = 3_600_000;
/** How long to wait for other nodes to detect an external change too, in case all directories were modified together. */
const NOTICE_MS = 2_500;

export class DivergenceRepair {
  readonly #parts: DivergenceRepairParts;
  #current: Divergence | null = null;
  /** The last finding of each voter. */
  readonly #findings = new Map<NodeId, { readonly finding: Finding; readonly atMs: number }>();
  #originIndex: LogIndex = 0;
  #lastVerdict: Verdict | null = null;
  /** The term in which this node has proposed a verdict. */
  #proposedIn = 0;
  /** The log index of the most recently applied verdict. */
  #tried: LogIndex = 0;
  #restores: { readonly atMs: number; readonly index: LogIndex }[] = [];

  constructor(parts: DivergenceRepairParts) {
    this.#parts = parts;
  }

  get isDiverged(): boolean {
    return this.#current !== null;
  }

  /** The log index at which this node last fetched all files from another node, or 0 if it never has. */
  get originIndex(): LogIndex {
    return this.#originIndex;
  }

  /** A diverged node may become leader only to log a verdict, or if the cluster has no other leader. */
  get mayLead(): boolean {
    const current = this.#current;
    if (current === null || current.isStandIn) return true;
    return current.kind === "digest" && current.stage === "confirmed";
  }

  // --- causes -----------------------------------------------------------------------------------------------------

  /** Called when a writer has opened the catalog. */
  opened({ originIndex, settled, changed }: EngineState): void {
    this.#originIndex = originIndex;
    this.#lastVerdict = settled;
    if (changed !== undefined) this.externallyChanged(changed);
  }

  /** Called when another program has changed catalog.db. This takes precedence over any other cause. */
  externallyChanged(what: string): void {
    if (this.#current?.kind === "externalChange") return;
    const base = this.#newDivergence();
    this.#begin({ ...base, kind: "externalChange", what, sources: [] }, messages.changed(what));
  }

  /** Called when the writer has stopped at an entry whose effects do not match or that it cannot decode. */
  diverged(mismatch: DigestMismatch): void {
    const { id, log, logger, raft } = this.#parts;
    const { index, expected, found, detail, isUnknown } = mismatch;
    const current = this.#current;
    if (current?.kind === "externalChange") return;
    if (current?.kind === "digest" && current.stage === "restoring") return;
    if (isUnknown === true) {
      const unknown = { ...this.#newDivergence(), kind: "unknownEntry" } as const;
      return this.#begin(unknown, messages.unknownEntry(index, detail));
    }
    const facts = { index, expected, found, detail };
    logger.error(facts, "the effects of a log entry differ from those on the leader");
    const effect = { digest: found, detail };
    const digest = this.#digestDivergence({ index, term: log.term(index) }, effect);
    this.#begin(digest, messages.diverged(index, detail));
    if (index <= (this.#restores.at(-1)?.index ?? 0)) return this.#giveUp(digest, "again");
    if (isSingleton(raft.status().configuration, id)) return this.#giveUp(digest, "alone");
    this.sweep();
  }

  /**
   * Called when a content check finds that this node differs from the majority, whose nodes are in `sources`.
   * If `sources` is empty, no majority agrees, so the correct content cannot be determined.
   */
  contentDiffers(at: EntryId, sources: readonly NodeId[]): void {
    if (this.#current !== null) return;
    if (sources.length === 0) {
      return this.#parts.halt(new Error(messages.contentDivided(at.index)));
    }
    const digest = this.#digestDivergence(at, null);
    const reason = messages.damaged(at.index);
    this.#begin(digest, reason);
    this.#restore(digest, sources, reason);
  }

  #newDivergence(): DivergenceBase {
    const sinceMs = this.#parts.environment.monotonicMs();
    const askedAtMs = Number.NEGATIVE_INFINITY;
    return { sinceMs, askedAtMs, leaderlessSinceMs: null, isStandIn: false };
  }

  #digestDivergence({ index, term }: EntryId, found: EntryEffect | null): DigestDivergence {
    const base = this.#newDivergence();
    const search = { reached: index, reachedAtMs: base.sinceMs, scanned: index };
    return { ...base, ...search, kind: "digest", index, term, found, stage: "asking" };
  }

  #begin(divergence: Divergence, reason: string): void {
    const { setUnavailable, stopServing } = this.#parts;
    this.#current = divergence;
    this.#proposedIn = 0;
    setUnavailable(reason);
    this.#letLead(false);
    stopServing();
  }

  #letLead(mayLead: boolean): void {
    this.#parts.raft.step({ kind: "abstain", isAbstaining: !mayLead });
  }

  // --- findings from other nodes ----------------------------------------------------------------------------------

  received(from: NodeId, finding: Finding): void {
    const { environment, transport, raft } = this.#parts;
    const { index, term, asks } = finding;
    if (isVoter(raft.status().configuration, from)) {
      this.#findings.set(from, { finding, atMs: environment.monotonicMs() });
    }
    if (asks) transport.sendFinding(from, { index, term, ...this.#ownFinding(index), asks: false });
    const current = this.#current;
    if (current?.kind === "digest") this.#decideByMajority(current);
    else if (current === null && finding.kind === "differs") this.#compare({ index, term });
  }

  /** Returns this node's finding for an entry. Data that was copied from another node does not count as confirmation. */
  #ownFinding(index: LogIndex): EntryEffect & Pick<Finding, "kind"> {
    const none = { digest: 0, detail: "" };
    const current = this.#current;
    if (current?.kind === "externalChange") return { kind: "unknown", digest: 0, detail: CHANGED };
    if (current?.kind === "digest") {
      if (current.index === index && current.found !== null) {
        return { kind: "differs", ...current.found };
      }
      if (current.stage === "restoring") return { kind: "unknown", ...none };
    }
    if (index > this.#parts.driver.applied) return { kind: "notYet", ...none };
    if (index <= this.#originIndex) return { kind: "unknown", ...none };
    const settled = this.#lastVerdict;
    if (settled !== null && index >= settled.index && index < settled.at) {
      const { digest, detail } = settled;
      if (index === settled.index) return { kind: "differs", digest, detail };
      return { kind: "unknown", ...none };
    }
    return { kind: "agrees", ...none };
  }

  /** Returns each voter's finding for this entry. */
  #findingsOf({ index, term }: EntryId): Map<NodeId, FindingKey> {
    const { id, raft } = this.#parts;
    const found = new Map<NodeId, FindingKey>();
    for (const voter of voterIds(raft.status().configuration)) {
      const own = voter === id ? { index, term, ...this.#ownFinding(index), asks: false } : null;
      const finding = own ?? this.#findings.get(voter)?.finding;
      if (finding?.index !== index || finding.term !== term) continue;
      const key = keyOfPeer(finding);
      if (key !== null) found.set(voter, key);
    }
    return found;
  }

  /** Handles another node's report of different effects. If a majority reports them, this node has diverged. */
  #compare(entry: EntryId): void {
    const { raft, logger } = this.#parts;
    const { index } = entry;
    const own = keyOfPeer({ ...entry, ...this.#ownFinding(index), asks: false });
    if (own === null || own === UNKNOWN) return;
    const vote = countVotes(raft.status().configuration, this.#findingsOf(entry));
    if (vote.kind !== "majority" || vote.key === own) return;
    logger.error({ index, found: vote.key }, "a majority found different effects for a log entry");
    const digest = this.#digestDivergence(entry, null);
    this.#begin(digest, messages.restoring(index));
    this.#restoreFrom(digest, vote.key);
  }

  // --- querying the other voters ----------------------------------------------------------------------------------

  /** Called periodically once Raft is running. */
  sweep(): void {
    const current = this.#current;
    if (current?.kind === "externalChange") this.#sweepExternalChange(current);
    if (current?.kind === "digest" && current.stage !== "restoring") this.#sweepDigest(current);
  }

  #sweepDigest(digest: DigestDivergence): void {
    if (this.#applyVerdict(digest)) return;
    this.#ask(digest, digest);
    this.#decideByMajority(digest);
    if (this.#current !== digest || digest.stage !== "asking") return;
    const nowMs = this.#parts.environment.monotonicMs();
    const isHealthy = ([id, key]: [NodeId, FindingKey]) =>
      key === AS_LOGGED && nowMs - (this.#findings.get(id)?.atMs ?? 0) < 2 * ASK_SLOWLY_MS;
    this.#standIn(digest, ![...this.#findingsOf(digest)].some(isHealthy));
  }

  #ask(divergence: Divergence, { index, term }: EntryId): void {
    const { id, environment, raft, transport } = this.#parts;
    const nowMs = environment.monotonicMs();
    const intervalMs = this.#isLong(divergence) ? ASK_SLOWLY_MS : ASK_MS;
    if (nowMs - divergence.askedAtMs < intervalMs) return;
    divergence.askedAtMs = nowMs;
    const own = this.#ownFinding(index);
    for (const to of voterIds(raft.status().configuration)) {
      if (to !== id) transport.sendFinding(to, { index, term, ...own, asks: true });
    }
  }

  #isLong({ sinceMs }: Divergence): boolean {
    return this.#parts.environment.monotonicMs() - sinceMs > LONG_MS;
  }

  /**
   * Lets this node become leader, without serving requests, if there is no other leader. The other nodes may need entries that
   * only this node has. `isNeeded` is false if a healthy node can lead.
   */
  #standIn(divergence: Divergence, isNeeded: boolean): void {
    const { environment, electionMs, raft } = this.#parts;
    const { role, leader } = raft.status();
    const nowMs = environment.monotonicMs();
    if (role !== "leader" && leader !== NO_NODE) divergence.leaderlessSinceMs = null;
    else divergence.leaderlessSinceMs ??= nowMs;
    const leaderlessMs = nowMs - (divergence.leaderlessSinceMs ?? nowMs);
    const isStandIn = isNeeded && leaderlessMs > STAND_IN_AFTER_ELECTIONS * electionMs;
    if (isStandIn === divergence.isStandIn) return;
    divergence.isStandIn = isStandIn;
    this.#letLead(isStandIn);
  }

  // --- external changes: restore from any healthy node --------------------------------------------------------------

  #sweepExternalChange(change: ExternalChange): void {
    const { id, environment, raft, log, driver, halt } = this.#parts;
    const { configuration } = raft.status();
    const { what, sinceMs } = change;
    const giveUp = (why: string) => halt(new BalsaError("FILE_CHANGED", why));
    if (isSingleton(configuration, id)) return giveUp(messages.changedAlone(what));
    if (!this.#mayRestore()) return giveUp(messages.changedOften(what));
    const index = Math.max(driver.applied, log.firstIndex() - 1);
    this.#ask(change, { index, term: log.term(index) });
    this.#standIn(change, true);
    if (environment.monotonicMs() - sinceMs < NOTICE_MS) return;
    const others = voterIds(configuration).filter((voter) => voter !== id);
    const changed = others.filter((voter) => this.#isFileChanged(voter, change) === true);
    if (changed.length < others.length) this.#restoreAny(change, others, changed);
    else giveUp(messages.changedEverywhere(what, changed));
  }

  /** @returns undefined if the voter has not answered since the change */
  #isFileChanged(voter: NodeId, { sinceMs }: ExternalChange): boolean | undefined {
    const last = this.#findings.get(voter);
    if (last === undefined || last.atMs < sinceMs) return undefined;
    return last.finding.kind === "unknown" && last.finding.detail === CHANGED;
  }

  #restoreAny(change: ExternalChange, others: readonly NodeId[], changed: readonly NodeId[]): void {
    const { raft, driver, restore, setUnavailable } = this.#parts;
    const { what } = change;
    const isHealthy = (voter: NodeId) => this.#isFileChanged(voter, change) === false;
    if (!others.some(isHealthy)) {
      change.sources = [];
      const silent = others.length - changed.length;
      return setUnavailable(messages.changedAndWaiting(what, changed, silent));
    }
    // Try healthy followers first, then the leader (which is busier), and finally the nodes that have not answered.
    const { leader } = raft.status();
    const rank = (voter: NodeId) => (isHealthy(voter) ? 0 : 2) + (voter === leader ? 1 : 0);
    const sources = others.filter((voter) => !changed.includes(voter));
    sources.sort((a, b) => rank(a) - rank(b));
    if (sources.every((source) => change.sources.includes(source))) return;
    change.sources = sources;
    setUnavailable(messages.changed(what));
    restore(sources, driver.applied);
  }

  // --- digest mismatches: the majority decides ----------------------------------------------------------------------

  #decideByMajority(digest: DigestDivergence): void {
    const { stage, found } = digest;
    if (stage === "restoring" || found === null) return;
    const findings = this.#findingsOf(digest);
    const vote = countVotes(this.#parts.raft.status().configuration, findings);
    if (vote.kind === "majority") {
      if (vote.key === keyOf(found)) this.#logVerdict(digest, found);
      else this.#restoreFrom(digest, vote.key);
    } else if (vote.kind === "none" && !this.#mayReceiveVerdict(digest)) {
      this.#giveUp(digest, "divided");
    } else if (this.#isLong(digest)) this.#reportWaiting(digest, findings.size);
  }

  /** As long as the log is growing, this node may still receive a verdict that the other nodes applied long ago. */
  #mayReceiveVerdict(digest: DigestDivergence): boolean {
    const { environment, driver } = this.#parts;
    const nowMs = environment.monotonicMs();
    if (driver.applicableIndex > digest.reached) {
      digest.reached = driver.applicableIndex;
      digest.reachedAtMs = nowMs;
    }
    return nowMs - digest.reachedAtMs < VERDICT_MS_MAX;
  }

  #reportWaiting({ index, found }: DigestDivergence, count: number): void {
    const { raft, setUnavailable } = this.#parts;
    const voters = voterIds(raft.status().configuration).length;
    const reason = messages.diverged(index, found?.detail ?? "");
    setUnavailable(`${reason}; ${count} of ${voters} voters have answered`);
  }

  /** Handles the case where a majority agrees with this node. The digest is logged once a node in that majority is the leader. */
  #logVerdict(digest: DigestDivergence, found: EntryEffect): void {
    const { logger, setUnavailable, raft, verdicts } = this.#parts;
    const { index } = digest;
    if (digest.stage !== "confirmed") {
      digest.stage = "confirmed";
      logger.warn({ index }, "a majority agrees with this node: the entry's leader had diverged");
      setUnavailable(messages.leaderDiverged(index));
      this.#letLead(true);
    }
    const { role, currentTerm } = raft.status();
    if (role !== "leader" || this.#proposedIn === currentTerm || this.#isLogged(index)) return;
    const result = raft.propose(verdicts.encode({ index, ...found }));
    if (result.kind === "refused") return;
    this.#proposedIn = currentTerm;
    logger.warn({ index, at: result.last.index }, "logging the majority's digest");
  }

  /** Applies the verdict for this entry, if the log contains one. Returns true if the writer was resumed. */
  #applyVerdict(digest: DigestDivergence): boolean {
    const { driver, logger } = this.#parts;
    const verdict = this.#scan(digest);
    // If this node's result has already failed to match the verdict, fall back to querying the other voters.
    if (verdict === null || verdict.at === this.#tried) return false;
    this.#tried = verdict.at;
    logger.warn({ ...verdict }, "applying the majority's digest for this entry from the log");
    this.#recover();
    this.#lastVerdict = verdict;
    driver.applyVerdict(verdict);
    return true;
  }

  /** Searches the next part of the log. */
  #scan(digest: DigestDivergence): Verdict | null {
    const { log, driver } = this.#parts;
    const through = driver.applicableIndex;
    const from = Math.max(digest.scanned + 1, log.firstIndex());
    if (from > through) return null;
    const entries = log.entries(from, through + 1, SCAN_BYTES_MAX);
    digest.scanned = from + entries.length - 1;
    return this.#verdictIn(entries, digest.index);
  }

  /** @returns the first verdict that covers this entry */
  #verdictIn(entries: readonly Entry[], index: LogIndex): Verdict | null {
    for (const entry of entries) {
      const verdict = this.#parts.verdicts.read(entry);
      if (verdict !== null && verdict.index <= index) return verdict;
    }
    return null;
  }

  /**
   * Whether a verdict is already in the log. A verdict from an earlier term is committed along with this leader's first
   * entry.
   */
  #isLogged(index: LogIndex): boolean {
    const { log } = this.#parts;
    for (let from = index + 1; from <= log.lastIndex(); ) {
      const entries = log.entries(from, log.lastIndex() + 1, SCAN_BYTES_MAX);
      if (this.#verdictIn(entries, index) !== null) return true;
      from += entries.length;
    }
    return false;
  }

  // --- restoring and halting --------------------------------------------------------------------------------------

  /** Restores all files from one of the nodes that reported `key`. */
  #restoreFrom(digest: DigestDivergence, key: FindingKey): void {
    const agreeing = [...this.#findingsOf(digest)].filter(([, found]) => found === key);
    const sources = agreeing.map(([id]) => id);
    this.#restore(digest, sources, messages.restoring(digest.index));
  }

  #restore(digest: DigestDivergence, sources: readonly NodeId[], reason: string): void {
    if (!this.#mayRestore()) return this.#giveUp(digest, "often");
    const { setUnavailable, restore } = this.#parts;
    digest.stage = "restoring";
    digest.isStandIn = false;
    this.#letLead(false);
    setUnavailable(reason);
    restore(sources, digest.index);
  }

  #mayRestore(): boolean {
    const nowMs = this.#parts.environment.monotonicMs();
    this.#restores = this.#restores.filter(({ atMs }) => nowMs - atMs < RESTORES_WITHIN_MS);
    return this.#restores.length < RESTORES_MAX;
  }

  /** Called after all files have been replaced with copies from another node. */
  replaced(mark: EntryId): void {
    if (this.#current === null) return;
    const { environment, logger } = this.#parts;
    this.#restores.push({ atMs: environment.monotonicMs(), index: mark.index });
    logger.info({ ...mark }, "this node's catalog has been repaired");
    this.#recover();
  }

  #recover(): void {
    this.#current = null;
    this.#parts.setUnavailable(null);
    this.#letLead(true);
  }

  #giveUp(digest: DigestDivergence, why: messages.HaltReason): void {
    this.#parts.halt(new Error(messages.halted(why, digest.index, this.#findingsOf(digest))));
  }
}
