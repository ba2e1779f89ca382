/** One round of a content check on one node: its digests, and the vote on each database. */

import type { Environment, Logger } from "../../ports/environment.ts";
import type {
  ContentDigests,
  ContentReader,
  DamagedDatabase,
  DigestProgress,
  DigestScope,
  RunningDigest,
} from "../../ports/snapshot.ts";
import type { Transport } from "../../ports/transport.ts";
import type { EntryId, NodeId } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";
import type {
  CheckResultResponse,
  ContentReport,
  DatabaseDigest,
  TableDigest,
} from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import { countVotes, UNKNOWN } from "./findings.ts";

export interface CheckRoundParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly transport: Pick<Transport, "sendContentReport">;
  readonly contentReader: ContentReader;
  readonly raft: Pick<RaftLoop, "status">;
  differs(difference: ContentDifference): void;
  /** Reports a file that is damaged, whatever the other nodes have. Its id may be `CATALOG_ID`. */
  damaged(database: DamagedDatabase): void;
}

/** A database whose content on this node is not the cluster's. */
export interface ContentDifference {
  /** The entry that began the round. */
  readonly at: EntryId;
  /** The database's id, or `CATALOG_ID`. */
  readonly id: number;
  /** The generation of the file that was read, which may have been repaired since. */
  readonly generation: number | undefined;
  /** The nodes that have the right content. It is empty if an administrator must choose. */
  readonly sources: readonly NodeId[];
  /** Whether there was no majority, so that the content of the round's leader counts. */
  readonly isDisputed: boolean;
}

export interface RoundScope extends DigestScope {
  /** Whether `balsa verify` has requested the round, and will fetch the digests of its tables. */
  readonly isRequested: boolean;
}

export interface RoundEvents {
  /** Whether this node's file may come from another node, and no check has confirmed it since. */
  isCopy(id: number): boolean;
  /** All voters have this node's content of these databases. */
  unanimous(ids: readonly number[]): void;
  /** The snapshots can be taken with `open`. */
  ready(): void;
  /** The snapshots have been taken, or never will be. This is called once. */
  resume(): void;
  /** All files have been read. @param next the first id that this node has left for later */
  read(next: number | undefined): void;
}

type State =
  | { readonly kind: "opening" | "reading" | "read" }
  | { readonly kind: "skipped"; readonly reason: string };

/** Interval between requests for missing digests. */
const ASK_MS = 2_000;

export const NO_RESULT: CheckResultResponse = {
  state: "waiting",
  ...{ reason: "", table: "", rows: 0, filesLeft: 0, tables: [], damage: [], unchecked: [] },
};

export class CheckRound {
  /** The entry that began the round. The leader knows it only once it has paused writes. */
  at: EntryId = { index: 0, term: 0 };
  /** Whether this node has logged that entry. */
  isInitiator = false;
  /** For each database that could not be checked, a line with the reason. */
  readonly unchecked = new Map<number, string>();
  readonly #parts: CheckRoundParts;
  readonly #scope: RoundScope;
  readonly #events: RoundEvents;
  #state: State = { kind: "opening" };
  #reading: RunningDigest | null = null;
  #progress: DigestProgress = { table: "", rows: 0, filesLeft: 0 };
  readonly #digests = new Map<
    number,
    ContentDigests & Pick<ContentDifference, "generation"> & Pick<DatabaseDigest, "isCopy">
  >();
  /** The databases whose digests have lost, and must not mislead a node that asks later. */
  readonly #outvoted = new Set<number>();
  /** The id of the first database that this node has left for the next round. */
  #ownNext: number | undefined;
  readonly #tables: TableDigest[] = [];
  readonly #damage: string[] = [];
  readonly #reports = new Map<NodeId, ContentReport>();
  #askedAtMs = 0;
  /** For each database whose vote has ended, whether a majority has this node's content. */
  readonly #confirmed = new Map<number, boolean>();
  /** The confirmed databases on which a voter has not reported, and may still cause a tie. */
  readonly #provisional = new Set<number>();

  constructor(parts: CheckRoundParts, scope: RoundScope, events: RoundEvents) {
    this.#parts = parts;
    this.#scope = scope;
    this.#events = events;
  }

  get isDaily(): boolean {
    return !this.#scope.isRequested;
  }

  get isOpening(): boolean {
    return this.#state.kind === "opening";
  }

