/**
 * Compares each database across all nodes, once a day by default (docs/decisions/repair.md#content-check).
 *
 * 1. The leader pauses writes, logs the start of the check, and takes a snapshot of its database.
 * 2. Each follower takes a snapshot of its own database just before it applies that entry.
 * 3. Each node reads its snapshot in a separate process and sends a digest of each database to the voters.
 * 4. A node whose digest differs from the majority's fetches that database from a node in the majority.
 * 5. The leader logs the digests that a majority has confirmed, so that a restored copy can be compared with them.
 *
 * The first round covers the catalog and main. If there are named databases, further rounds follow, each for a few of them.
 * The state of a check is not persisted, so a node that restarts skips the current check.
 */

import { CATALOG, FIRST_NAMED_ID } from "../../model/databases.ts";
import { type Problem, problem } from "../../model/problems.ts";
import { ANONYMOUS } from "../../model/users.ts";
import type { ContentCodec } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { BeginCall } from "../../ports/node-service.ts";
import type {
  ContentDigests,
  ContentReader,
  DigestEvents,
  RunningDigest,
} from "../../ports/snapshot.ts";
import type { Transport } from "../../ports/transport.ts";
import type { Entry, EntryId, LogIndex, NodeId } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";
import type { ContentReport } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { Writes } from "../write/writes.ts";
import { countVotes, UNKNOWN } from "./findings.ts";

export interface ContentCheckParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly contents: ContentCodec;
  readonly transport: Pick<Transport, "sendContentReport">;
  /** If undefined, this node does not participate in checks. */
  readonly contentReader: ContentReader | undefined;
  /** Interval between the checks that this node starts as leader, or 0 to disable them. */
  readonly contentCheckMs: number;
  clusterId(): string | null;
  readonly raft: Pick<RaftLoop, "status" | "propose">;
  readonly writes: Pick<Writes, "begin">;
  /** Whether this node is accepting writes and all voters are running the same version. */
  mayBegin(): boolean;
  /** Resumes applying the entries that `admit` held back. */
  resumeApplying(): void;
  differs(difference: ContentDifference): void;
}

/** A database whose content on this node is not the cluster's. */
export interface ContentDifference {
  /** The entry that began the check. */
  readonly at: EntryId;
  /** The database's id, or `CATALOG_ID`. */
  readonly id: number;
  /** The nodes that have the right content. It is empty if an administrator must choose. */
  readonly sources: readonly NodeId[];
  /** Whether there was no majority, so that the content of the check's leader counts. */
  readonly isDisputed: boolean;
}

/** What this node has read in one round. */
interface Reading {
  /** The last entry in the snapshot. */
  readonly index: LogIndex;
  readonly digests: ReadonlyMap<number, ContentDigests>;
}

/** Time limit for taking a snapshot. In the meantime, the leader pauses writes and followers stop applying entries. */
const HOLD_MS_MAX = 2_000;
/** A check is abandoned if the WAL grows by this much while it runs, because a large WAL slows reads and fills the disk. */
const WAL_BYTES_MAX = 1024 ** 3;
/** A database is skipped if no further row of it has been read for this long. */
const STALL_MS_MAX = 60_000;
/** Interval between requests for missing digests. */
const ASK_MS = 2_000;
/** A check that could not start is retried after this fraction of the interval. */
const RETRY_FRACTION = 1 / 24;

/** A status names at most this many skipped databases. */
const PROBLEMS_MAX = 10;

