/** Tests how a node handles a database file that another program has changed, both at startup and while running. */

import { beforeEach, describe, expect, it } from "vitest";
import { verdictCodec } from "../../src/engine/state-machine/majority-verdict.ts";
import { failure } from "../../src/model/errors.ts";
import { CHANGED, DivergenceRepair } from "../../src/node/repair/divergence-repair.ts";
import { checkFileAtStart } from "../../src/node/repair/external-change-at-start.ts";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import type { FileCheck } from "../../src/ports/engine.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { type EntryId, votersOnly } from "../../src/raft/entry.ts";
import type { Finding } from "../../src/wire/generated/messages.ts";
import { Clock, EMPTY_STATE, FakeEngine, FakeLog, makeDriver, request, silent } from "./fakes.ts";

const WHAT = "somebody wrote to it";

describe("a node whose file was changed", () => {
  let clock: Clock;
  let calls: string[];
  let sent: { readonly to: number; readonly finding: Finding }[];
  let unavailable: string;
  let status: RaftStatus;
  let repair: DivergenceRepair;

  beforeEach(() => {
    clock = new Clock();
    [calls, sent, unavailable] = [[], [], ""];
    begin([1, 2, 3]);
  });

  function begin(voters: readonly number[]): void {
    const log = new FakeLog();
    log.terms.push(1, 1, 1, 1, 1, 1, 1);
    const configuration = votersOnly(voters);
    status = { id: 1, role: "follower", leader: 2, currentTerm: 1, configuration } as RaftStatus;
    repair = new DivergenceRepair({
      id: 1,
      environment: clock.environment,
      logger: silent,
      log,
      verdicts: verdictCodec,
      transport: { sendFinding: (to, finding) => sent.push({ to, finding }) },
      driver: { applied: 4, applicableIndex: 7, applyVerdict: () => undefined },
      electionMs: 500,
      raft: {
        status: () => status,
        step: (input) => {
          if (input.kind === "abstain")
            calls.push(input.isAbstaining ? "may not lead" : "may lead");
        },
        propose: () => expect.fail("it logs nothing"),
      },
      stopServing: () => calls.push("stop serving"),
      restore: (sources, atLeast) => calls.push(`restore from ${sources.join()} at ${atLeast}`),
      setUnavailable: (reason) => {
        unavailable = reason ?? "";
      },
      halt: (error) => calls.push(`halt: ${(error as { code?: string }).code}: ${error.message}`),
    });
  }

  function respond(from: number, kind: Finding["kind"], detail = ""): void {
    repair.received(from, { index: 4, term: 1, kind, digest: 0, detail, asks: false });
  }

  function wait(ms: number): void {
    for (let passed = 0; passed < ms; passed += 100) {
      clock.advance(100);
      repair.sweep();
    }
  }

  const last = () => calls.at(-1);

  it("a node with a modified database file cannot serve requests or become leader, even before Raft has started", () => {
    repair.opened({ ...EMPTY_STATE, changed: WHAT });
    expect([repair.isDiverged, repair.mayLead]).toEqual([true, false]);
    expect(calls).toEqual(["may not lead", "stop serving"]);
    expect(unavailable).toContain(WHAT);
  });

  it("a node whose database file was changed does not confirm the effects of any entry", () => {
    repair.externallyChanged(WHAT);
    repair.received(2, { index: 3, term: 1, kind: "differs", digest: 7, detail: "", asks: true });
    const nothing = { kind: "unknown", digest: 0, detail: CHANGED, asks: false };
    expect(sent).toEqual([{ to: 2, finding: { index: 3, term: 1, ...nothing } }]);
    repair.diverged({ index: 5, expected: 1, found: 7, detail: "" });
    wait(300);
    expect(sent.every(({ finding }) => finding.kind === "unknown")).toBe(true);
  });

  it("a modified database is restored after a delay from an unaffected node, preferably a follower", () => {
    repair.externallyChanged(WHAT);
    wait(300);
    expect(sent.slice(0, 2)).toMatchObject([
      { to: 2, finding: { index: 4, term: 1, detail: CHANGED, asks: true } },
      { to: 3 },
    ]);
    respond(2, "agrees");
    respond(3, "notYet");
    wait(2_000);
    expect(calls.filter((what) => what.startsWith("restore"))).toEqual([]);
    wait(500);
    expect(last()).toBe("restore from 3,2 at 4");
    wait(5_000);
    expect(calls.filter((what) => what.startsWith("restore"))).toHaveLength(1);
    repair.replaced({ index: 9, term: 1 });
    expect([repair.isDiverged, repair.mayLead, unavailable, last()]).toEqual([
      false,
      true,
      "",
      "may lead",
    ]);
  });

  it("a modified database is never restored from a node whose file was also modified", () => {
    repair.externallyChanged(WHAT);
    respond(2, "unknown", CHANGED);
    respond(3, "unknown");
    wait(3_000);
    expect(last()).toBe("restore from 3 at 4");
    respond(2, "agrees");
    wait(500);
    expect(last()).toBe("restore from 3,2 at 4");
    respond(3, "unknown", CHANGED);
    wait(500);
    expect(calls.filter((what) => what.startsWith("restore"))).toHaveLength(2);
  });

  it("a node halts with instructions if every voter's database file was changed", () => {
    repair.externallyChanged(WHAT);
    respond(2, "unknown", CHANGED);
    wait(5_000);
    expect(calls.some((what) => what.startsWith("halt"))).toBe(false);
    expect(unavailable).toMatch(/also changed on node 2; 1 of the other voters have not answered/);
    respond(3, "unknown", CHANGED);
    wait(300);
    expect(calls.some((what) => what.startsWith("restore"))).toBe(false);
    expect(last()).toMatch(/halt: FILE_CHANGED: .*every other voter.*--accept-changed-file/);
  });

  it("a single-node cluster halts with instructions if its database file was changed", () => {
    begin([1]);
    repair.externallyChanged(WHAT);
    wait(100);
    expect(last()).toMatch(/halt: FILE_CHANGED: .*no other node.*--accept-changed-file/);
  });

  it("a node halts if its database file is changed again after three restores within an hour", () => {
    for (let time = 0; time < 4; time += 1) {
      repair.externallyChanged(WHAT);
      respond(2, "agrees");
      wait(3_000);
      repair.replaced({ index: 5 + time, term: 1 });
    }
    expect(calls.filter((what) => what.startsWith("restore"))).toHaveLength(3);
    expect(calls.some((what) => /halt: FILE_CHANGED: .*find the program/.test(what))).toBe(true);
  });

  it("a node with a modified database file can act as leader, without serving requests, if there is no other leader", () => {
    repair.externallyChanged(WHAT);
    status = { ...status, leader: 0 };
    wait(1_400);
    expect(repair.mayLead).toBe(false);
    wait(300);
    expect([repair.isDiverged, repair.mayLead, last()]).toEqual([true, true, "may lead"]);
    status = { ...status, leader: 3 };
    wait(100);
    expect([repair.mayLead, last()]).toEqual([false, "may not lead"]);
  });
});

