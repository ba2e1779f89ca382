/**
 * Transfers snapshots between simulated nodes. A transfer fails if a process exits or the
 * connection breaks.
 */

import type {
  DatabaseFetchEvents,
  FetchEvents,
  SnapshotFetcher,
} from "../../src/ports/snapshot.ts";
import type { LogIndex, NodeId } from "../../src/raft/entry.ts";
import type { SimSnapshot, Store } from "./engine.ts";
import type { SimEnvironment } from "./environment.ts";
import type { Prng } from "./prng.ts";

export interface FetcherParts {
  readonly environment: SimEnvironment;
  readonly random: Prng;
  readonly store: Store;
  /** @returns null if that node is not running or cannot be reached */
  sourceOf(from: NodeId): Store | null;
  /** Makes a source quarantine a database in which it has found damage. */
  damaged(from: NodeId, id: number, reason: string): void;
  /** Called when a snapshot waits for a side writer of its source. */
  waited(): void;
}

/** This is long enough for the leader to change during a transfer. */
const TRANSFER_MS_MAX = 800;

export class SimFetcher implements SnapshotFetcher {
  readonly #parts: FetcherParts;

  constructor(parts: FetcherParts) {
    this.#parts = parts;
  }

  fetchDatabase(
    from: NodeId,
    id: number,
    atLeast: LogIndex,
    events: DatabaseFetchEvents,
  ): { cancel(): void } {
    const { environment, random, store, sourceOf, damaged } = this.#parts;
    let timer = environment.after(random.next() * 100, () => {
      const source = sourceOf(from);
      const damage = source?.findDamage?.(id) ?? null;
      if (damage !== null) damaged(from, id, damage);
      const copy = damage === null ? source?.copyDatabase?.(id) : null;
      if (copy == null || copy.index < atLeast) return events.failed("it has no suitable copy");
      events.offered();
      // A slow transfer makes a leader hand over.
      timer = environment.after(random.next() * (random.chance(0.1) ? 4_000 : 200), () => {
        if (sourceOf(from) === null) events.failed("broken off");
        else events.ready(copy.index, store.keepDatabase?.(copy.data) ?? "");
      });
    });
    return { cancel: () => timer.cancel() };
  }

  fetch(from: NodeId, atLeast: LogIndex, events: FetchEvents): { cancel(): void } {
    const { environment, random, store, sourceOf } = this.#parts;
    let cancelled = false;
    let snapshot: SimSnapshot | null = null;
    const later = (ms: number, run: () => void): void => {
      environment.after(ms, () => {
        if (!cancelled) run();
      });
    };
    const copy = (): void => {
      const source = sourceOf(from);
      if (source?.loanState === "behind") {
        this.#parts.waited();
        return later(50, copy);
      }
      snapshot = source?.copy() ?? null;
      if (snapshot === null) return events.failed("it cannot be reached");
      if (snapshot.mark.index < atLeast) return events.failed("the source lags");
      later(random.next() * TRANSFER_MS_MAX, () => {
        if (sourceOf(from) === null || snapshot === null) return events.failed("broken off");
        store.keep(snapshot);
        events.ready(snapshot.mark, snapshot.configuration);
      });
    };
    later(random.next() * 20, copy);
    return {
      cancel: () => {
        cancelled = true;
      },
    };
  }
}
