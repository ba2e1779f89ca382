import { beforeEach, describe, expect, it, test } from "vitest";
import { Compaction } from "../../src/node/snapshot/compaction.ts";
import type { Entry } from "../../src/raft/entry.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import {
  decodeCommand,
  encodeCommand,
  encodeNodeAction,
  readCommitTime,
} from "../../src/wire/log-codec.ts";
import { FakeLog, silent } from "./fakes.ts";

/** A log of one-byte entries, from base + 1 to last. */
class CountingLog extends FakeLog {
  base = 0;
  last = 0;
  readonly cuts: number[] = [];
  /** Call this to report that the last compaction is durable. */
  durable: () => void = () => {};

  override firstIndex(): number {
    return this.base + 1;
  }

  override lastIndex(): number {
    return this.last;
  }

  override tailFrom(entries: number, bytes: number): number {
    return Math.max(this.base + 1, this.last + 1 - Math.floor(Math.min(entries, bytes)));
  }

  override compactTo(index = 0, done = () => {}): void {
    this.base = index;
    this.cuts.push(index);
    this.durable = done;
  }
}

function peer(changes: Partial<ProgressView>): ProgressView {
  return {
    id: 2,
    state: "replicate",
    matchIndex: 0,
    nextIndex: 1,
    isLearner: false,
    isPaused: false,
    isActive: true,
    isReachable: true,
    isCaughtUp: false,
    pendingSnapshot: 0,
    inflightCount: 0,
    isInflightFull: false,
    ...changes,
  };
}

test("entries are retained for archiving, up to the archive's limit", () => {
  const log = new CountingLog();
  log.last = 1_000;
  let hold: { from: number; bytes: number } | null = { from: 300, bytes: 800 };
  const compaction = new Compaction({
    log,
    logger: silent,
    limits: { tailEntries: 100, tailBytes: 100, holdBytes: 100, keepMs: 0 },
    engine: { readCommitTime },
    wallMs: () => 0,
    raft: { progress: () => [] },
    archiveHold: () => hold,
  });
  compaction.checkpointed(1_000);
  compaction.run();
  log.durable();
  hold = { from: 300, bytes: 500 };
  compaction.run();
  log.durable();
  hold = null;
  compaction.run();
  expect(log.cuts).toEqual([299, 500, 900]);
});

test("old entries leave the tail with the untimed ones that follow them, unless the archive needs them", () => {
  const command = decodeCommand(
    encodeNodeAction({ kind: "verdict", verdict: { index: 1, digest: 0, detail: "" } }),
  );
  const times = [0, 100, 0, 200, 0, 0, 900, 0, 1_000, 0];
  const log = new CountingLog();
  log.last = times.length;
  log.entries = (index): Entry[] => {
    const timeMs = times[index - 1] ?? 0;
    const payload = encodeCommand({ ...command, timeMs });
    return [{ index, term: 1, kind: timeMs === 0 ? "noop" : "command", payload }];
  };
  let [nowMs, from] = [1_000, 3];
  const compaction = new Compaction({
    log,
    logger: silent,
    limits: { tailEntries: 100, tailBytes: 100, holdBytes: 100, keepMs: 2_000 },
    raft: { progress: () => [] },
    engine: { readCommitTime },
    wallMs: () => nowMs,
    archiveHold: () => ({ from, bytes: 100 }),
  });
  const firstAfterRuns = () => {
    for (let run = 0; run < 2; run += 1) compaction.run();
    log.durable();
    return log.firstIndex();
  };
  compaction.checkpointed(log.last);
  expect(firstAfterRuns()).toBe(3);
  from = 100;
  expect(firstAfterRuns()).toBe(7);
  nowMs = 1_400;
  expect(firstAfterRuns()).toBe(9);
  nowMs = 2_000;
  expect(firstAfterRuns()).toBe(11);
});

describe("the log's tail", () => {
  let log: CountingLog;
  let peers: ProgressView[];
  let compaction: Compaction;

  beforeEach(() => {
    log = new CountingLog();
    peers = [];
    compaction = new Compaction({
      log,
      logger: silent,
      limits: { tailEntries: 100, tailBytes: 1_000_000, holdBytes: 400, keepMs: 0 },
      engine: { readCommitTime },
      wallMs: () => 0,
      raft: { progress: () => peers },
    });
  });

  it("only the tail of the log is kept once the earlier entries are in the database file", () => {
    log.last = 1_000;
    compaction.checkpointed(1_000);
    compaction.run();
    expect(log.cuts).toEqual([900]);
  });

  it("the log is never compacted past the last complete checkpoint", () => {
    log.last = 1_000;
    compaction.run();
    expect(log.cuts).toEqual([]);
    compaction.checkpointed(300);
    compaction.run();
    expect(log.cuts).toEqual([300]);
  });

  it("the log is compacted only after it has grown by an eighth, and only one compaction runs at a time", () => {
    log.last = 1_000;
    compaction.checkpointed(1_000);
    compaction.run();
    log.last = 1_200;
    compaction.checkpointed(1_200);
    compaction.run();
    expect(log.cuts).toEqual([900]);
    log.durable();
    compaction.run();
    expect(log.cuts).toEqual([900, 1_100]);
    log.durable();
    log.last = 1_212;
    compaction.checkpointed(1_212);
    compaction.run();
    expect(log.cuts).toEqual([900, 1_100]);
  });

  it("a leader retains more of its log for lagging followers, up to a limit", () => {
    log.last = 1_000;
    compaction.checkpointed(1_000);
    peers = [peer({ matchIndex: 1_000 }), peer({ matchIndex: 750 })];
    compaction.run();
    expect(log.cuts).toEqual([750]);
    log.durable();
    log.last = 1_300;
    compaction.checkpointed(1_300);
    compaction.run();
    // The limit is 400 bytes.
    expect(log.cuts).toEqual([750, 900]);
  });

  it("a leader postpones compaction while a follower fetches a snapshot, up to a limit", () => {
    log.last = 300;
    compaction.checkpointed(300);
    peers = [peer({ state: "snapshot", pendingSnapshot: 290 })];
    compaction.run();
    expect(log.cuts).toEqual([]);
    log.last = 500;
    compaction.checkpointed(500);
    compaction.run();
    expect(log.cuts).toEqual([100]);
  });

  it("a leader does not retain entries for an unreachable follower", () => {
    log.last = 1_000;
    compaction.checkpointed(1_000);
    peers = [peer({ matchIndex: 10, isReachable: false })];
    compaction.run();
    expect(log.cuts).toEqual([900]);
  });
});
