/**
 * Replaces all files of a node whose catalog is wrong with a snapshot from another node.
 *
 * The node first steps down and stops serving. It fetches the snapshot only if its own catalog is
 * known to be wrong: the file is damaged, another program has changed it, or a majority of the
 * voters agrees with the source. Otherwise it halts, and leaves its files as they are.
 */

import { CATALOG_ID, modifiedExternally } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type { DigestMismatch, EngineState } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import { type LogIndex, NO_NODE, type NodeId } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import { changedAlone } from "./external-change-at-start.ts";
import {
  AS_LOGGED,
  COPIED,
  countVotes,
  FindingPoll,
  type FindingPollParts,
  type OwnFinding,
  pollIntervalMs,
} from "./findings.ts";

export interface FullResyncParts extends FindingPollParts {
  readonly electionMs: number;
  readonly logger: Logger;
  readonly raft: Pick<RaftLoop, "status" | "step">;
  readonly driver: Pick<WriterDriver, "applied" | "expedite">;
  /** Fails all pending requests. */
  stopServing(): void;
  /** Replaces all files with copies from one of these nodes, at index `atLeast` or later. */
  restore(sources: readonly NodeId[], atLeast: LogIndex): void;
  /** Sets the reason why this node is not serving, or clears it with null. */
  setUnavailable(reason: string | null): void;
  halt(error: Error): void;
}

/** Why the catalog is out of service. */
type Fault =
  /** Another program has changed catalog.db, or an integrity check has found it damaged. */
  | { readonly kind: "changed" | "damaged"; readonly what: string }
  /** An entry had other effects here than on its leader. Either node may be the wrong one. */
  | { readonly kind: "diverged"; readonly mismatch: DigestMismatch }
  /** A majority of the voters has another catalog. */
  | { readonly kind: "outvoted" }
  /** This build cannot decode an entry. The files are correct, so a snapshot would not help. */
  | { readonly kind: "unknownEntry" };

interface Outage {
  readonly fault: Fault;
  /** The entry that the other members are asked about. A snapshot must include it. */
  readonly index: LogIndex;
  readonly sinceMs: number;
  askedAtMs: number;
  /** When the cluster last had a leader that did not need this node's log. */
  ledAtMs: number;
  mayLead: boolean;
  /** The nodes that a snapshot has been requested from. */
  sources: readonly NodeId[];
}

/** Findings are collected for this long first, because several nodes may be affected at once. */
const COLLECT_MS = 2_500;
/** Healthy nodes campaign within two election timeouts. */
const LEADERLESS_ELECTIONS_MAX = 3;
/** A machine that needs more snapshots than this within an hour is considered faulty. */
const RESYNCS_MAX = 3;
const HOUR_MS = 3_600_000;

const UNTIL_FETCHED =
  "The node will not serve requests until it has fetched the catalog and all databases from a healthy node";
const RUNBOOK = "docs/operating/runbooks.md#a-nodes-data-differs";

export class FullResync {
  readonly #parts: FullResyncParts;
  readonly #poll: FindingPoll;
  #outage: Outage | null = null;
  #resyncedAtMs: number[] = [];
  /** The log index at which this node last fetched all files, or 0 if it never has. */
  originIndex: LogIndex = 0;

  constructor(parts: FullResyncParts) {
    this.#parts = parts;
    this.#poll = new FindingPoll(parts, (_, index) => this.#ownFinding(index));
  }

  get mayLead(): boolean {
    return this.#outage?.mayLead ?? true;
  }

