import { beforeEach, describe, expect, it } from "vitest";
import type { Failure } from "../../src/model/errors.ts";
import { failure } from "../../src/model/errors.ts";
import { NO_SPACE_LIMIT } from "../../src/model/limits.ts";
import { DiskSpace } from "../../src/node/disk-space.ts";
import { noSpace } from "../../src/node/unavailable-errors.ts";
import type { SpaceLimit } from "../../src/ports/engine.ts";
import type { DataDisk, DiskUsage } from "../../src/ports/environment.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import { Clock, FakeLog, FakeRaft, silent } from "./fakes.ts";

const MIN = 1_000;
const FILE_BYTES = 5_000;

/** A disk whose free space is set by the test. */
class FakeDisk implements DataDisk {
  free = 10 * MIN;
  hasReserve = true;
  measured = 0;

  measure(): DiskUsage {
    this.measured += 1;
    const capacityBytes = this.free === 0 ? 0 : FILE_BYTES + Math.max(0, this.free - MIN);
    const missingBytes = this.hasReserve ? 0 : 1;
    return {
      freeBytes: this.free,
      fileBytes: FILE_BYTES,
      missingBytes,
      capacityBytes,
      isTight: false,
    };
  }

  fillReserve(): void {
    this.hasReserve = true;
  }

  releaseReserve(): void {
    this.hasReserve = false;
  }
}

