/**
 * The tokens that are limited to one database and are in use on this node. The others exist only in
 * catalog.db.
 *
 * An entry can outlive its token by the time that one read takes. That exposes no data, because the
 * writer and the readers check the token again in the transaction that serves the request.
 */

import type { DatabaseToken } from "../../model/database-tokens.ts";
import { CATALOG } from "../../model/databases.ts";
import { isExpired } from "../../model/users.ts";
import type { NodeService } from "../../ports/node-service.ts";
import { decodeCatalogAnswer } from "../../wire/catalog-codec.ts";
import { NO_BYTES } from "../../wire/codec.ts";

/**
 * An entry is removed when it has not been used for this long. Each check of an open call or
 * connection counts as a use.
 */
const IDLE_MS = 60_000;
/** Maximum number of tokens that one read looks up. */
const KEYS_MAX = 1_000;
/**
 * Timeout for a lookup. It exceeds the time after which a waiting read takes a reader from another
 * user.
 */
const LOOKUP_MS = 2_000;
/** Lookups have a share of their own, because unauthenticated clients can cause them. */
const LOOKUP_USER = "(tokens)";

interface CachedToken {
  readonly token: DatabaseToken;
  /** The cluster's number of revocations just before the token was last read. */
  revocations: number | undefined;
  usedAtMs: number;
}

export class TokenCache {
  readonly #node: Pick<NodeService, "users" | "query">;
  readonly #cached = new Map<string, CachedToken>();
  #isRefreshing = false;

  constructor(node: Pick<NodeService, "users" | "query">) {
    this.#node = node;
  }

  /** Whether the cluster has ever had such a token. */
  get hasHadTokens(): boolean {
    return this.#revocations !== undefined;
  }

  get #revocations(): number | undefined {
    return this.#node.users()?.revocations;
  }

  /** Returns a token if it is in the cache and has not expired. */
  find(sha256: string): DatabaseToken | null {
    const cached = this.#cached.get(sha256);
    const nowMs = Date.now();
    if (cached === undefined || isExpired(cached.token, nowMs)) return null;
    cached.usedAtMs = nowMs;
    return cached.token;
  }

  /**
   * Adds a token to the cache if this node's database has it. Rejects if the database cannot be
   * read.
   */
  async load(sha256: string): Promise<void> {
    const revocations = this.#revocations;
    for (const token of await readTokens(this.#node, [sha256], "stale"))
      this.#cached.set(token.sha256, { token, revocations, usedAtMs: Date.now() });
  }

  /**
   * Removes idle entries, and reads the others again if any token has been revoked. Calls
   * `refreshed` after those reads.
   */
  sweep(refreshed: () => void): void {
    if (this.#isRefreshing) return;
    const [revocations, nowMs] = [this.#revocations, Date.now()];
    const outdated: CachedToken[] = [];
    for (const [sha256, cached] of this.#cached) {
      if (nowMs - cached.usedAtMs > IDLE_MS) this.#cached.delete(sha256);
      else if (cached.revocations !== revocations) outdated.push(cached);
    }
    if (outdated.length === 0) return;
    this.#isRefreshing = true;
    // The node may be in the middle of a state change, so the reads start afterwards.
    queueMicrotask(async () => {
      const isDone = await this.#refresh(outdated, revocations);
      this.#isRefreshing = false;
      if (isDone) refreshed();
    });
  }

  /** @returns false if a read has failed, in which case the next sweep tries again */
  async #refresh(outdated: CachedToken[], revocations: number | undefined): Promise<boolean> {
    for (let at = 0; at < outdated.length; at += KEYS_MAX) {
      const some = outdated.slice(at, at + KEYS_MAX);
      const keys = some.map(({ token }) => token.sha256);
      const found = await readTokens(this.#node, keys, "stale").catch(() => null);
      if (found === null) return false;
      const unchanged = new Set(found.map((token) => JSON.stringify(token)));
      for (const cached of some) {
        if (unchanged.has(JSON.stringify(cached.token))) cached.revocations = revocations;
        else this.#cached.delete(cached.token.sha256);
      }
    }
    return true;
  }
}

/**
 * Reads tokens from this node's catalog.db. Rejects with a `Failure`.
 * @param keys hashes of tokens, or names of databases
 */
export function readTokens(
  node: Pick<NodeService, "query">,
  keys: readonly string[],
  consistency: "stale" | "linearizable",
): Promise<DatabaseToken[]> {
  const read = { consistency, atLeast: 0, maxStalenessMs: 0, window: 0, user: LOOKUP_USER };
  const limits = { timeoutMs: LOOKUP_MS, maxWaitMs: LOOKUP_MS };
  const query = {
    statement: NO_BYTES,
    database: CATALOG,
    tokens: { subject: "tokens", keys },
  } as const;
  return new Promise((resolve, failed) => {
    node.query(
      { ...read, ...limits, ...query },
      { chunk: (chunk) => resolve(decodeCatalogAnswer(chunk)), failed },
    );
  });
}