describe("starting with a changed file", () => {
  const state = { ...EMPTY_STATE, configuration: votersOnly([1, 2, 3]) };
  const changed: FileCheck = { kind: "changed", what: WHAT, state };
  const nothing = { kind: "changed", what: WHAT, state: null } as const;
  const formed = { phase: "formed", members: [1, 2, 3] } as const;
  let accepted: number;

  function start(
    look: FileCheck,
    isAccepted: boolean,
    {
      identity = formed as { phase: "formed" | "blank"; members: readonly number[] },
      inspect = async (): Promise<EntryId> => ({ index: 4, term: 1 }),
    } = {},
  ): Promise<void> {
    accepted = 0;
    const engine = {
      checkFile: () => look,
      hasChangedDatabase: () => false,
      inspectFile: inspect,
      acceptFile: async () => {
        accepted += 1;
      },
    };
    const holds = ({ index }: EntryId) => index <= 4;
    return checkFileAtStart({ id: 1, identity, logger: silent, engine, holds }, isAccepted);
  }

  it("a node starts despite a modified file if its database or its data directory lists other voters", async () => {
    await start(changed, false);
    await start(nothing, false);
    expect(accepted).toBe(0);
  });

  it("a node fails to start with a modified file if there are no other voters or the cluster has not formed yet", async () => {
    const alone = {
      kind: "changed",
      what: WHAT,
      state: { ...state, configuration: votersOnly([1]) },
    };
    const refusal = { code: "FILE_CHANGED", message: expect.stringContaining("--accept") };
    await expect(start(alone as FileCheck, false)).rejects.toMatchObject(refusal);
    const one = { phase: "formed", members: [1] } as const;
    await expect(start(nothing, false, { identity: one })).rejects.toMatchObject(refusal);
    const blank = { phase: "blank", members: [] } as const;
    await expect(start(changed, false, { identity: blank })).rejects.toMatchObject(refusal);
  });

  it("a modified file is accepted at the operator's request if it is intact and consistent with the log", async () => {
    await start(changed, true);
    expect(accepted).toBe(1);
    const torn = async () => Promise.reject(new Error("the database is damaged"));
    await expect(start(changed, true, { inspect: torn })).rejects.toThrow("is damaged");
    expect(accepted).toBe(0);
    const later = async () => ({ index: 5, term: 1 });
    await expect(start(changed, true, { inspect: later })).rejects.toThrow(
      "which is not in the log",
    );
    expect(accepted).toBe(0);
  });

  it("an unchanged file is not inspected even if the operator has chosen to accept changes", async () => {
    const looks: readonly FileCheck[] = [
      { kind: "intact" },
      { kind: "unsealed" },
      { kind: "unreadable", why: "" },
    ];
    for (const look of looks) {
      await start(look, true);
      expect(accepted).toBe(0);
    }
  });
});

