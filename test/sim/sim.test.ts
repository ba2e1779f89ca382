import { readdirSync } from "node:fs";
import { describe, expect, it, vi } from "vitest";
import { simulate } from "./run.ts";
import { Scheduler } from "./scheduler.ts";

describe("the simulator", { timeout: 120_000 }, () => {
  const run = simulate({ seed: 11 });

  it("the same seed reproduces a run exactly", () => {
    expect(simulate({ seed: 11 }).trace).toBe(run.trace);
  });

  it("the same seed reproduces a run even on a machine so busy that every step takes a second", () => {
    const expected = simulate({ seed: 50 }).trace;
    let nowMs = 0;
    const clock = vi.spyOn(performance, "now").mockImplementation(() => (nowMs += 1_000));
    const { trace } = simulate({ seed: 50 });
    clock.mockRestore();
    expect(trace).toBe(expected);
  });

  it("a run includes elections, faults, acknowledged writes and reads", () => {
    const { error, acknowledged, reads, coverage, strikes } = run;
    expect(error).toBe("");
    expect(coverage["elections"]).toBeGreaterThan(0);
    expect(acknowledged).toBeGreaterThan(50);
    expect(reads).toBeGreaterThan(20);
    expect(strikes.length).toBeGreaterThan(10);
  });

  it("a run with real SQLite publishes, deletes and discards blobs", () => {
    const { error, coverage } = simulate({ seed: 8 });
    expect(error).toBe("");
    expect(coverage["blobs published"]).toBeGreaterThan(5);
    expect(coverage["blobs deleted"]).toBeGreaterThan(0);
    expect(coverage["blobs taken back"]).toBeGreaterThan(0);
  });

  it("a run with real SQLite includes refused requests, transactions that follow them, and pipelined writes", () => {
    const { error, coverage } = simulate({ seed: 28 });
    expect(error).toBe("");
    expect(coverage["invalid requests refused"]).toBeGreaterThan(0);
    expect(coverage["transactions after a refusal"]).toBeGreaterThan(0);
    expect(coverage["pipelined writes"]).toBeGreaterThan(0);
  });

  it("a run with real SQLite leaves no files open", () => {
    const before = readdirSync("/dev/fd").length;
    expect(simulate({ seed: 44 }).error).toBe("");
    expect(readdirSync("/dev/fd")).toHaveLength(before);
  });

  it("a run fails when an event schedules itself forever", () => {
    const step = vi.spyOn(Scheduler.prototype, "step");
    step.mockImplementationOnce(function (this: Scheduler) {
      step.mockRestore();
      const loop = () => this.after(0, loop);
      loop();
      return true;
    });
    expect(simulate({ seed: 11 }).error).toMatch(/no progress/);
  });

  it("removing some faults from a run does not change the remaining faults", () => {
    const all = run.strikes;
    const some = simulate({ seed: 11, without: new Set(["crash"]) }).strikes;
    expect(some).toEqual(all.filter(({ kind }) => kind !== "crash"));
    const only = new Set([2, 3]);
    const few = simulate({ seed: 11, only }).strikes;
    expect(few).toEqual(all.filter(({ number }) => only.has(number)));
  });

  // A checker must detect each injected bug within a few seeds.
  const faults = ["answer-before-quorum", "no-comparison", "no-dedup", "skip-read-index"] as const;
  for (const fault of faults) {
    it(`the checkers detect the injected bug "${fault}"`, () => {
      let caught = "";
      for (let seed = 1; seed <= 40 && caught === ""; seed += 1) {
        caught = simulate({ seed, fault }).error;
      }
      expect(caught).toMatch(
        /lost|missing|linearizable|serializable|exactly once|not-applied|invent/,
      );
    });
  }
});
