/**
 * The protocol by which nodes vote on a repair.
 *
 * A *finding* is what one node knows about one log entry of one database, or of the catalog: it
 * computed the logged digest, it computed another one, or it cannot tell. A node whose copy is out
 * of service polls the other members for their findings, and counts those of the voters.
 */

import type { Environment } from "../../ports/environment.ts";
import type { Transport } from "../../ports/transport.ts";
import type { Configuration, LogIndex, NodeId } from "../../raft/entry.ts";
import { isMember, memberIds, quorumTally } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

/** A finding as text. Nodes with equal keys agree. */
export type FindingKey = string;

/** The node has computed the digest that the entry contains. */
export const AS_LOGGED: FindingKey = "as logged";
/** The node's copy is out of service, so its vote is not counted. */
export const UNKNOWN: FindingKey = "unknown";
/** The node has fetched the entry's result from another node, so its vote is not counted. */
export const COPIED: FindingKey = "copied";

export type Vote =
  | { readonly kind: "majority"; readonly key: FindingKey }
  /** The outcome depends on voters that have not answered yet. */
  | { readonly kind: "open" }
  /** A majority can no longer be reached. */
  | { readonly kind: "none" };

export interface FindingPollParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly transport: Pick<Transport, "sendFinding">;
  readonly raft: Pick<RaftLoop, "status">;
}

/** This node's finding, without the fields that say what it concerns. */
export type OwnFinding = Pick<Finding, "kind"> &
  Partial<Pick<Finding, "digest" | "detail" | "quarantinedCount">>;

interface Answer {
  readonly finding: Finding;
  readonly atMs: number;
}

/** A copy that has been out of service for this long is polled for less often. */
export const LONG_MS = 5_000;
const ASK_MS = 200;
const ASK_SLOWLY_MS = 2_000;
const ANSWER_LASTS_MS = 3 * ASK_SLOWLY_MS;

/** Returns the interval between polls for a copy that has been out of service for `outageMs`. */
export function pollIntervalMs(outageMs: number): number {
  return outageMs > LONG_MS ? ASK_SLOWLY_MS : ASK_MS;
}

/** Exchanges findings with the other members, and remembers their recent answers. */
export class FindingPoll {
  readonly #parts: FindingPollParts;
  readonly #find: (database: number, index: LogIndex) => OwnFinding;
  /** The members' latest findings, by database id. */
  readonly #answers = new Map<number, Map<NodeId, Answer>>();

  /** @param find returns this node's finding */
  constructor(parts: FindingPollParts, find: (database: number, index: LogIndex) => OwnFinding) {
    this.#parts = parts;
    this.#find = find;
  }

  #own(database: number, index: LogIndex, asks = false): Finding {
    return { digest: 0, detail: "", ...this.#find(database, index), database, index, asks };
  }

  /** Sends this node's finding to all other members, and requests theirs. */
  ask(database: number, index: LogIndex): void {
    const { id, raft, transport } = this.#parts;
    const own = this.#own(database, index, true);
    for (const to of memberIds(raft.status().configuration))
      if (to !== id) transport.sendFinding(to, own);
  }

  /** @param awaited the entry that this node is asking about, if any */
  received(from: NodeId, finding: Finding, awaited = finding.index): void {
    const { environment, transport, raft } = this.#parts;
    const { database, index, asks } = finding;
    if (asks) transport.sendFinding(from, this.#own(database, index));
    // A question about another entry matters too: it shows that the sender's copy is out of
    // service.
    if (!isMember(raft.status().configuration, from) || (index !== awaited && !asks)) return;
    const answers = this.#answers.get(database) ?? new Map<NodeId, Answer>();
    this.#answers.set(database, answers.set(from, { finding, atMs: environment.monotonicMs() }));
  }

  /** Returns the recent findings of all members on an entry, including this node's. */
  findings(database: number, index: LogIndex): Map<NodeId, FindingKey> {
    const { id, raft } = this.#parts;
    const found = new Map<NodeId, FindingKey>();
    for (const member of memberIds(raft.status().configuration)) {
      const finding = member === id ? this.#own(database, index) : this.recent(database, member);
      if (finding === null) continue;
      const key = finding.index === index ? keyOf(finding) : finding.asks ? UNKNOWN : null;
      if (key !== null) found.set(member, key);
    }
    return found;
  }

  /** Returns a member's latest finding on any entry of a database, or null if it has expired. */
  recent(database: number, from: NodeId): Finding | null {
    const answer = this.#answers.get(database)?.get(from);
    return answer === undefined || this.#hasExpired(answer) ? null : answer.finding;
  }

  hasAnswerBefore(database: number, beforeMs: number): boolean {
    return [...(this.#answers.get(database)?.values() ?? [])].some(({ atMs }) => atMs < beforeMs);
  }

  /** Forgets the databases whose answers have all expired. */
  prune(): void {
    for (const [database, answers] of this.#answers)
      if ([...answers.values()].every((one) => this.#hasExpired(one)))
        this.#answers.delete(database);
  }

  #hasExpired({ atMs }: Answer): boolean {
    return this.#parts.environment.monotonicMs() - atMs >= ANSWER_LASTS_MS;
  }
}

/** @returns null if the node has not applied the entry yet */
export function keyOf({ kind, digest, detail }: Finding): FindingKey | null {
  switch (kind) {
    case "agrees":
      return AS_LOGGED;
    case "differs":
      return digest === 0 ? `nothing: ${detail}` : `digest ${digest}`;
    case "unknown":
      return UNKNOWN;
    case "copied":
      return COPIED;
    case "notYet":
      return null;
  }
}

/** Counts only the results from voters, including both halves of a joint configuration. */
export function countVotes(
  configuration: Configuration,
  findings: ReadonlyMap<NodeId, FindingKey>,
): Vote {
  // The remaining voters could all report a result that has not been seen yet.
  const keys = new Set<FindingKey>([...findings.values(), "another"]);
  keys.delete(UNKNOWN);
  keys.delete(COPIED);
  let isOpen = false;
  for (const key of keys) {
    const votes = new Map([...findings].map(([id, found]) => [id, found === key]));
    const tally = quorumTally(configuration, votes);
    if (tally === "won" && key !== "another") return { kind: "majority", key };
    if (tally === "pending") isOpen = true;
  }
  return { kind: isOpen ? "open" : "none" };
}

/**
 * For each database on which all voters have agreed, this node's `fetchedIndex` at that time. A
 * later fetch changes that index, and so ends the confirmation.
 */
export interface ConfirmedCopies {
  readonly entries: ReadonlyMap<number, LogIndex>;
  replace(entries: ReadonlyMap<number, LogIndex>): void;
}