/** The interval between two rounds of a check. Each round pauses writes briefly. */
const ROUND_MS = 5_000;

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
  /** The monotonic time at which the next check is due, or null if it has not been scheduled yet. */
  #dueAtMs: number | null = null;
  /** The next round of the current check, or null if the last round has ended or been skipped. */
  #round: { readonly from: number; dueAtMs: number } | null = null;
  /** The entry that began the last check. */
  #at: EntryId = { index: 0, term: 0 };
  #reading: RunningDigest | null = null;
  /** Resumes normal operation once the snapshot has been taken. Null if nothing is paused. */
  #release: (() => void) | null = null;
  /** Whether this follower has stopped applying entries while it takes its snapshot. */
  #isHeld = false;
  /** The most recently computed digests, which may belong to an earlier check. Read them through `#own`. */
  #digests: Reading | null = null;
  readonly #found = new Map<NodeId, ContentReport>();
  #askedAtMs = 0;
  /** For each database whose comparison has ended, whether a majority has the same content as this node. */
  readonly #confirmed = new Map<number, boolean>();
  /** Whether this node began the last check. */
  #hasBegun = false;
  /** The index of the most recent check whose digest has been logged. */
  #logged: LogIndex = 0;
  /** One line for each database that the last check has skipped. */
  #skipped: string[] = [];

  constructor(parts: ContentCheckParts) {
    this.#parts = parts;
  }

  /** This node's digests for the current check. They are comparable only if they were taken just before the check's entry. */
  get #own(): Reading["digests"] | null {
    return this.#digests?.index === this.#at.index - 1 ? this.#digests.digests : null;
  }

  get #isDecided(): boolean {
    return this.#confirmed.size === this.#own?.size;
  }

  /** Discards the digests of the old file after the database has been replaced with another node's. */
  replaced(): void {
    this.#giveUp();
    this.#reading = null;
    this.#digests = null;
  }

  problems(): Problem[] {
    return this.#skipped.slice(0, PROBLEMS_MAX).map((line) => {
      const message = `in the content check on node ${this.#parts.id}, ${line}`;
      return problem(
        "DATABASE_UNCHECKED",
        message,
        "run balsa verify, and simplify or replace the database",
      );
    });
  }

  /** Must be called periodically. */
  sweep(): void {
    const { environment, contentCheckMs, raft, mayBegin } = this.#parts;
    const nowMs = environment.monotonicMs();
    const isLeader = raft.status().role === "leader";
    if (isLeader && this.#isHeld) this.#giveUp();
    if (isLeader && this.#isDecided) this.#log();
    if (nowMs >= this.#askedAtMs + ASK_MS) this.#ask();
    if (contentCheckMs === 0) return;
    this.#dueAtMs ??= this.#nextAfter(0);
    const round = this.#round;
    if (nowMs < (round?.dueAtMs ?? this.#dueAtMs) || this.#reading !== null || !mayBegin()) return;
    const retryAtMs = nowMs + contentCheckMs * RETRY_FRACTION;
    if (round === null) this.#dueAtMs = retryAtMs;
    else round.dueAtMs = retryAtMs;
    this.#lead(round?.from);
  }

  /** Returns the time of the next check. It is derived from the cluster id, so that clusters on one machine are staggered. */
  #nextAfter(delayMs: number): number {
    const { environment, contentCheckMs: intervalMs, clusterId } = this.#parts;
    const offsetMs = (Number.parseInt(clusterId()?.slice(0, 8) ?? "0", 16) / 2 ** 32) * intervalMs;
    const sinceMs = (environment.wallMs() + delayMs - offsetMs) % intervalMs;
    return environment.monotonicMs() + delayMs + intervalMs - sinceMs;
  }

  // --- taking the snapshot ----------------------------------------------------------------------------------------

  #lead(from: number | undefined): void {
    const { writes, raft, contents } = this.#parts;
    this.#read(from, (digest) => {
      const hold = writes.begin(HOLD, {
        opened: () => {
          const result = raft.propose(contents.encode({ index: 0, digest: "", from }));
          if (result.kind === "refused") return digest.cancel();
          this.#began(result.last);
          this.#hasBegun = true;
          digest.open();
        },
        // This is also called when `release` ends the transaction.
        failed: () => {
          if (this.#release !== null) digest.cancel();
        },
      });
      this.#release = () => hold.cancel();
    });
  }

  /**
   * Returns how many of these entries may be applied now, or 0 while the snapshot is being taken.
   * Entries that precede the start of a check are applied as a separate batch.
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
      const isNew = entry.index !== this.#at.index || entry.term !== this.#at.term;
      if (isNew && count === 0) this.#follow(entry, step.from);
      if (this.#isHeld || (isNew && count > 0)) return count;
    }
    return entries.length;
  }

  #follow(entry: Entry, from: number | undefined): void {
    const { contentReader, raft, environment, resumeApplying } = this.#parts;
    this.#began(entry);
    // A new leader must not pause, because it cannot execute requests until it has applied every entry.
    if (contentReader === undefined || raft.status().role === "leader") return;
    this.#isHeld = true;
    const timer = environment.after(HOLD_MS_MAX, () => this.#giveUp());
    this.#read(from, (digest) => digest.open());
    this.#release = () => {
      timer.cancel();
      this.#isHeld = false;
      resumeApplying();
    };
  }

  #began({ index, term }: EntryId): void {
    this.#at = { index, term };
    this.#digests = null;
    this.#confirmed.clear();
    this.#hasBegun = false;
    this.#round = null;
    const { contentCheckMs } = this.#parts;
    if (contentCheckMs > 0) this.#dueAtMs = this.#nextAfter(contentCheckMs / 2);
  }

  /** Starts the digest process. `ready` is called once the process is waiting for `open`. */
  #read(from: number | undefined, ready: (digest: RunningDigest) => void): void {
    const { contentReader, logger, environment, contentCheckMs } = this.#parts;
    this.#reading?.cancel();
    const digests = new Map<number, ContentDigests>();
    let index = -1;
    /** The database that is being read. */
    let current: number | null = null;
    let currentName = "";
    /** Why that database is skipped. */
    let skipped: string | null = null;
    let position = { text: "", sinceMs: environment.monotonicMs() };
    const events: DigestEvents = {
      ready: () => {
        if (digest !== undefined && this.#reading === digest) ready(digest);
      },
      opened: (at) => {
        index = at.index;
        if (from === undefined) this.#skipped = [];
        if (this.#reading === digest) this.#released();
      },
      progress: (table, rows) => {
        const [text, nowMs] = [`${current} ${table} ${rows}`, environment.monotonicMs()];
        if (text !== position.text) position = { text, sinceMs: nowMs };
        else if (current !== null && nowMs - position.sinceMs > STALL_MS_MAX) {
          skipped = `database "${currentName}" was not checked: it made no progress for ${STALL_MS_MAX} ms`;
          digest?.cancel();
        }
      },
      database: (id, found, file) => {
        currentName = file?.name ?? "";
        current = found === null ? id : null;
        if (found !== null) digests.set(id, found);
      },
      table: ({ name, hash }) => {
        if (hash.startsWith("unreadable"))
          logger.error({ table: name, hash }, "a table is damaged");
      },
      damage() {},
      unchecked: (line) => {
        skipped = line;
      },
      ended: (error, all) => {
        if (this.#reading !== digest) return;
        this.#reading = null;
        this.#released();
        this.#digests = error === null || current !== null ? { index, digests } : null;
        // A database that cannot be read to the end does not keep the later ones from being checked.
        const next = current === null ? all?.next : Math.max(current + 1, FIRST_NAMED_ID);
        const dueAtMs = environment.monotonicMs() + Math.min(ROUND_MS, contentCheckMs);
        if (next !== undefined) this.#round = { from: next, dueAtMs };
        if (skipped !== null) this.#skipped.push(skipped);
        const reason = skipped ?? error?.message;
        if (reason !== undefined)
          logger.warn({ reason }, "this node is skipping the content check");
        this.#ask();
      },
    };
    const digest = contentReader?.digest({ deep: false, from }, events, WAL_BYTES_MAX);
    this.#reading = digest ?? null;
  }

  #released(): void {
    const release = this.#release;
    this.#release = null;
    release?.();
  }

  #giveUp(): void {
    this.#reading?.cancel();
    this.#released();
  }

  // --- comparing --------------------------------------------------------------------------------------------------

  /** Handles a digest from another node. */
  received(from: NodeId, report: ContentReport): void {
    this.#found.set(from, report);
    if (report.asks) this.#send(from, false);
    this.#compare();
  }

  #ask(): void {
    const { id, raft, environment } = this.#parts;
    this.#askedAtMs = environment.monotonicMs();
    if (this.#own === null || this.#isDecided) return;
    for (const voter of voterIds(raft.status().configuration)) {
      if (voter !== id && !this.#isForCurrentCheck(this.#found.get(voter))) this.#send(voter, true);
    }
    this.#compare();
  }

  #send(to: NodeId, asks: boolean): void {
    if (this.#own !== null)
      this.#parts.transport.sendContentReport(to, this.#report(this.#own, asks));
  }

  #report(own: Reading["digests"], asks: boolean): ContentReport {
    const digests = [...own].map(([database, { all }]) => ({ database, digest: all }));
    return { ...this.#at, isInitiator: this.#hasBegun, digests, asks };
  }

  #isForCurrentCheck(report: ContentReport | undefined): report is ContentReport {
    return report?.index === this.#at.index && report.term === this.#at.term;
  }

  #compare(): void {
    const { id: self, raft, logger, differs } = this.#parts;
    const own = this.#own;
    if (own === null || this.#isDecided) return;
    const { configuration } = raft.status();
    const reports = [...this.#found, [self, this.#report(own, false)] as const]
      .filter(([, report]) => this.#isForCurrentCheck(report))
      .map(([node, { isInitiator, digests }]) => ({
        node,
        isInitiator,
        digests: new Map(digests.map(({ database, digest }) => [database, digest])),
      }));
    const isComplete = voterIds(configuration).every((voter) =>
      reports.some(({ node }) => node === voter),
    );
    for (const [id, { all }] of own) {
      if (this.#confirmed.has(id)) continue;
      const digests = new Map(
        reports.map(({ node, digests }) => [node, digests.get(id) ?? UNKNOWN]),
      );
      const vote = countVotes(configuration, digests);
      if (vote.kind !== "majority" && !isComplete) continue;
      const isDisputed = vote.kind !== "majority";
      const chosen = isDisputed
        ? reports.find(({ isInitiator }) => isInitiator)?.digests.get(id)
        : vote.key;
      this.#confirmed.set(id, !isDisputed && chosen === all);
      if (
        chosen === all ||
        [...digests.values()].every((other) => other === all || other === UNKNOWN)
      )
        continue;
      const sources = [...digests].filter(([, digest]) => digest === chosen).map(([node]) => node);
      differs({ at: this.#at, id, sources, isDisputed });
    }
    if (this.#isDecided && [...this.#confirmed.values()].every(Boolean))
      logger.info({ ...this.#at }, "the content check found no damage");
  }

  #log(): void {
    const { contents, raft } = this.#parts;
    const { index } = this.#at;
    if (this.#logged >= index) return;
    const confirmed = [...(this.#own ?? [])]
      .filter(([id, { content }]) => content !== null && this.#confirmed.get(id))
      .map(([id, { content }]) => [id, content]);
    if (confirmed.length === 0) return;
    const digest = JSON.stringify(Object.fromEntries(confirmed));
    if (raft.propose(contents.encode({ index, digest })).kind === "accepted") this.#logged = index;
  }
}
