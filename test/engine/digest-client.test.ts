/** Tests the node's client for the process that computes the content digest. The process is a fake. */

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { startDigest } from "../../src/engine/content/digest-client.ts";
import type { ChildEvents, EngineProcess } from "../../src/engine/ipc/child-process.ts";
import type { ChildSupply } from "../../src/engine/ipc/child-supply.ts";
import { POKED } from "../../src/engine/ipc/frames.ts";
import { encodeJson, FROM_DIGEST, TO_DIGEST } from "../../src/engine/ipc/pipe-messages.ts";
import { FIRST_NAMED_ID } from "../../src/model/databases.ts";
import type { BalsaError } from "../../src/model/errors.ts";
import type { DigestEvents } from "../../src/ports/snapshot.ts";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

class FakeDigest {
  readonly walPath: string;
  readonly received: unknown[] = [];
  readonly sent: number[] = [];
  error: BalsaError | null | undefined;
  killed = "";
  usage = { kiB: 0, cpuMs: 0 };
  next: number | undefined;
  task: { kill(why: string): void } | undefined;
  child: ChildEvents | null = null;
  readonly running: ReturnType<typeof startDigest>;

  constructor(walBytesMax = 1_000) {
    const dir = mkdtempSync(join(tmpdir(), "balsa-digest-"));
    onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
    this.walPath = join(dir, "main.db-wal");
    const process = {
      send: (type: number) => this.sent.push(type),
      poke: () =>
        this.child?.frame(
          POKED,
          this.usage.kiB,
          Buffer.from(Float64Array.of(this.usage.cpuMs).buffer),
        ),
      kill: (why: string) => {
        this.killed = why;
        this.child?.exited(why);
      },
    } as unknown as EngineProcess;
    const supply = {
      run: (_task: unknown, events: ChildEvents) => {
        this.child = events;
        return process;
      },
    } as unknown as ChildSupply;
    const events: DigestEvents = {
      ready: () => this.received.push("ready"),
      opened: (at) => this.received.push(at),
      progress: (table, rows) => this.received.push([table, rows]),
      table: (table) => this.received.push(table),
      damage() {},
      unchecked: (line) => this.received.push(line),
      ended: (error, digests) => {
        this.next = digests?.next;
        this.error = error as BalsaError | null;
      },
    };
    const parts = {
      supply,
      walPath: this.walPath,
      started: (task: FakeDigest["task"]) => {
        this.task = task;
      },
      ended() {},
    };
    this.running = startDigest(parts, { deep: false }, events, walBytesMax);
  }

  receive(type: number, facts: unknown = {}): void {
    this.child?.frame(type, 0, encodeJson(facts));
  }
}

test("a digest computation starts on request, reports each table, and reports its progress every second", () => {
  const digest = new FakeDigest();
  digest.receive(FROM_DIGEST.ready);
  expect(digest.sent).toEqual([]);
  digest.running.open();
  expect(digest.sent).toEqual([TO_DIGEST.open]);
  digest.receive(FROM_DIGEST.opened, { index: 7, term: 2 });
  digest.receive(FROM_DIGEST.progress, { table: "t", rows: 5 });
  vi.advanceTimersByTime(2_000);
  const table = { name: "t", rows: 9, hash: "00" };
  digest.receive(FROM_DIGEST.table, table);
  digest.receive(FROM_DIGEST.done);
  digest.child?.exited("ended");
  expect(digest.received).toEqual(["ready", { index: 7, term: 2 }, ["t", 5], ["t", 5], table]);
  expect(digest.error).toBeNull();
  expect(digest.killed).toBe("");
});

test("a digest computation fails with the underlying error if its process exits early", () => {
  const digest = new FakeDigest();
  digest.child?.frame(FROM_DIGEST.fault, 0, Buffer.from("no such file"));
  digest.child?.exited("ended");
  expect(digest.error).toMatchObject({ code: "UNAVAILABLE", message: /no such file/ });
});

test("a digest computation is stopped when the WAL exceeds its limit", () => {
  const digest = new FakeDigest(1_000);
  writeFileSync(digest.walPath, Buffer.alloc(2_000));
  // The size of the WAL does not matter until the snapshot is open.
  vi.advanceTimersByTime(1_000);
  expect(digest.killed).toBe("");
  digest.receive(FROM_DIGEST.opened, { index: 7, term: 2 });
  vi.advanceTimersByTime(1_000);
  expect(digest.error).toMatchObject({ code: "SNAPSHOT_TOO_OLD", message: /2000 bytes/ });
});

test("a digest computation is stopped if its snapshot is not opened within a minute", () => {
  const digest = new FakeDigest();
  digest.receive(FROM_DIGEST.ready);
  vi.advanceTimersByTime(61_000);
  expect(digest.error).toMatchObject({ code: "DEADLINE_EXCEEDED" });
  const opened = new FakeDigest();
  opened.receive(FROM_DIGEST.opened, { index: 1, term: 1 });
  vi.advanceTimersByTime(600_000);
  expect(opened.killed).toBe("");
  opened.running.cancel();
  expect(opened.error).toMatchObject({ code: "CANCELLED" });
});

function readingCostly(): FakeDigest {
  const digest = new FakeDigest();
  digest.receive(FROM_DIGEST.opened, { index: 7, term: 2 });
  digest.receive(FROM_DIGEST.database, [FIRST_NAMED_ID, null, { name: "costly", bytes: 0 }]);
  vi.advanceTimersByTime(200);
  return digest;
}

test.each([
  ["memory", { kiB: 2 ** 20 + 1, cpuMs: 0 }],
  ["CPU time", { kiB: 0, cpuMs: 61_000 }],
])(
  "a database that needs too much %s is reported, and the next round follows it",
  (what, usage) => {
    const digest = readingCostly();
    digest.usage = usage;
    vi.advanceTimersByTime(200);
    expect(digest).toMatchObject({ error: null, next: FIRST_NAMED_ID + 1 });
    expect(digest.received.slice(1)).toEqual([
      { name: "costly/(schema)", rows: 0, hash: expect.stringMatching(/^unreadable/) },
      expect.stringMatching(new RegExp(`^database "costly" was not checked: .*${what}`)),
    ]);
  },
);

test("a database is not blamed for a long read that makes progress, or if the node stops the process", () => {
  const digest = readingCostly();
  for (let rows = 1; rows < 4; rows += 1) {
    digest.usage.cpuMs += 50_000;
    vi.advanceTimersByTime(100);
    digest.receive(FROM_DIGEST.progress, { table: "t", rows });
    vi.advanceTimersByTime(100);
  }
  expect(digest.killed).toBe("");
  digest.task?.kill("the node is closing");
  expect([digest.error?.code, digest.received.length]).toEqual(["UNAVAILABLE", 1]);
});