describe("a node that is low on disk space", () => {
  let clock: Clock;
  let disk: FakeDisk;
  let log: FakeLog;
  let role: "leader" | "follower";
  let isStalled: boolean;
  let voters: number[];
  let progress: Partial<ProgressView>[];
  let connected: number[];
  let raft: FakeRaft;
  let refused: Failure[];
  let limit: SpaceLimit;
  let low: DiskSpace;

  beforeEach(() => {
    clock = new Clock();
    disk = new FakeDisk();
    log = new FakeLog();
    role = "leader";
    isStalled = false;
    voters = [1, 2, 3];
    progress = [
      { id: 1, isReachable: true, matchIndex: 9 },
      { id: 2, isReachable: true, matchIndex: 8 },
      { id: 3, isReachable: true, matchIndex: 9 },
    ];
    connected = [2, 3];
    raft = new FakeRaft(
      () => ({ id: 1, role, isStalled, configuration: votersOnly(voters) }),
      () => progress,
    );
    refused = [];
    limit = NO_SPACE_LIMIT;
    low = new DiskSpace({
      environment: clock.environment,
      logger: silent,
      log,
      id: 1,
      dir: "data",
      disk,
      minFreeBytes: MIN,
      electionMs: 500,
      raft,
      isConnected: (peer) => connected.includes(peer),
      runsClusterVersion: () => true,
      largest: () => [{ name: "acme", bytes: 5 * 2 ** 20 }],
      limit: (changed) => {
        limit = changed;
      },
      refuse: (why) => refused.push(why),
    });
    low.start();
  });

  /** Sets the free space and returns the codes of the problems reported after the next check. */
  function setFree(bytes: number): string[] {
    disk.free = bytes;
    clock.advance(500);
    return low.problems().map(({ code }) => code);
  }

  function fill(): void {
    setFree(MIN - 1);
  }

  it("the problem of a full disk names the largest databases, and the error of a write does not", () => {
    low.writerPaused(failure("NO_SPACE", "full"));
    expect(low.problems()[0]?.message).toContain("the largest databases are acme (5.0 MiB)");
    expect(low.refusal()?.message).not.toContain("acme");
  });

  it("a node with enough free disk space accepts writes", () => {
    expect(low.problems()).toEqual([]);
    expect(low.refusal()).toBeNull();
    expect(low.mayLead(2)).toBe(true);
    expect(raft.transfers).toEqual([]);
  });

  it("a disk is reported as low on space, then as full, and recovers only when free space is well above the threshold", () => {
    const [full, nearly] = [["DISK_FULL"], ["DISK_SPACE_LOW"]];
    const found = [1_500, 1_499, 1_125, 1_124, 1_249, 1_250, 1_500].map(setFree);
    expect(found).toEqual([[], nearly, nearly, full, full, nearly, []]);
  });

  it("free pages in the database count as free space unless there is no disk space left for the WAL", () => {
    expect(setFree(900)).toEqual(["DISK_FULL"]);
    expect(low.refusal()).toBeNull();
    low.spaceUsed(FILE_BYTES - 600);
    expect(setFree(900)).toEqual([]);
    low.spaceUsed(0);
    expect(setFree(0)).toEqual(["DISK_FULL"]);
  });

  it("the writer's size limit is the largest size that fits on a majority of connected nodes", () => {
    low.peerReported(2, { lowSpace: true, capacityBytes: 100 });
    expect(limit).toEqual(NO_SPACE_LIMIT);
    low.peerReported(3, { lowSpace: true, capacityBytes: 200 });
    expect(limit).toEqual({ bytes: 200, reason: expect.stringContaining("nodes 2 and 3") });
    connected = [2];
    clock.advance(500);
    expect(limit).toEqual({ bytes: 100, reason: expect.stringContaining("disk of node 2") });
    connected = [];
    clock.advance(1_100);
    expect(limit).toEqual(NO_SPACE_LIMIT);
  });

  it("a leader with a full disk periodically tries to hand over to the most up-to-date follower with free space", () => {
    low.peerReported(3, { lowSpace: true });
    fill();
    expect(raft.transfers).toEqual([2]);
    clock.advance(10_000);
    expect(raft.transfers.length).toBeGreaterThanOrEqual(8);
    expect(raft.transfers.length).toBeLessThanOrEqual(11);
    role = "follower";
    const before = raft.transfers.length;
    clock.advance(10_000);
    expect(raft.transfers).toHaveLength(before);
  });

  it("a leader with a full disk remains the leader until a follower with free space is reachable", () => {
    low.peerReported(2, { lowSpace: true });
    low.peerReported(3, { lowSpace: true });
    fill();
    clock.advance(5_000);
    expect(raft.transfers).toEqual([]);
    low.peerReported(2, { lowSpace: false });
    progress = [{ id: 2, isReachable: false, matchIndex: 9 }];
    clock.advance(5_000);
    expect(raft.transfers).toEqual([]);
    progress = [{ id: 2, isReachable: true, matchIndex: 9 }];
    clock.advance(1_000);
    expect(raft.transfers).toEqual([2]);
  });

  it("a follower with a full disk lets other nodes campaign first, unless their disks are full too", () => {
    role = "follower";
    fill();
    expect(low.mayLead(2)).toBe(false);
    low.peerReported(3, { lowSpace: true });
    expect(low.mayLead(2)).toBe(true);
    expect(low.mayLead(0)).toBe(false);
    low.peerReported(3, { lowSpace: false });
    expect(low.mayLead(2)).toBe(false);
    expect(low.mayLead(3)).toBe(false);
  });

  it("only deletions are allowed if the next log segment does not fit, and the reserve is released if the log stalls", () => {
    log.isFull = true;
    log.onSpace(true);
    expect(setFree(10 * MIN)).toEqual(["DISK_FULL"]);
    expect([limit.bytes, low.facts.capacityBytes, disk.hasReserve]).toEqual([0, 0, true]);
    expect(raft.transfers).toEqual([3]);
    isStalled = true;
    expect(setFree(10 * MIN)).toEqual(["DISK_FULL"]);
    expect(disk.hasReserve).toBe(false);
    isStalled = false;
    log.isFull = false;
    log.onSpace(false);
    expect(setFree(10 * MIN)).toEqual([]);
    expect([limit, disk.hasReserve]).toEqual([NO_SPACE_LIMIT, true]);
  });

  it("a disk is reported as stalled until its pending writes complete", () => {
    isStalled = true;
    expect(setFree(10 * MIN)).toEqual(["DISK_STALLED"]);
    isStalled = false;
    expect(setFree(10 * MIN)).toEqual([]);
  });

  it.each([
    [[1], /lost, restore a backup/],
    [[1, 2], /lost, too few voters are left: run balsa recover/],
    [[1, 2, 3], /lost, start it with an empty one while a majority/],
  ])("with voters %j, the suggested remedy for a lost directory preserves the data", (ids, fix) => {
    voters = ids;
    log.missingFile = "data/log";
    expect(low.problems()[0]?.fix).toMatch(fix);
  });

  it("the reserve is released while the writer is out of space and refilled once the writer recovers", () => {
    low.writerPaused(noSpace("SQLITE_FULL"));
    expect(setFree(10 * MIN)).toEqual(["DISK_FULL"]);
    expect(refused).toMatchObject([{ code: "NO_SPACE", outcome: "not-applied" }]);
    expect(disk.hasReserve).toBe(false);
    low.writerPaused(null);
    expect(setFree(10 * MIN)).toEqual([]);
    expect([low.refusal(), low.unavailableReason, disk.hasReserve]).toEqual([null, null, true]);
  });

  it("a leader whose writer cannot start rejects writes, reports why, and transfers leadership", () => {
    const why = failure("UNAVAILABLE", "the writer process ended 2 times");
    low.writerPaused(why);
    expect(refused).toEqual([why]);
    expect(low.refusal()).toEqual(why);
    expect(low.unavailableReason).toBe(why.message);
    expect(low.problems()).toMatchObject([{ code: "NOT_SERVING" }]);
    expect(raft.transfers).toEqual([3]);
  });

  it("the disk is no longer checked after the node stops", () => {
    low.stop();
    const { measured } = disk;
    clock.advance(10_000);
    expect(disk.measured).toBe(measured);
  });
});