  get #nowMs(): number {
    return this.#parts.environment.monotonicMs();
  }

  // --- causes ------------------------------------------------------------------------------------

  /** Called when a writer has opened the catalog. */
  opened({ originIndex, changed }: EngineState): void {
    this.originIndex = originIndex;
    if (changed !== undefined) this.externallyChanged(changed);
  }

  /** Called when another program has changed catalog.db. This overrides any other cause. */
  externallyChanged(what: string): void {
    if (this.#outage?.fault.kind === "changed") return;
    const reason = `this node's ${modifiedExternally(what)}. ${UNTIL_FETCHED}`;
    this.#begin({ kind: "changed", what }, this.#parts.driver.applied, reason);
  }

  /** Called when an integrity check has found damage in catalog.db. */
  damaged(line: string): void {
    if (this.#outage !== null) return;
    const what = `this node's catalog is damaged (${line})`;
    this.#begin({ kind: "damaged", what }, this.#parts.driver.applied, `${what}. ${UNTIL_FETCHED}`);
  }

  /** Called when the writer has stopped at an entry that has other effects, or is unknown to it. */
  diverged(mismatch: DigestMismatch): void {
    if (this.#outage !== null) return;
    const { index, detail, isUnknown } = mismatch;
    if (isUnknown === true) {
      const reason = `log entry ${index} cannot be applied: ${detail}. This node has stopped applying and serving`;
      this.#begin({ kind: "unknownEntry" }, index, reason);
    } else {
      const reason =
        `the effects of log entry ${index} on the catalog differ from the leader's: ${detail}. ` +
        "This node has stopped serving, and needs the results of a majority of the voters";
      this.#begin({ kind: "diverged", mismatch }, index, reason);
    }
  }

  /** @param majority the nodes that agree on another content, or null if no majority agrees */
  contentDiffers(index: LogIndex, majority: readonly NodeId[] | null): void {
    if (this.#outage !== null) return;
    if (majority !== null) return this.#outvoted(index, majority, "its content");
    const what = `the content of the catalog before log entry ${index} differs between the nodes`;
    this.#parts.halt(undecided(`${what}, and no majority of the voters agrees`));
  }

  #outvoted(index: LogIndex, majority: readonly NodeId[], what: string): void {
    const reason = `this node's catalog is wrong: ${what} differs from the majority's at log entry ${index}. ${UNTIL_FETCHED}`;
    this.#fetch(this.#begin({ kind: "outvoted" }, index, reason), majority);
  }

  #begin(fault: Fault, index: LogIndex, reason: string): Outage {
    const { setUnavailable, raft, stopServing } = this.#parts;
    const times = { sinceMs: this.#nowMs, ledAtMs: this.#nowMs, askedAtMs: -Infinity };
    const outage = { fault, index, ...times, mayLead: false, sources: [] };
    this.#outage = outage;
    setUnavailable(reason);
    raft.step({ kind: "abstain", isAbstaining: true });
    stopServing();
    return outage;
  }

  // --- voting ------------------------------------------------------------------------------------

  received(from: NodeId, finding: Finding): void {
    this.#poll.received(from, finding, this.#outage?.index);
  }

  #ownFinding(index: LogIndex): OwnFinding {
    const { driver } = this.#parts;
    const fault = this.#outage?.fault;
    if (fault?.kind === "diverged" && fault.mismatch.index === index)
      return { kind: "differs", digest: fault.mismatch.found, detail: fault.mismatch.detail };
    if (fault !== undefined) return { kind: fault.kind === "unknownEntry" ? "notYet" : "unknown" };
    if (index <= driver.applied) return { kind: index <= this.originIndex ? "copied" : "agrees" };
    driver.expedite();
    return { kind: "notYet" };
  }

  /** Must be called periodically once Raft is running. */
  sweep(): void {
    const outage = this.#outage;
    if (outage === null || outage.fault.kind === "unknownEntry") return;
    const { fault, index, sinceMs, askedAtMs } = outage;
    const nowMs = this.#nowMs;
    this.#leadIfNeeded(outage);
    if (nowMs - askedAtMs >= pollIntervalMs(nowMs - sinceMs)) {
      outage.askedAtMs = nowMs;
      this.#poll.ask(CATALOG_ID, index);
    }
    if (nowMs - sinceMs < COLLECT_MS) return;
    if (fault.kind === "changed" || fault.kind === "damaged")
      this.#decideKnownWrong(outage, fault.what);
    if (fault.kind === "diverged") this.#decideDiverged(index);
  }

  /**
   * Lets this node lead, without serving, until a majority has its whole log. If it has the longest
   * log and another voter is down, no healthy node can be elected before that.
   */
  #leadIfNeeded(outage: Outage): void {
    const { raft, electionMs } = this.#parts;
    const { role, leader, commitIndex, lastIndex } = raft.status();
    if (role === "leader" ? commitIndex === lastIndex : leader !== NO_NODE)
      outage.ledAtMs = this.#nowMs;
    const mayLead = this.#nowMs - outage.ledAtMs > LEADERLESS_ELECTIONS_MAX * electionMs;
    if (mayLead === outage.mayLead) return;
    outage.mayLead = mayLead;
    raft.step({ kind: "abstain", isAbstaining: !mayLead });
  }

  /** If the file is known to be wrong, any voter whose catalog is in service is a source. */
  #decideKnownWrong(outage: Outage, what: string): void {
    const { id, raft, halt } = this.#parts;
    const { configuration, leader } = raft.status();
    const findings = this.#poll.findings(CATALOG_ID, outage.index);
    const others = voterIds(configuration).filter((voter) => voter !== id);
    const sources = others.filter((one) => [AS_LOGGED, COPIED].includes(findings.get(one) ?? ""));
    // The leader is tried last, because it is the busiest node.
    sources.sort((one, other) => Number(one === leader) - Number(other === leader));
    if (sources.some((source) => !outage.sources.includes(source))) this.#fetch(outage, sources);
    if (sources.length > 0 || !others.every((voter) => findings.has(voter))) return;
    if (outage.fault.kind === "damaged")
      return halt(undecided(`${what}, and no other voter has a catalog that is in service`));
    const message = others.length === 0 ? changedAlone(what) : changedEverywhere(what, others);
    halt(new BalsaError("FILE_CHANGED", message));
  }

  #decideDiverged(index: LogIndex): void {
    const { raft, halt } = this.#parts;
    const findings = this.#poll.findings(CATALOG_ID, index);
    const vote = countVotes(raft.status().configuration, findings);
    if (vote.kind === "open") return;
    const agreeing = [...findings.keys()].filter((node) => findings.get(node) === AS_LOGGED);
    if (vote.kind === "majority" && vote.key === AS_LOGGED)
      return this.#outvoted(index, agreeing, "its result");
    const found = [...findings].map(([node, key]) => `node ${node}: ${key}`).join(", ");
    const what = `the effects of log entry ${index} on the catalog differ from the leader's`;
    halt(undecided(`${what}, and no majority of the voters agrees with the leader (${found})`));
  }

  // --- fetching ----------------------------------------------------------------------------------

  #fetch(outage: Outage, sources: readonly NodeId[]): void {
    const { restore, halt } = this.#parts;
    this.#resyncedAtMs = this.#resyncedAtMs.filter((atMs) => this.#nowMs - atMs < HOUR_MS);
    if (this.#resyncedAtMs.length >= RESYNCS_MAX) return halt(tooOften(outage.fault));
    outage.sources = [...outage.sources, ...sources];
    restore(sources, outage.index);
  }

  /** Called after a snapshot from another node has replaced all files. */
  replaced(): void {
    if (this.#outage === null) return;
    const { logger, setUnavailable, raft } = this.#parts;
    this.#outage = null;
    this.#resyncedAtMs.push(this.#nowMs);
    logger.info({}, "this node's catalog has been repaired");
    setUnavailable(null);
    raft.step({ kind: "abstain", isAbstaining: false });
  }
}

function undecided(what: string): Error {
  return new Error(
    `${what}. This node has replaced none of its files. If a majority of the nodes is still serving, ` +
      `start this node with an empty directory. Otherwise, keep all directories and follow ${RUNBOOK}`,
  );
}

function tooOften(fault: Fault): Error {
  const what = "This node's catalog has already been replaced three times within an hour";
  if (fault.kind !== "changed")
    return new Error(
      `${what}, and differs again: check the machine's memory and disk (${RUNBOOK})`,
    );
  const advice = "find the program that is writing to the file, and then restart the node";
  return new BalsaError("FILE_CHANGED", `${modifiedExternally(fault.what)}. ${what}: ${advice}`);
}

function changedEverywhere(what: string, others: readonly NodeId[]): string {
  return (
    `${modifiedExternally(what)}. The catalog of every other voter (node ${others.join(", ")}) is out of service too, ` +
    "so no copy is known to be correct. If the directories were only copied or restored without their modification times, " +
    "start every node once with --accept-changed-file and compare them with balsa verify. Otherwise, choose the node whose " +
    "files you trust and start only that node with --accept-changed-file. Start the others normally, and they will fetch " +
    "its catalog and all its databases"
  );
}
