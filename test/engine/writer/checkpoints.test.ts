/**
 * Tests when the writer checkpoints, with and without a background checkpointer. The engine and the
 * checkpointer are fakes.
 */

import { describe, expect, test } from "vitest";
import {
  decodeEntryId,
  decodeJson,
  FROM_WRITER,
} from "../../../src/engine/shared/ipc/pipe-messages.ts";
import { EngineFault } from "../../../src/engine/shared/sqlite/engine-fault.ts";
import type { Copier } from "../../../src/engine/writer/checkpointer-client.ts";
import { Checkpoints } from "../../../src/engine/writer/checkpoints.ts";
import { NO_WAL, WAL_FRAME_BYTES } from "../../../src/engine/writer/database/wal-state.ts";

const MIB = 1024 * 1024;
const WAL_BYTES_MAX = 64 * MIB;
const REQUESTED = 1;
const EMPTY = new Uint8Array(0);

class FakeCopier implements Copier {
  state: Copier["state"] = "resting";
  reason = "";
  heldPages = 0;
  begun = 0;
  waited = 0;
  /** Supplies the return value of `wait`. */
  onWait: () => boolean = () => false;

  begin(): void {
    this.begun += 1;
    this.state = "copying";
  }

  wait(): boolean {
    this.waited += 1;
    return this.onWait();
  }

  stop(): boolean {
    return true;
  }
}

class Bench {
  nowMs = 0;
  all = 0;
  uncopied = 0;
  /** Number of bytes that no checkpoint can copy because a reader has pinned them. */
  held = 0;
  attempts = 0;
  /** Number of checkpoints that the named databases need until all are synced. */
  syncsLeft = 0;
  readonly events: string[] = [];
  readonly copier: FakeCopier | null;
  readonly checkpoints: Checkpoints;

  constructor(copier: FakeCopier | null) {
    this.copier = copier;
    const hasUnsynced = () => this.syncsLeft > 0;
    this.checkpoints = new Checkpoints({
      copier,
      walBytesMax: WAL_BYTES_MAX,
      nowMs: () => this.nowMs,
      engine: {
        state: {
          appliedIndex: 7,
          appliedTerm: 3,
          timeMs: 0,
          originIndex: 0,
          configuration: null,
          settings: { foreignKeys: true, recursiveTriggers: false, engineVersion: null },
          settled: null,
        } as never,
        get hasUnsynced() {
          return hasUnsynced();
        },
        walSize: () => ({ ...NO_WAL, all: this.all, uncopied: this.uncopied }),
        checkpoint: () => {
          this.attempts += 1;
          this.syncsLeft -= 1;
          this.uncopied = this.held;
          return { complete: this.held === 0 };
        },
      },
      channel: { send: (type, id, ...parts) => this.#sent(type, id, parts[0]), flush() {} },
    });
  }

  #sent(type: number, id: number, payload: Uint8Array = EMPTY): void {
    const how = id === REQUESTED ? "requested" : "own";
    if (type === FROM_WRITER.checkpointed) {
      expect(decodeEntryId(payload)).toEqual({ index: 7, term: 3 });
      this.events.push(`checkpointed ${how}`);
    } else if (type === FROM_WRITER.pinned) {
      const { bytes } = decodeJson(payload) as { bytes: number };
      this.events.push(`pinned ${bytes / MIB} ${how}`);
    } else if (type === FROM_WRITER.copying) this.events.push(`copying ${how}`);
    else this.events.push(`failed: ${Buffer.from(payload).toString()}`);
  }

  /** Commits this many MiB to the WAL. */
  write(mib: number): void {
    this.all += mib * MIB;
    this.uncopied += mib * MIB;
    this.checkpoints.ifDue();
  }

  /** Finishes the background pass, leaving `leftMib` uncopied. */
  passEnds(leftMib: number): void {
    if (this.copier === null) throw new Error("no copier");
    this.uncopied = leftMib * MIB;
    this.copier.state = "resting";
  }

  /** Resets the WAL. */
  restart(): void {
    [this.all, this.uncopied] = [0, 0];
  }
}

