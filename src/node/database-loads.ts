/**
 * Counts the recent requests of each database. They are not Prometheus metrics, which would need
 * 10,000 labels.
 */

import { DATABASES_MAX } from "../model/databases.ts";
import type { DatabaseLoad } from "../wire/generated/messages.ts";

const WINDOW_MS = 30_000;
/** Requests can name databases that do not exist. */
const NAMES_MAX = 2 * DATABASES_MAX;

type Counts = Map<string, { reads: number; writes: number }>;

export class DatabaseLoads {
  #current: Counts = new Map();
  #previous: Counts = new Map();
  #startMs = Number.NEGATIVE_INFINITY;

  add(name: string, isWrite: boolean, nowMs: number): void {
    this.#advance(nowMs);
    let counts = this.#current.get(name);
    if (counts === undefined) {
      counts = { reads: 0, writes: 0 };
      if (this.#current.size < NAMES_MAX) this.#current.set(name, counts);
    }
    if (isWrite) counts.writes += 1;
    else counts.reads += 1;
  }

  /** Returns the rates over the current and the previous window. */
  list(nowMs: number): DatabaseLoad[] {
    this.#advance(nowMs);
    const minutes = (WINDOW_MS + nowMs - this.#startMs) / 60_000;
    return [...new Set([...this.#previous.keys(), ...this.#current.keys()])].map((name) => {
      const rate = (kind: "reads" | "writes") =>
        Math.round(
          ((this.#previous.get(name)?.[kind] ?? 0) + (this.#current.get(name)?.[kind] ?? 0)) /
            minutes,
        );
      return { name, readsPerMinute: rate("reads"), writesPerMinute: rate("writes") };
    });
  }

  #advance(nowMs: number): void {
    if (nowMs - this.#startMs < WINDOW_MS) return;
    const isNext = nowMs - this.#startMs < 2 * WINDOW_MS;
    this.#previous = isNext ? this.#current : new Map();
    this.#current = new Map();
    this.#startMs = isNext ? this.#startMs + WINDOW_MS : nowMs;
  }
}
