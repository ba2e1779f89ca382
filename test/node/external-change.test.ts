/**
 * Tests how a node handles a database file that another program has changed, both at startup and
 * while running.
 */

import { beforeEach, describe, expect, it } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { checkFileAtStart } from "../../src/node/repair/external-change-at-start.ts";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import type { FileCheck } from "../../src/ports/engine.ts";
import { type EntryId, votersOnly } from "../../src/raft/entry.ts";
import { Clock, EMPTY_STATE, FakeEngine, FakeLog, makeDriver, request, silent } from "./fakes.ts";

const WHAT = "somebody wrote to it";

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
