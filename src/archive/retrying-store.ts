/** A store wrapper that waits for the end of an outage, so that a long task keeps its progress. */

import { backoffMs } from "../std/backoff.ts";
import { performance, sleep } from "../std/timers.ts";
import {
  type ClusterStore,
  type FolderPage,
  type ListOptions,
  type StoredObject,
  StoreUnavailable,
} from "./store.ts";

/** How long one request is retried. */
const OUTAGE_MS_MAX = 120_000;
const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 2_000;

/** The clock of a task that waits for its store. */
export interface RetryClock {
  nowMs(): number;
  /** Waits before the next attempt. Rejects if the task has been cancelled. */
  pause(ms: number): Promise<void>;
}

export const REAL_CLOCK: RetryClock = { nowMs: () => performance.now(), pause: sleep };

export class RetryingStore implements ClusterStore {
  readonly name: string;
  readonly encryption: ClusterStore["encryption"];
  readonly #store: ClusterStore;
  readonly #clock: RetryClock;

  constructor(store: ClusterStore, clock: RetryClock) {
    this.name = store.name;
    this.encryption = store.encryption;
    this.#store = store;
    this.#clock = clock;
  }

  put(key: string, content: Uint8Array, mayCreateRoot?: boolean): Promise<string> {
    return this.#retry(() => this.#store.put(key, content, mayCreateRoot));
  }

  get(key: string): Promise<Buffer> {
    return this.#retry(() => this.#store.get(key));
  }

  /** An interrupted listing resumes after the last object that it has yielded. */
  async *list(prefix: string, after = "", options?: ListOptions): AsyncGenerator<StoredObject> {
    let last = after;
    for (let backOff = this.#backoff(); ; ) {
      const start = last;
      try {
        for await (const object of this.#store.list(prefix, start, options)) {
          last = object.key;
          yield object;
        }
        return;
      } catch (error) {
        if (last !== start) backOff = this.#backoff();
        await backOff(error);
      }
    }
  }

  subfolders(prefix: string, after: string): Promise<FolderPage> {
    return this.#retry(() => this.#store.subfolders(prefix, after));
  }

  remove(key: string): Promise<void> {
    return this.#retry(() => this.#store.remove(key));
  }

  removeLeftovers(prefix: string): Promise<void> {
    return this.#retry(() => this.#store.removeLeftovers(prefix));
  }

  async #retry<T>(request: () => Promise<T>): Promise<T> {
    for (const backOff = this.#backoff(); ; ) {
      try {
        return await request();
      } catch (error) {
        await backOff(error);
      }
    }
  }

  /** Returns a function that pauses after a failure, or rethrows it if there will be no retry. */
  #backoff(): (error: unknown) => Promise<void> {
    const endMs = this.#clock.nowMs() + OUTAGE_MS_MAX;
    let failures = 0;
    return async (error) => {
      if (!isOutage(error) || this.#clock.nowMs() >= endMs) throw error;
      await this.#clock.pause(backoffMs(PAUSE_MS_MIN, failures, PAUSE_MS_MAX));
      failures += 1;
    };
  }
}

/** The errors of a network file system whose server is unreachable or has restarted. */
const MOUNT_OUTAGE = /^E(TIMEDOUT|STALE|NOTCONN|HOSTDOWN|HOSTUNREACH|NETUNREACH)$/;

function isOutage(error: unknown): boolean {
  const { code = "", syscall } = error as NodeJS.ErrnoException;
  // A mount that is not hard reports a lost write as EIO. For a read, that means a bad sector.
  const isLostWrite = code === "EIO" && syscall !== "read";
  return error instanceof StoreUnavailable || isLostWrite || MOUNT_OUTAGE.test(code);
}
