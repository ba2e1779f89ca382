/**
 * Tests when the reader pool starts a process and when a stream loses its reader, using fake timers
 * and fake processes.
 */

import { availableParallelism } from "node:os";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { POKED } from "../../../../src/engine/shared/ipc/frames.ts";
import { FROM_READER, TO_READER } from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import type { ChildEvents } from "../../../../src/engine/supervisor/children/child-process.ts";
import type { ChildSupply } from "../../../../src/engine/supervisor/children/child-supply.ts";
import { ReaderPool } from "../../../../src/engine/supervisor/readers/reader-pool.ts";
import type { Failure } from "../../../../src/model/errors.ts";

const MIB = 1024 * 1024;
const EMPTY = new Uint8Array(0);

class FakeChild {
  readonly pid: number;
  readonly events: ChildEvents;
  readonly queries: number[] = [];
  readonly cancelled: number[] = [];
  readonly isGathering = false;
  isKilled = false;

  constructor(pid: number, events: ChildEvents) {
    this.pid = pid;
    this.events = events;
  }

  send(type: number, id: number): void {
    if (type === TO_READER.query || type === TO_READER.queryOnce) this.queries.push(id);
    if (type === TO_READER.cancel) this.cancelled.push(id);
  }

  receive(type: number, id: number): void {
    this.events.frame(type, id, EMPTY);
  }

  poke(): void {}

  kill(): void {
    this.isKilled = true;
  }

  report(mib: number): void {
    // Its open databases take another 500 MiB.
    const usage = new Uint8Array(Float64Array.of(0, 500 * MIB).buffer);
    this.events.frame(POKED, (mib + 500) * 1024, usage);
  }
}

class FakeSink {
  chunks = 0;
  isDone = false;
  failure: Failure | null = null;

  chunk(_bytes: Uint8Array, done: boolean): void {
    this.chunks += 1;
    this.isDone = done;
  }

  failed(failure: Failure): void {
    this.failure = failure;
  }
}

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

function pool(readersMax: number) {
  const children: FakeChild[] = [];
  const logger = { info: () => {}, warn: () => {}, error: () => {}, debug: () => {} };
  const take = (_role: string, events: ChildEvents) => {
    const child = new FakeChild(children.length + 1, events);
    children.push(child);
    return child;
  };
  const readers = new ReaderPool({
    supply: { logger, take } as unknown as ChildSupply,
    untrusted: new Set(["hostile"]),
    readersMin: 1,
    readersMax,
    waitingMax: 1_000,
    snapshotMsMax: 60_000,
    memoryBytes: 200 * MIB,
    totalMemoryBytes: 200 * MIB,
    databaseBytes: () => 0,
  });
  readers.start();
  children[0]?.receive(FROM_READER.ready, 0);
  const ask = (window = Number.POSITIVE_INFINITY, user = "", database?: string) => {
    const sink = new FakeSink();
    const running = readers.query(
      new Uint8Array(1),
      { deadlineMs: 3_600_000, window, user, database },
      sink,
    );
    return { sink, running };
  };
  /** Starts a stream that occupies a reader while it waits for its client. */
  const stream = (child: FakeChild | undefined) => {
    const asked = ask(1);
    const id = child?.queries.at(-1) ?? 0;
    child?.receive(FROM_READER.chunk, id);
    expect(asked.sink.chunks).toBe(1);
    return { ...asked, id };
  };
  return { children, ask, stream, readers };
}

test("a slow stream keeps its reader until other reads are waiting and the pool is at its maximum size", () => {
  const { children, ask, stream } = pool(2);
  const slow = stream(children[0]);
  vi.advanceTimersByTime(5_000);
  const other = ask();
  vi.advanceTimersByTime(100);
  expect([slow.sink.failure, children.length]).toEqual([null, 2]);
  const [, second] = children;
  second?.receive(FROM_READER.ready, 0);
  second?.receive(FROM_READER.chunk, second.queries.at(-1) ?? 0);
  expect(other.sink.chunks).toBe(1);
  // The pool is at its maximum size, so the stream that has been paused the longest is terminated.
  ask();
  vi.advanceTimersByTime(100);
  expect(slow.sink.failure?.code).toBe("SNAPSHOT_TOO_OLD");
  expect(other.sink.failure).toBe(null);
});

