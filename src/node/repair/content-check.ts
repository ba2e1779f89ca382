/**
 * Compares the entire database across all nodes, once a day by default (docs/decisions/divergence.md).
 *
 * 1. The leader pauses writes, logs the start of the check, and takes a snapshot of its database.
 * 2. Each follower takes a snapshot of its own database just before it applies that entry.
 * 3. Each node reads its snapshot in a separate process and sends the digest to the voters.
 * 4. A node whose digest differs from the majority's fetches the database from a node in that majority (divergence-repair.ts).
 * 5. The leader logs the digest, so that a restored copy can be compared with it.
 *
 * The first round covers main. If there are named databases, further rounds follow, each for a few of them.
 * The state of a check is not persisted, so a node that restarts skips the current check.
 */

import { ANONYMOUS } from "../../model/users.ts";
import type { ContentCodec } from "../../ports/engine.ts";
import type { Environment, Logger } from "../../ports/environment.ts";
import type { BeginCall } from "../../ports/node-service.ts";
import type {
  ContentReader,
  DigestEvents,
  RunningDigest,
  SnapshotDigests,
} from "../../ports/snapshot.ts";
import type { Transport } from "../../ports/transport.ts";
import type { Entry, EntryId, LogIndex, NodeId } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { Writes } from "../write/writes.ts";
import { countVotes } from "./divergence-vote.ts";

export interface ContentCheckParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly contents: ContentCodec;
  readonly transport: Pick<Transport, "sendFinding">;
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
  /** Called when this node's content differs from the majority's. `sources` lists that majority, or is empty if there is none. */
  differs(at: EntryId, sources: readonly NodeId[]): void;
}

/** Time limit for taking a snapshot. In the meantime, the leader pauses writes and followers stop applying entries. */
const HOLD_MS_MAX = 2_000;
/** A check is abandoned if the WAL grows by this much while it runs, because a large WAL slows reads and fills the disk. */
const WAL_BYTES_MAX = 1024 ** 3;
/** Interval between requests for missing digests. */
const ASK_MS = 2_000;
/** A check that could not start is retried after this fraction of the interval. */
const RETRY_FRACTION = 1 / 24;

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
  #digests: SnapshotDigests | null = null;
  readonly #found = new Map<NodeId, Finding>();
  #askedAtMs = 0;
  /** Whether a majority has the same content as this node. */
  #isConfirmed = false;
  /** The index of the most recent check whose digest has been logged. */
  #logged: LogIndex = 0;

  constructor(parts: ContentCheckParts) {
    this.#parts = parts;
  }

  /** This node's digests for the current check. They are comparable only if they were taken just before the check's entry. */
  get #own(): SnapshotDigests | null {
    return this.#digests?.index === this.#at.index - 1 ? this.#digests : null;
  }

  /** Discards the digests of the old file after the database has been replaced with another node's. */
  replaced(): void {
    this.#giveUp();
    this.#reading = null;
    this.#digests = null;
  }

  /** Must be called periodically. */
  sweep(): void {
    const { environment, contentCheckMs, raft, mayBegin } = this.#parts;
    const nowMs = environment.monotonicMs();
    const isLeader = raft.status().role === "leader";
    if (isLeader && this.#isHeld) this.#giveUp();
    if (this.#isConfirmed && isLeader) this.#log();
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
    this.#isConfirmed = false;
    this.#round = null;
    const { contentCheckMs } = this.#parts;
    if (contentCheckMs > 0) this.#dueAtMs = this.#nextAfter(contentCheckMs / 2);
  }

  /** Starts the digest process. `ready` is called once the process is waiting for `open`. */
  #read(from: number | undefined, ready: (digest: RunningDigest) => void): void {
    const { contentReader, logger, environment, contentCheckMs } = this.#parts;
    this.#reading?.cancel();
    const events: DigestEvents = {
      ready: () => {
        if (digest !== undefined && this.#reading === digest) ready(digest);
      },
      opened: () => {
        if (this.#reading === digest) this.#released();
      },
      progress() {},
      table: ({ name, hash }) => {
        if (hash.startsWith("unreadable"))
          logger.error({ table: name, hash }, "a table is damaged");
      },
      damage() {},
      unchecked() {},
      ended: (error, digests) => {
        if (this.#reading !== digest) return;
        this.#reading = null;
        this.#released();
        this.#digests = digests;
        const dueAtMs = environment.monotonicMs() + Math.min(ROUND_MS, contentCheckMs);
        if (digests?.next !== undefined) this.#round = { from: digests.next, dueAtMs };
        if (error === null) this.#ask();
        else logger.warn({ reason: error.message }, "this node is skipping the content check");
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
  received(from: NodeId, finding: Finding): void {
    this.#found.set(from, finding);
    if (finding.asks) this.#send(from, false);
    this.#compare();
  }

  #ask(): void {
    const { id, raft, environment } = this.#parts;
    this.#askedAtMs = environment.monotonicMs();
    if (this.#own === null || this.#isConfirmed) return;
    for (const voter of voterIds(raft.status().configuration)) {
      if (voter !== id && !this.#isForCurrentCheck(this.#found.get(voter))) this.#send(voter, true);
    }
    this.#compare();
  }

  #send(to: NodeId, asks: boolean): void {
    if (this.#own === null) return;
    const effect = { kind: "content", digest: 0, detail: this.#own.all } as const;
    this.#parts.transport.sendFinding(to, { ...this.#at, ...effect, asks });
  }

  #isForCurrentCheck(finding: Finding | undefined): finding is Finding {
    return finding?.index === this.#at.index && finding.term === this.#at.term;
  }

  #compare(): void {
    const { id, raft, logger, differs } = this.#parts;
    if (this.#own === null || this.#isConfirmed) return;
    const digests = new Map([[id, this.#own.all]]);
    for (const [node, finding] of this.#found) {
      if (this.#isForCurrentCheck(finding)) digests.set(node, finding.detail);
    }
    const vote = countVotes(raft.status().configuration, digests);
    if (vote.kind === "open") return;
    const majority = vote.kind === "majority" ? vote.key : null;
    this.#isConfirmed = majority === this.#own.all;
    if (this.#isConfirmed) return logger.info({ ...this.#at }, "the content check found no damage");
    this.#digests = null;
    const sources = [...digests].filter(([, digest]) => digest === majority);
    differs(
      this.#at,
      sources.map(([node]) => node),
    );
  }

  #log(): void {
    const { contents, raft } = this.#parts;
    const { index } = this.#at;
    const digest = this.#own?.content ?? null;
    if (digest === null || this.#logged >= index) return;
    const result = raft.propose(contents.encode({ index, digest }));
    if (result.kind === "accepted") this.#logged = index;
  }
}