describe("the writer driver", () => {
  let clock: Clock;
  let log: FakeLog;
  let engine: FakeEngine;
  let driver: WriterDriver;
  let changes: string[];

  beforeEach(() => {
    [clock, log, engine, changes] = [new Clock(), new FakeLog(), new FakeEngine(), []];
    driver = makeDriver(
      { engine, log, clock },
      { externallyChanged: (what) => changes.push(what) },
    );
  });

  it("the writer driver applies no entries to a modified file, whether the change is detected at startup or later", () => {
    driver.start(() => {});
    engine.writer.events.ready({ ...EMPTY_STATE, changed: "somebody wrote to it" });
    log.terms.push(1, 1);
    driver.applicable(2);
    clock.advance(100);
    expect(engine.writer.applies).toEqual([]);
    driver.suspend();
    driver.resume();
    engine.writer.ready(0);
    expect(engine.writer.applies).toHaveLength(1);
    engine.writer.events.changed("somebody wrote to it");
    driver.applicable(2);
    clock.advance(100);
    expect(changes).toEqual(["somebody wrote to it"]);
    expect(engine.writer.applies).toHaveLength(1);
  });

  it("a leader whose database file was changed neither executes nor commits writes", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(2);
    driver.lead({ index: 1, term: 2 });
    driver.applicable(1);
    engine.writer.events.applied({ index: 1, term: 2 }, null);
    const [proposed, waiting] = [request(), request()];
    driver.leader.submit(proposed.request);
    engine.writer.proposal(0);
    driver.leader.submit(waiting.request);
    engine.writer.events.changed("somebody wrote to it");
    driver.applicable(log.lastIndex());
    clock.advance(100);
    expect(engine.writer.commits).toEqual([]);
    driver.follow(failure("NOT_SERVING", "changed"));
    expect(waiting.answer).toMatchObject({ code: "NOT_SERVING", outcome: "not-applied" });
    expect(proposed.answer).toBeNull();
    const late = request();
    driver.leader.submit(late.request);
    clock.advance(100);
    expect(engine.writer.jobs).toHaveLength(2);
  });
});
