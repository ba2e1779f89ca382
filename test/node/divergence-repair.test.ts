/** Tests how a node with diverged data is detected and then repaired or halted. */

import { beforeEach, describe, expect, it } from "vitest";
import { verdictCodec } from "../../src/engine/state-machine/majority-verdict.ts";
import { DivergenceRepair } from "../../src/node/repair/divergence-repair.ts";
import { countVotes } from "../../src/node/repair/divergence-vote.ts";
import type { Verdict } from "../../src/ports/engine.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { type Entry, votersOnly } from "../../src/raft/entry.ts";
import type { Finding } from "../../src/wire/generated/messages.ts";
import { Clock, EMPTY_STATE, FakeLog, silent } from "./fakes.ts";

const AT = { index: 5, term: 1 };
const OTHERS = { expected: 1, found: 7, detail: "other effects" };

describe("counting the voters' findings", () => {
  const five = votersOnly([1, 2, 3, 4, 5]);
  const findingsOf = (...keys: string[]) => new Map(keys.map((key, at) => [at + 1, key] as const));

  it("a finding requires a majority of all voters, not just of the voters that responded", () => {
    expect(countVotes(five, findingsOf("a", "a"))).toEqual({ kind: "open" });
    expect(countVotes(five, findingsOf("a", "a", "b", "a"))).toEqual({
      kind: "majority",
      key: "a",
    });
  });

  it("a vote ends without a majority as soon as no finding can reach one, and unknown findings are ignored", () => {
    expect(countVotes(five, findingsOf("a", "a", "b", "b"))).toEqual({ kind: "open" });
    expect(countVotes(five, findingsOf("a", "a", "b", "b", "c"))).toEqual({ kind: "none" });
    expect(countVotes(five, findingsOf("unknown", "unknown", "unknown"))).toEqual({ kind: "none" });
  });

  it("a finding requires a majority in both halves of a joint configuration", () => {
    const joint = { ...votersOnly([1, 2, 3]), outgoing: [3, 4, 5] };
    expect(countVotes(joint, findingsOf("a", "a", "a"))).toEqual({ kind: "open" });
    expect(countVotes(joint, findingsOf("a", "a", "a", "a")).kind).toBe("majority");
    expect(countVotes(joint, findingsOf("a", "a", "b", "b")).kind).toBe("none");
  });
});