test("the pool does not start a process for a client that is not consuming its results", () => {
  const { children, ask, stream } = pool(3);
  const full = stream(children[0]);
  full.running.hold?.(true);
  const more = Array.from({ length: 100 }, () => {
    const asked = ask();
    asked.running.hold?.(true);
    return asked;
  });
  vi.advanceTimersByTime(10_000);
  expect([children.length, full.sink.failure]).toEqual([1, null]);
  for (const { running } of [full, ...more]) running.hold?.(false);
  vi.advanceTimersByTime(100);
  expect(children.length).toBe(2);
});

test("the pool starts a reader process when reads have waited for 50 ms, but not for a short burst of reads", () => {
  const { children, ask } = pool(4);
  const [reader] = children;
  let done = 0;
  /** Answers a burst. The pool dispatches waiting reads as soon as the reader has capacity. */
  const answer = () => {
    for (const last = done + 200; done < last; done += 1) {
      reader?.receive(FROM_READER.last, reader.queries[done] ?? 0);
    }
  };
  const burst = () => Array.from({ length: 200 }, () => ask());
  for (let turn = 0; turn < 10; turn += 1) {
    burst();
    vi.advanceTimersByTime(20);
    answer();
  }
  expect(children.length).toBe(1);
  burst();
  vi.advanceTimersByTime(60);
  expect(children.length).toBe(Math.min(2, availableParallelism()));
});

test("a user who occupies every reader is preempted by another user's read, but not by their own reads", () => {
  const { children, ask } = pool(2);
  const first = ask(1, "greedy");
  vi.advanceTimersByTime(100);
  const second = ask(1, "greedy");
  vi.advanceTimersByTime(100);
  children[1]?.receive(FROM_READER.ready, 0);
  vi.advanceTimersByTime(100);
  ask(1, "greedy");
  vi.advanceTimersByTime(3_000);
  expect([first.sink.failure, second.sink.failure]).toEqual([null, null]);
  const other = ask(1, "quiet");
  vi.advanceTimersByTime(1_200);
  expect([first.sink.failure, second.sink.failure?.code]).toEqual([null, "OVERLOADED"]);
  const [, , third] = children;
  third?.receive(FROM_READER.ready, 0);
  third?.receive(FROM_READER.chunk, third.queries[0] ?? 0);
  expect(other.sink.chunks).toBe(1);
});

test("a tenant's endless reads leave one reader to the others, and never end their paused stream", () => {
  const { children, ask, stream } = pool(3);
  const startReaders = () => {
    vi.advanceTimersByTime(100);
    children.at(-1)?.receive(FROM_READER.ready, 0);
    vi.advanceTimersByTime(20);
  };
  for (let count = 0; count < 10; count += 1) {
    ask(1, "database:greedy");
    startReaders();
  }
  expect(children.length).toBe(2);
  const short = ask();
  startReaders();
  children[2]?.receive(FROM_READER.last, 1);
  const paused = stream(children[2]);
  vi.advanceTimersByTime(5_000);
  ask(1, "third");
  vi.advanceTimersByTime(2_000);
  expect([short.sink.isDone, paused.sink.failure, children[1]?.isKilled]).toEqual([
    true,
    null,
    true,
  ]);
});

test.for([
  ["hostile", 2],
  ["trusted", 3],
] as const)(
  "a service's endless reads of the database %s occupy %i of three readers",
  ([database, count]) => {
    const { children, ask } = pool(3);
    for (let reads = 0; reads < 10; reads += 1) {
      ask(1, "service", database);
      vi.advanceTimersByTime(100);
      children.at(-1)?.receive(FROM_READER.ready, 0);
      vi.advanceTimersByTime(20);
    }
    expect(children.length).toBe(count);
  },
);