describe("a writer with unsynced named databases", () => {
  test("the writer checkpoints every two seconds, however small the WAL is", () => {
    const bench = new Bench(new FakeCopier());
    bench.syncsLeft = 1;
    for (bench.nowMs = 0; bench.nowMs < 10_000; bench.nowMs += 500) bench.write(0.001);
    expect(bench.events).toEqual(["checkpointed own"]);
  });

  test("the node is asked to repeat its request until all are synced", () => {
    const bench = new Bench(null);
    bench.syncsLeft = 2;
    bench.checkpoints.request(REQUESTED);
    bench.checkpoints.request(REQUESTED);
    expect(bench.events).toEqual([
      "checkpointed own",
      "copying requested",
      "checkpointed requested",
    ]);
  });
});

describe("a writer without a background checkpointer", () => {
  test("the writer checkpoints when the WAL reaches its size limit, or an eighth of the limit after two seconds", () => {
    const bench = new Bench(null);
    bench.nowMs = 1_900;
    bench.write(63);
    expect(bench.attempts).toBe(0);
    bench.write(1);
    expect(bench.events).toEqual(["checkpointed own"]);
    bench.restart();
    bench.nowMs += 1_999;
    bench.write(8);
    expect(bench.attempts).toBe(1);
    bench.nowMs += 1;
    bench.write(0);
    expect(bench.attempts).toBe(2);
    bench.restart();
    bench.nowMs += 60_000;
    bench.write(7.9);
    expect(bench.attempts).toBe(2);
    bench.write(0.1);
    expect(bench.attempts).toBe(3);
  });

  test("while a reader pins the WAL, the writer does not try to checkpoint after every commit", () => {
    const bench = new Bench(null);
    bench.held = 64 * MIB;
    bench.write(64);
    expect(bench.events).toEqual(["pinned 64 own"]);
    // The writer retries twice shortly afterwards, in case the query is a short one.
    expect(bench.attempts).toBe(3);
    bench.write(31);
    expect(bench.attempts).toBe(3);
    bench.held = 0;
    bench.write(1);
    expect(bench.events.at(-1)).toBe("checkpointed own");
  });
});