describe("a node whose effects differ", () => {
  let clock: Clock;
  let log: FakeLog;
  let calls: string[];
  let sent: { readonly to: number; readonly finding: Finding }[];
  let proposed: Uint8Array[];
  let settled: Verdict[];
  let unavailable: string;
  let status: RaftStatus;
  let applied: number;
  let repair: DivergenceRepair;

  beforeEach(() => {
    clock = new Clock();
    log = new FakeLog();
    log.terms.push(1, 1, 1, 1, 1, 1, 1);
    [calls, sent, proposed, settled] = [[], [], [], []];
    unavailable = "";
    applied = 4;
    status = { role: "follower", leader: 2, currentTerm: 1 } as RaftStatus;
    begin([1, 2, 3]);
  });

  function begin(voters: readonly number[]): void {
    status = { ...status, id: 1, configuration: votersOnly(voters) };
    repair = new DivergenceRepair({
      id: 1,
      environment: clock.environment,
      logger: silent,
      log,
      verdicts: verdictCodec,
      transport: { sendFinding: (to, finding) => sent.push({ to, finding }) },
      driver: {
        get applied() {
          return applied;
        },
        get applicableIndex() {
          return log.lastIndex();
        },
        applyVerdict: (verdict) => settled.push(verdict),
      },
      electionMs: 500,
      raft: {
        status: () => status,
        step: (input) => {
          if (input.kind === "abstain")
            calls.push(input.isAbstaining ? "may not lead" : "may lead");
        },
        propose: (payload) => {
          proposed.push(payload);
          const id = { index: log.lastIndex() + 1, term: 2 };
          return { kind: "accepted", first: id, last: id };
        },
      },
      stopServing: () => calls.push("stop serving"),
      restore: (sources, atLeast) => calls.push(`restore from ${sources.join()} at ${atLeast}`),
      setUnavailable: (reason) => {
        unavailable = reason ?? "";
      },
      halt: (error) => calls.push(`halt: ${error.message}`),
    });
    repair.opened(EMPTY_STATE);
  }

  function respond(from: number, kind: Finding["kind"], digest = 0): void {
    repair.received(from, { ...AT, kind, digest, detail: "", asks: false });
  }

  const diverge = () => repair.diverged({ index: AT.index, ...OTHERS });

  it("a diverged node cannot serve requests or become leader, and keeps polling the other voters", () => {
    diverge();
    expect(repair.isDiverged).toBe(true);
    expect(repair.mayLead).toBe(false);
    expect(calls).toEqual(["may not lead", "stop serving"]);
    expect(unavailable).toContain("log entry 5 differ");
    expect(sent.map(({ to }) => to)).toEqual([2, 3]);
    expect(sent[0]?.finding).toMatchObject({ ...AT, kind: "differs", digest: 7, asks: true });
    repair.sweep();
    expect(sent).toHaveLength(2);
    clock.advance(250);
    repair.sweep();
    expect(sent).toHaveLength(4);
  });

  it("a diverged node in the minority restores its database from the majority and resumes serving", () => {
    diverge();
    respond(2, "agrees");
    expect(calls).not.toContain("restore from 2 at 5");
    respond(3, "agrees");
    expect(calls).toContain("restore from 2,3 at 5");
    repair.replaced({ index: 9, term: 1 });
    expect(repair.isDiverged).toBe(false);
    expect(unavailable).toBe("");
    expect(calls.at(-1)).toBe("may lead");
  });

  it("a node whose digest matches the majority's can become leader, and logs that digest exactly once", () => {
    diverge();
    respond(3, "differs", 7);
    expect(repair.mayLead).toBe(true);
    expect(proposed).toEqual([]);
    status = { ...status, role: "leader", currentTerm: 2 };
    repair.sweep();
    repair.sweep();
    const entry: Entry = { index: 8, term: 2, kind: "command", payload: proposed[0] as Uint8Array };
    expect(proposed).toHaveLength(1);
    expect(verdictCodec.read(entry)).toMatchObject({ index: 5, digest: 7, at: 8 });
  });

  it("a diverged node applies a verdict from the log without asking the other voters", () => {
    const payload = verdictCodec.encode({ index: 5, digest: 7, detail: "" });
    const entries = log.entries.bind(log);
    log.entries = (from, to) =>
      entries(from, to).map((entry) => (entry.index === 7 ? { ...entry, payload } : entry));
    diverge();
    expect(settled).toMatchObject([{ index: 5, digest: 7, at: 7 }]);
    expect(repair.isDiverged).toBe(false);
    expect(sent).toEqual([]);
    // Now the node differs from the verdict itself, so it asks the other voters for their findings.
    diverge();
    expect(settled).toHaveLength(1);
    expect(sent).toHaveLength(2);
  });

  it("a diverged node halts with instructions if there is no majority or if it is the only voter", () => {
    diverge();
    respond(2, "agrees");
    respond(3, "differs", 8);
    clock.advance(5_000);
    repair.sweep();
    expect(calls.at(-1)).toMatch(/halt: .*no majority.*empty the directories/);
    begin([1]);
    diverge();
    expect(calls.at(-1)).toMatch(/halt: .*no other voter.*balsa import/);
  });

  it("a diverged node does not halt while its log is growing, because a verdict may still arrive", () => {
    diverge();
    respond(2, "agrees");
    respond(3, "differs", 8);
    for (let second = 0; second < 10; second += 1) {
      log.terms.push(1);
      clock.advance(1_000);
      repair.sweep();
    }
    expect(calls.filter((what) => what.startsWith("halt"))).toEqual([]);
    expect(unavailable).toContain("voters have answered");
    clock.advance(5_000);
    repair.sweep();
    expect(calls.at(-1)).toMatch(/halt: .*no majority/);
  });

  it("a node halts if it diverges again after being restored three times within an hour", () => {
    for (let time = 0; time < 4; time += 1) {
      repair.diverged({ index: 5 + time, ...OTHERS });
      for (const from of [2, 3]) {
        const finding = { index: 5 + time, term: 1, digest: 0, detail: "", asks: false };
        repair.received(from, { ...finding, kind: "agrees" });
      }
      repair.replaced({ index: 4 + time, term: 1 });
      log.terms.push(1);
    }
    expect(calls.filter((what) => what.startsWith("restore"))).toHaveLength(3);
    expect(calls.some((what) => /halt: .*replaced repeatedly/.test(what))).toBe(true);
  });

  it("a node that detected no mismatch reports its result, and is considered diverged if the majority disagrees", () => {
    applied = 6;
    repair.received(2, { ...AT, kind: "differs", digest: 8, detail: "", asks: true });
    expect(sent).toMatchObject([{ to: 2, finding: { kind: "agrees", asks: false } }]);
    expect(repair.isDiverged).toBe(false);
    respond(3, "differs", 9);
    expect(repair.isDiverged).toBe(false);
    respond(3, "differs", 8);
    expect(repair.isDiverged).toBe(true);
    expect(calls).toContain("restore from 2,3 at 5");
  });

  it("a node with a copied database does not vouch for entries that predate the copy or treat them as mismatches", () => {
    applied = 6;
    repair.opened({ ...EMPTY_STATE, originIndex: 5 });
    repair.received(2, { ...AT, kind: "differs", digest: 8, detail: "", asks: true });
    expect(sent).toMatchObject([{ finding: { kind: "unknown" } }]);
    respond(3, "differs", 8);
    expect(repair.isDiverged).toBe(false);
  });

  it("a node with corrupt content restores its database from the majority, or halts if there is no majority", () => {
    repair.contentDiffers(AT, [2, 3]);
    expect(calls).toEqual([
      "may not lead",
      "stop serving",
      "may not lead",
      "restore from 2,3 at 5",
    ]);
    expect(unavailable).toContain("its content differs from the majority's at log entry 5");
    repair.replaced({ index: 9, term: 1 });
    expect(unavailable).toBe("");
    repair.contentDiffers({ index: 12, term: 1 }, []);
    expect(calls.at(-1)).toMatch(
      /^halt: .*log entry 12 differs between the nodes.*Choose the node/,
    );
  });

  it("a diverged node can act as leader, without serving requests, while no healthy node is eligible", () => {
    diverge();
    status = { ...status, leader: 0 };
    repair.sweep();
    clock.advance(1_600);
    repair.sweep();
    expect(repair.mayLead).toBe(true);
    respond(3, "agrees");
    repair.sweep();
    expect(repair.mayLead).toBe(false);
  });
});