test("a tenant can read inside its own paused stream, even on the last reader", () => {
  const { children, ask } = pool(2);
  ask(1, "database:a");
  children[0]?.receive(FROM_READER.chunk, 1);
  ask(1, "database:a");
  vi.advanceTimersByTime(100);
  children[1]?.receive(FROM_READER.ready, 0);
  expect(children[1]?.queries).toEqual([1]);
});

/** Starts two long reads on two readers, which use 150 and 60 MiB. */
function twoLongReads() {
  const { children, ask } = pool(4);
  const older = ask();
  vi.advanceTimersByTime(20);
  const younger = ask();
  vi.advanceTimersByTime(100);
  const [first, second] = children as [FakeChild, FakeChild];
  second.receive(FROM_READER.ready, 0);
  vi.advanceTimersByTime(20);
  first.report(150);
  second.report(60);
  expect([first.isKilled, second.isKilled]).toEqual([false, false]);
  return { children, first, second, older, younger };
}

test("if the readers use too much memory together, the younger read waits and the pool stays smaller for a while", () => {
  const { children, first, second, older, younger } = twoLongReads();
  first.report(190);
  expect([first.isKilled, second.isKilled]).toEqual([false, true]);
  vi.advanceTimersByTime(4_000);
  expect([children.length, older.sink.failure, younger.sink.failure]).toEqual([2, null, null]);
  vi.advanceTimersByTime(2_000);
  expect(children.length).toBe(3);
  children[2]?.receive(FROM_READER.ready, 0);
  children[2]?.receive(FROM_READER.last, 1);
  expect(younger.sink.isDone).toBe(true);
});

test("to free memory, the pool stops an idle reader before a busy one", () => {
  const { first, second } = twoLongReads();
  first.receive(FROM_READER.last, 1);
  second.report(100);
  expect([first.isKilled, second.isKilled]).toEqual([true, false]);
});

test("to free memory, the pool stops a stream only if no read can be retried instead", () => {
  const one = twoLongReads();
  one.second.receive(FROM_READER.chunk, 1);
  one.second.report(100);
  expect([one.first.isKilled, one.second.isKilled]).toEqual([true, false]);
  const both = twoLongReads();
  for (const child of both.children) child.receive(FROM_READER.chunk, 1);
  both.second.report(100);
  expect([both.older.sink.failure, both.younger.sink.failure?.code]).toEqual([
    null,
    "SNAPSHOT_TOO_OLD",
  ]);
});

test("after a token's read has made the pool kill a reader, only that token's reads wait", () => {
  const { children, ask } = pool(1);
  ask(1, "database:a").running.cancel();
  for (let ticks = 0; ticks < 1_000 && children.length < 2; ticks += 1) vi.advanceTimersByTime(5);
  const next = children[1] as FakeChild;
  next.receive(FROM_READER.ready, 0);
  const reads = [ask(1, "database:a"), ask(1, "database:b")];
  next.receive(FROM_READER.last, 1);
  expect([next.queries, reads.map(({ sink }) => sink.isDone)]).toEqual([[1], [false, true]]);
  vi.advanceTimersByTime(2_000);
  expect(next.queries).toEqual([1, 2]);
});

test.for([
  ["database:a", "SNAPSHOT_TOO_OLD"],
  ["database:b", undefined],
  ["operator", undefined],
] as const)(
  "when the WAL of the database a is pinned, the error of a stream of %s is %s",
  ([user, code]) => {
    const { children, ask, readers } = pool(1);
    const { sink } = ask(1, user);
    children[0]?.receive(FROM_READER.chunk, 1);
    readers.endTokenReads(["a"]);
    expect(sink.failure?.code).toBe(code);
  },
);
