/**
 * Runs the reads of `node.db` on the application's thread, with the same code as a reader process.
 * A read that cannot run here, or that fails, goes to the cluster. See
 * docs/decisions/reads.md#local-reads.
 */

import type { ReadCall } from "../client/call/read-call.ts";
import { DatabaseReaders, type DatabaseReadersOptions } from "../engine/reader/database-readers.ts";
import { openLimits } from "../engine/shared/sqlite/open-files.ts";
import { MAIN } from "../model/databases.ts";
import { BalsaError, toFailure } from "../model/errors.ts";
import { clearTimeout, nextTurn, performance, setInterval } from "../std/timers.ts";
import { type GateClient, type KnownFreshness, LATEST } from "./gate-client.ts";

/** Reads go to the cluster if the node has not confirmed for this long that it is up to date. */
const AGE_MS_MAX = 3_000;
/** How long a read waits for the node. */
const WAIT_MS = 250;
/**
 * Consecutive reads share a snapshot for this long. They then yield, so that they cannot starve the
 * event loop.
 */
const TURN_MS = 2;
const SWEEP_MS = 1_000;
const OPEN_MAX = 1_024;

/** The reads between two turns of the event loop. */
interface ReadTurn {
  readonly endsAtMs: number;
  readonly ended: Promise<void>;
  /** The databases in which no tenant can have created a view. */
  readonly trusted: Set<string>;
}

export class LocalReads {
  readonly #id: number;
  readonly #gate: GateClient;
  readonly #options: DatabaseReadersOptions;
  readonly #sweeper = setInterval(() => this.#sweep(), SWEEP_MS).unref();
  #open: { readonly known: KnownFreshness; readonly readers: DatabaseReaders } | null = null;
  #turn: ReadTurn | null = null;
  /** After a read has waited in vain, reads go to the cluster until a probe succeeds. */
  #state: "serving" | "behind" | "probing" = "serving";
  /** Session reads must see all writes that were acknowledged before this time. */
  #sessionFromMs = Number.NEGATIVE_INFINITY;

  constructor(id: number, gate: GateClient, options: DatabaseReadersOptions) {
    this.#id = id;
    this.#gate = gate;
    const { count, bytes } = openLimits().reader;
    // The application needs file descriptors too.
    const openLimit = { count: Math.min(OPEN_MAX, count / 4), bytes };
    this.#options = { ...options, openLimit, sharesProcess: true };
  }

  /**
   * Makes later session reads see the present, because the client has seen data without its log
   * index.
   */
  requireLatest(): void {
    this.#sessionFromMs = performance.now();
  }

  /** Completes a read, or else calls `send`. */
  serve(call: ReadCall, send: () => void): void {
    if (this.#state !== "serving") {
      void this.#probe();
      return send();
    }
    const { known } = this.#gate;
    const isInTurn = this.#turn === null || call.startedAt < this.#turn.endsAtMs;
    const isReady = known !== null && isInTurn && known.confirmedAtMs > this.#freshFromMs(call);
    const outcome = isReady ? this.#run(call, known) : "behind";
    if (outcome === "failed") send();
    else if (outcome === "behind") void this.#waitAndRun(call, send);
  }

  /** Returns the time before which all acknowledged writes must be visible to a read. */
  #freshFromMs({ consistency, startedAt, request }: ReadCall): number {
    if (consistency === "linearizable") return startedAt;
    if (consistency === "session") return Math.max(startedAt - AGE_MS_MAX, this.#sessionFromMs);
    return startedAt - Math.min(request.maxStalenessMs || AGE_MS_MAX, AGE_MS_MAX);
  }

  async #waitAndRun(call: ReadCall, send: () => void): Promise<void> {
    const gate = this.#gate;
    const waitMs = Math.min(WAIT_MS, call.deadlineMs / 4);
    const fromMs = this.#freshFromMs(call);
    const { atLeast } = call.request;
    const isFresh = (known: KnownFreshness | null) =>
      known !== null && known.confirmedAtMs >= fromMs;
    let { known } = gate;
    // The node confirms its freshness every second, which is often enough without a round of its
    // own.
    if (
      call.consistency !== "linearizable" &&
      !(isFresh(known) && (known?.readable ?? 0) >= atLeast)
    )
      known = await gate.admit({ consistency: "session", atLeast, maxStalenessMs: 0 }, waitMs);
    if (call.consistency === "linearizable" || (known !== null && !isFresh(known)))
      known = await gate.admit(LATEST, waitMs);
    if (known === null && this.#state === "serving") this.#state = "behind";
    if (this.#turn !== null && performance.now() >= this.#turn.endsAtMs) await this.#turn.ended;
    if (!call.settled && (known === null || this.#run(call, known) !== "served")) send();
  }

  async #probe(): Promise<void> {
    if (this.#state === "probing") return;
    this.#state = "probing";
    this.#state = (await this.#gate.admit(LATEST, WAIT_MS)) === null ? "behind" : "serving";
  }

  #run(call: ReadCall, known: KnownFreshness): "served" | "behind" | "failed" {
    if (known !== this.#gate.known) return "behind";
    const { statement, atLeast, database = MAIN } = call.request;
    try {
      const readers = this.#snapshot(
        known,
        database,
        atLeast > known.readable ? atLeast : known.applied,
      );
      if (readers === null) return "behind";
      // A tenant could block the application with a slow view.
      if (!this.#turn?.trusted.has(database) && readers.mayBeHostile(database)) return "failed";
      this.#turn?.trusted.add(database);
      const lagMs = Math.max(0, Math.ceil(call.startedAt - known.confirmedAtMs));
      for (
        let { bytes, done } = readers.start(statement, database);
        ;
        { bytes, done } = readers.next()
      ) {
        if (known !== this.#gate.known || (!done && performance.now() > call.deadline)) break;
        const { appliedIndex: index } = readers;
        if (
          call.receive({ kind: "query", chunk: bytes, done, node: this.#id, index, lagMs }) ===
          "more"
        )
          continue;
        if (!done) readers.stop();
        call.owner.answered(call);
        return "served";
      }
      readers.stop();
    } catch (error) {
      const isDamaged = error instanceof BalsaError && error.facts["fault"] !== undefined;
      if (isDamaged && known === this.#gate.known) this.#gate.readFailed(toFailure(error));
    }
    call.restart();
    return "failed";
  }

  /**
   * Holds a snapshot of a database until the end of the turn. Returns null if its file lacks the
   * entry `index`.
   */
  #snapshot(known: KnownFreshness, database: string, index: number): DatabaseReaders | null {
    if (this.#open?.known !== known) this.#closeFiles();
    this.#open ??= { known, readers: new DatabaseReaders(this.#options) };
    const { readers } = this.#open;
    this.#turn ??= {
      endsAtMs: performance.now() + TURN_MS,
      ended: this.#endTurn(),
      trusted: new Set(),
    };
    if (readers.holdDatabase(database) >= index) return readers;
    readers.release();
    return readers.holdDatabase(database) >= index ? readers : null;
  }

  async #endTurn(): Promise<void> {
    await nextTurn();
    this.#turn = null;
    this.#open?.readers.release();
  }

  #sweep(): void {
    if (this.#open?.known !== this.#gate.known) this.#closeFiles();
    this.#open?.readers.release();
    this.#open?.readers.closeDropped();
  }

  #closeFiles(): void {
    this.#open?.readers.close();
    this.#open = null;
  }

  close(): void {
    clearTimeout(this.#sweeper);
    this.#closeFiles();
  }
}