describe("a writer with a background checkpointer", () => {
  const make = () => {
    const copier = new FakeCopier();
    return { copier, bench: new Bench(copier) };
  };

  test("the writer keeps writing while the WAL is copied in the background", () => {
    const { bench, copier } = make();
    bench.write(31.9);
    expect(copier.begun).toBe(0);
    bench.write(0.1);
    expect(copier.begun).toBe(1);
    for (let time = 0; time < 20; time += 1) bench.write(1);
    expect([copier.begun, copier.waited, bench.attempts]).toEqual([1, 0, 0]);
    bench.passEnds(0);
    bench.restart();
    bench.write(31.9);
    expect(copier.begun).toBe(1);
    bench.write(0.1);
    expect(copier.begun).toBe(2);
    // The writer does not report that a background copy has finished.
    bench.passEnds(0);
    bench.write(0);
    expect([bench.events, bench.attempts]).toEqual([[], 0]);
  });

  test("the writer checkpoints when a checkpoint is due and few pages remain to be copied", () => {
    const { bench, copier } = make();
    bench.write(32);
    bench.nowMs = 2_000;
    bench.write(0);
    expect([copier.begun, bench.attempts]).toEqual([1, 0]);
    bench.passEnds(2);
    bench.write(0);
    expect([copier.begun, bench.attempts]).toEqual([2, 0]);
    bench.passEnds(1);
    bench.write(0);
    expect(bench.events).toEqual(["checkpointed own"]);
    bench.restart();
    bench.write(2);
    bench.nowMs += 60_000;
    bench.write(0);
    expect([copier.begun, bench.attempts]).toEqual([2, 1]);
    // Passes that ran before the checkpoint was due do not count.
    bench.nowMs -= 60_000;
    bench.write(32);
    bench.passEnds(0);
    bench.write(3);
    bench.nowMs += 2_000;
    bench.write(0);
    expect([copier.begun, bench.attempts]).toEqual([4, 1]);
  });

  test("the writer checkpoints after two background passes if they cannot catch up with its writes", () => {
    const { bench, copier } = make();
    let passes = 0;
    while (bench.attempts === 0) {
      bench.write(4);
      if (copier.begun > passes) bench.passEnds(4);
      passes = copier.begun;
      expect(bench.all).toBeLessThan(80 * MIB);
    }
    expect(bench.events).toEqual(["checkpointed own"]);
  });

  test("the next checkpoint depends on the WAL's growth since its last reset, even if a reader delayed the reset", () => {
    const { bench, copier } = make();
    bench.nowMs = 2_000;
    bench.write(8);
    bench.passEnds(0);
    bench.write(0);
    expect(bench.attempts).toBe(1);
    bench.nowMs += 2_000;
    // The WAL was not reset, so it still holds all the old frames.
    bench.write(1);
    expect(bench.attempts).toBe(1);
    bench.restart();
    bench.write(7);
    expect([copier.begun, bench.attempts]).toEqual([1, 1]);
    bench.write(1);
    bench.passEnds(0);
    bench.write(0);
    expect([copier.begun, bench.attempts]).toEqual([2, 2]);
  });

  test("the writer waits for the background copy only when the WAL reaches its size limit", () => {
    const { bench, copier } = make();
    bench.write(32);
    bench.write(31.9);
    expect(copier.waited).toBe(0);
    copier.onWait = () => {
      bench.passEnds(60);
      return true;
    };
    bench.write(0.1);
    expect([copier.waited, bench.events]).toEqual([1, ["checkpointed own"]]);
  });

  test("the writer keeps writing while a large commit is copied, until it has added the usual limit", () => {
    const { bench, copier } = make();
    bench.write(1_000);
    bench.write(63);
    expect([copier.begun, copier.waited, bench.attempts]).toEqual([1, 0, 0]);
    expect(() => bench.write(1)).toThrow(EngineFault);
  });

  test("a second large commit makes the writer checkpoint, so that the WAL is reset", () => {
    const { bench } = make();
    bench.write(1_000);
    bench.passEnds(0);
    bench.write(1_100);
    expect(bench.events).toEqual(["checkpointed own"]);
  });

  test("the writer fails if the background copy never finishes", () => {
    const { bench } = make();
    bench.write(32);
    expect(() => bench.write(32)).toThrow(EngineFault);
  });

  test("after a background copy fails, the writer copies the WAL itself for a minute and reports only the first failure", () => {
    const { bench, copier } = make();
    const fail = (): void => {
      Object.assign(copier, { state: "failed", reason: "disk I/O error" });
    };
    bench.write(32);
    fail();
    bench.nowMs = 2_000;
    bench.write(4);
    expect(bench.events).toEqual(["failed: disk I/O error", "checkpointed own"]);
    bench.restart();
    bench.write(63);
    expect(copier.begun).toBe(1);
    bench.write(1);
    expect(bench.events.length).toBe(3);
    bench.restart();
    bench.nowMs += 60_000;
    bench.write(32);
    expect(copier.begun).toBe(2);
    fail();
    bench.checkpoints.request(REQUESTED);
    expect(bench.events.slice(3)).toEqual(["checkpointed requested"]);
    expect(copier.begun).toBe(2);
  });

  test("an idle writer responds to a checkpoint request by starting a background copy and asking the node to retry", () => {
    const { bench, copier } = make();
    bench.write(3);
    bench.checkpoints.request(REQUESTED);
    expect(copier.begun).toBe(1);
    bench.checkpoints.request(REQUESTED);
    expect(bench.events).toEqual(["copying requested", "copying requested"]);
    bench.passEnds(0);
    bench.checkpoints.request(REQUESTED);
    expect(bench.events.at(-1)).toBe("checkpointed requested");
    expect(copier.begun).toBe(1);
  });

  test("a checkpoint reports the bytes pinned by readers instead of repeating the background copy", () => {
    const { bench, copier } = make();
    bench.held = 40 * WAL_FRAME_BYTES * 256;
    bench.write(bench.held / MIB);
    copier.heldPages = 40 * 256;
    bench.passEnds(bench.held / MIB);
    for (let time = 0; time < 9; time += 1) bench.write(0.1);
    expect(copier.begun).toBe(1);
    bench.checkpoints.request(REQUESTED);
    expect(bench.events).toEqual([`pinned ${bench.held / MIB} requested`]);
  });
});
