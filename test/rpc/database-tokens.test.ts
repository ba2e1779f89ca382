/** Tests a node's cache of the tokens for one database, and what it hides from them. */

import { afterEach, expect, test, vi } from "vitest";
import type { DatabaseToken } from "../../src/model/database-tokens.ts";
import { failure } from "../../src/model/errors.ts";
import { NO_USERS } from "../../src/model/users.ts";
import { redactFailure, redactStatus } from "../../src/rpc/access/redaction.ts";
import { TokenCache } from "../../src/rpc/access/token-cache.ts";
import { encodeCatalogAnswer } from "../../src/wire/catalog-codec.ts";
import { FakeNode } from "./fake-node.ts";

const TOKEN: DatabaseToken = {
  sha256: "a",
  database: "acme",
  role: "read",
  expiresMs: 0,
  createdMs: 0,
};

afterEach(() => vi.useRealTimers());

/** Returns a cache whose reads wait until the test answers them. Null fails a read. */
function cacheWithReads() {
  const state = { revocations: 0 };
  const reads: ((tokens: DatabaseToken[] | null) => void)[] = [];
  const cache = new TokenCache({
    users: () => ({ ...NO_USERS, ...state }),
    query: (_call, sink) => {
      reads.push((tokens) => {
        if (tokens === null) return sink.failed(failure("UNAVAILABLE", "no reader"));
        sink.chunk(encodeCatalogAnswer(tokens), true, { node: 1, index: 1, lagMs: 0 });
      });
      return { fetch: () => {}, cancel: () => {} };
    },
  });
  const answer = async (tokens: DatabaseToken[] | null) => {
    await new Promise(setImmediate);
    expect(reads).toHaveLength(1);
    reads.pop()?.(tokens);
    await new Promise(setImmediate);
  };
  return { cache, state, answer };
}

test("a token that is revoked during its lookup is removed, even if a later read fails", async () => {
  const { cache, state, answer } = cacheWithReads();
  void cache.load("a");
  state.revocations = 1;
  await answer([TOKEN]);
  const refreshed = vi.fn();
  for (const tokens of [null, []]) {
    expect(cache.find("a")).toEqual(TOKEN);
    cache.sweep(refreshed);
    await answer(tokens);
  }
  expect(cache.find("a")).toBeNull();
  expect(refreshed).toHaveBeenCalledOnce();
});

test("a token stays in the cache only while it is used", async () => {
  const { cache, answer } = cacheWithReads();
  void cache.load("a");
  await answer([TOKEN]);
  vi.useFakeTimers();
  for (const [ms, expected] of [
    [50_000, TOKEN],
    [50_000, TOKEN],
    [70_000, null],
  ] as const) {
    vi.advanceTimersByTime(ms);
    cache.sweep(() => {});
    expect(cache.find("a")).toEqual(expected);
  }
});

test.each([
  "NOT_SERVING",
  "UNAVAILABLE",
  "NO_SPACE",
  "PROCESS_CRASHED",
  "FILE_CHANGED",
  "INTERNAL",
  "DEADLINE_EXCEEDED",
] as const)("a redacted %s keeps only what a client needs to retry", (code) => {
  const why = failure(code, 'database "secret"', "unknown", { reason: "secret", leader: "a:1" });
  expect(redactFailure(why)).toMatchObject({ code, outcome: "unknown", facts: { leader: "a:1" } });
  expect(JSON.stringify(redactFailure(why))).not.toContain("secret");
});

test("a redacted status shows that a node is not serving, but not why", () => {
  const problem = {
    code: "",
    severity: "critical",
    message: "secret",
    fix: "",
    runbook: "",
  } as const;
  const status = redactStatus({
    ...new FakeNode().current,
    ...{ version: "1", pid: 1, problems: [problem] },
    ...{ unavailableReason: "secret", archiveProblem: "secret" },
  });
  expect(status.unavailableReason).toBeDefined();
  expect(JSON.stringify(status)).not.toContain("secret");
});