  get isReading(): boolean {
    return this.isOpening || this.#state.kind === "reading";
  }

  get isDecided(): boolean {
    return this.#state.kind === "read" && this.#confirmed.size === this.#digests.size;
  }

  /** The id with which the next round must begin, if any. Each node can end its round early. */
  get next(): number | undefined {
    const ids = [this.#ownNext, ...[...this.#reports.values()].map(({ next }) => next)];
    const defined = ids.filter((id) => id !== undefined);
    return defined.length === 0 ? undefined : Math.min(...defined);
  }

  is({ index, term }: EntryId): boolean {
    return this.at.index === index && this.at.term === term;
  }

  // --- reading -----------------------------------------------------------------------------------

  /** Starts the process that reads the files. */
  start(): void {
    const { contentReader, logger, damaged } = this.#parts;
    this.#reading = contentReader.digest(this.#scope, {
      ready: () => this.isOpening && this.#events.ready(),
      opened: ({ index }) => {
        if (!this.isOpening) return;
        if (index !== this.at.index - 1)
          return this.skip(`its snapshot is at log index ${index}, not ${this.at.index - 1}`);
        this.#state = { kind: "reading" };
        this.#events.resume();
      },
      progress: (progress) => {
        this.#progress = progress;
      },
      database: ({ id, generation, digests, tables }) => {
        const origin = this.#events.isCopy(id) && { isCopy: true };
        if (digests !== null) this.#digests.set(id, { ...digests, generation, ...origin });
        for (const table of tables) {
          if (this.#scope.isRequested) this.#tables.push({ database: id, ...table });
          if (digests !== null && table.hash.startsWith("unreadable"))
            logger.error({ table: table.name, hash: table.hash }, "a table cannot be read");
        }
      },
      damaged: ({ id, name, generation, fault }, lines) => {
        // A file that can be read to the end may still be damaged, and must not vote.
        this.#digests.delete(id);
        this.#damage.push(...lines.map((line) => `database "${name}": ${line}`));
        if (this.isReading && fault === null)
          damaged({ id, name, generation, reason: lines[0] ?? "" });
      },
      unchecked: (id, line) => {
        this.unchecked.set(id, line);
        logger.warn({ reason: line }, "the content check has skipped a database");
      },
      ended: (error, next) => {
        if (!this.isReading) return;
        if (error !== null) return this.skip(error.message);
        this.#state = { kind: "read" };
        this.#ownNext = next;
        this.#events.read(next);
        // These nodes have asked before this one could answer.
        for (const [node, { asks }] of this.#reports) if (asks) this.#send(node, false);
        this.#ask();
      },
    });
  }

  /** Takes the snapshots. */
  open(): void {
    this.#reading?.open();
  }

  /** Ends this node's part in the round, and discards what it has read. */
  skip(reason: string): void {
    const { isOpening, isReading } = this;
    if (this.#state.kind === "skipped") return;
    this.#state = { kind: "skipped", reason };
    if (!isReading) return;
    this.#parts.logger.warn({ reason }, "this node is skipping the content check");
    this.#reading?.cancel();
    if (isOpening) this.#events.resume();
  }

  /** Returns what `balsa verify` shows. The round is done once its findings have been reported. */
  result(): CheckResultResponse {
    const state = this.#state;
    if (state.kind === "skipped") return { ...NO_RESULT, state: "skipped", reason: state.reason };
    if (state.kind !== "read") return { ...NO_RESULT, state: "reading", ...this.#progress };
    if (!this.isDecided)
      return { ...NO_RESULT, reason: "other voters have not sent their digests" };
    const lines = { damage: this.#damage, unchecked: [...this.unchecked.values()] };
    return { ...NO_RESULT, state: "done", tables: this.#tables, ...lines, next: this.next };
  }

  // --- voting ------------------------------------------------------------------------------------

  received(from: NodeId, report: ContentReport): void {
    this.#reports.set(from, report);
    if (this.#state.kind !== "read") return;
    if (report.asks) this.#send(from, false);
    this.#compare();
  }

  /** Must be called periodically. */
  sweep(): void {
    const isDue = this.#parts.environment.monotonicMs() >= this.#askedAtMs + ASK_MS;
    if (isDue && this.#state.kind === "read" && !this.isDecided) this.#ask();
  }

  #ask(): void {
    const { id, raft, environment } = this.#parts;
    this.#askedAtMs = environment.monotonicMs();
    for (const voter of voterIds(raft.status().configuration))
      if (voter !== id && !this.#reports.has(voter)) this.#send(voter, true);
    this.#compare();
  }

  #send(to: NodeId, asks: boolean): void {
    this.#parts.transport.sendContentReport(to, this.#report(asks));
  }

  #report(asks: boolean): ContentReport {
    const digests = [...this.#digests]
      .filter(([id]) => !this.#outvoted.has(id))
      .map(([database, { all, isCopy }]) => ({ database, digest: all, ...(isCopy && { isCopy }) }));
    return { ...this.at, isInitiator: this.isInitiator, digests, asks, next: this.#ownNext };
  }

  #compare(): void {
    const { id: self, raft, logger, differs } = this.#parts;
    const wasDecided = this.isDecided;
    if (wasDecided && this.#provisional.size === 0) return;
    const { configuration } = raft.status();
    const reports = [...this.#reports, [self, this.#report(false)] as const].map(
      ([node, { isInitiator, digests }]) => ({
        node,
        isInitiator,
        digests: new Map(digests.map((one) => [one.database, one])),
      }),
    );
    const voters = voterIds(configuration);
    const isComplete = voters.every((voter) => reports.some(({ node }) => node === voter));
    // The round's own voters may have outvoted a node, which has been repaired since it reported.
    const hasOtherMembers = configuration.index > this.at.index;
    const unanimous: number[] = [];
    for (const [id, { all, generation }] of this.#digests) {
      if (this.#confirmed.has(id) && !this.#provisional.delete(id)) continue;
      const digests = new Map(
        reports.map(({ node, digests }) => [node, digests.get(id)?.digest ?? UNKNOWN]),
      );
      const vote = countVotes(configuration, digests);
      if (vote.kind !== "majority" && !isComplete) continue;
      const votes = reports
        .filter(({ node }) => voters.includes(node))
        .flatMap(({ digests }) => digests.get(id) ?? []);
      if (vote.kind === "majority" && isTie(votes, vote.key)) {
        this.#confirmed.set(id, false);
        differs({ at: this.at, id, generation, sources: [], isDisputed: true });
        continue;
      }
      const isDisputed = vote.kind !== "majority";
      const chosen = isDisputed
        ? reports.find(({ isInitiator }) => isInitiator)?.digests.get(id)?.digest
        : vote.key;
      this.#confirmed.set(id, !isDisputed && chosen === all);
      if (!isComplete && chosen === all) this.#provisional.add(id);
      if (voters.every((voter) => digests.get(voter) === all)) unanimous.push(id);
      if (
        chosen === all ||
        [...digests.values()].every((other) => other === all || other === UNKNOWN)
      )
        continue;
      // The vote of a node that has postponed this database may give a majority in the next round.
      if (isDisputed && (hasOtherMembers || id >= (this.next ?? Number.POSITIVE_INFINITY))) {
        logger.warn(
          { ...this.at, id },
          "a difference without a majority is left to the next check",
        );
        continue;
      }
      this.#outvoted.add(id);
      const sources = [...digests].filter(([, digest]) => digest === chosen).map(([node]) => node);
      differs({ at: this.at, id, generation, sources, isDisputed });
    }
    this.#events.unanimous(unanimous);
    const isClean = this.#damage.length + this.unchecked.size === 0;
    if (!wasDecided && this.isDecided && isClean && [...this.#confirmed.values()].every(Boolean))
      logger.info({ ...this.at }, "the content check found no damage");
  }

  /** Returns the content digests that a majority has confirmed, by database id. */
  confirmed(): [id: number, digest: string][] {
    return [...this.#digests].flatMap(([id, { content }]): [number, string][] =>
      content !== null && this.#confirmed.get(id) === true ? [[id, content]] : [],
    );
  }
}

/**
 * Whether another content has as many independent witnesses as that of the majority. A file that
 * was copied may only repeat the fault of its source, so copies add nothing to any other witness.
 */
function isTie(votes: readonly DatabaseDigest[], majority: string): boolean {
  const witnesses = (content: string) =>
    Math.max(1, votes.filter(({ digest, isCopy }) => digest === content && isCopy !== true).length);
  return votes.some(
    ({ digest }) => digest !== majority && witnesses(digest) >= witnesses(majority),
  );
}
