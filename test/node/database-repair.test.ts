/** Tests how one node decides to repair a quarantined database, and when its leadership moves. */

import { beforeEach, expect, test } from "vitest";
import { verdictCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { toFailure } from "../../src/model/errors.ts";
import { databaseRepairing, type Fault } from "../../src/model/quarantine.ts";
import { DatabaseRepair } from "../../src/node/repair/database-repair.ts";
import type { DatabaseFetchEvents } from "../../src/ports/snapshot.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { type Configuration, votersOnly } from "../../src/raft/entry.ts";
import type { Finding } from "../../src/wire/generated/messages.ts";
import { Clock, silent } from "./fakes.ts";

const ID = 7;
const DIVERGED: Fault = {
  cause: "diverged",
  reason: "",
  mismatch: { index: 10, digest: 5, detail: "" },
};
const CHANGED: Fault = { cause: "changed", reason: "" };

let clock: Clock;
let events: string[];
let fetch: DatabaseFetchEvents | undefined;
let state: {
  leader: number;
  applied: number;
  origin: number;
  voters: number[];
  learners: number[];
};
let repair: DatabaseRepair;

beforeEach(() => {
  [clock, events, fetch] = [new Clock(), [], undefined];
  state = { leader: 1, applied: 10, origin: 0, voters: [1, 2, 3], learners: [] };
  const role = () => (state.leader === 1 ? "leader" : "follower");
  const configuration = (): Configuration => ({
    ...votersOnly(state.voters),
    learners: state.learners,
  });
  repair = new DatabaseRepair({
    id: 1,
    environment: clock.environment,
    logger: silent,
    verdicts: verdictCodec,
    transport: { sendFinding() {} },
    checker: undefined,
    fetcher: {
      fetchDatabase: (from, _id, _atLeast, given) => {
        events.push(`fetch from ${from}`);
        fetch = given;
        return { cancel() {} };
      },
    },
    raft: {
      status: () =>
        ({
          role: role(),
          leader: state.leader,
          currentTerm: 1,
          configuration: configuration(),
        }) as RaftStatus,
      propose: () => {
        events.push("verdict");
        return { kind: "accepted", first: { index: 11, term: 1 }, last: { index: 11, term: 1 } };
      },
    },
    driver: {
      get applied() {
        return state.applied;
      },
      quarantine() {},
      repair: ({ copy = "own file", isDisputed }) =>
        events.push(`install ${copy}${isDisputed ? ", set aside" : ""}`) > 0,
      reapply() {},
      expedite() {},
    },
    isServing: () => true,
    originIndex: () => state.origin,
    handOver: (to) => events.push(`hand over to ${to}`),
  });
});

function quarantine(fault: Fault): void {
  repair.changed({
    quarantined: [{ ...fault, id: ID, name: "a", generation: 0 }],
    setAside: [],
    rebuiltIndex: 0,
  });
}

function answer(from: number, kind: Finding["kind"], digest = 0, quarantinedCount = 0): void {
  repair.received(from, {
    database: ID,
    index: 10,
    kind,
    digest,
    quarantinedCount,
    detail: "",
    asks: false,
  });
  repair.sweep();
}

function pass(ms: number): void {
  clock.advance(ms);
  repair.sweep();
}

const codeForCallers = () => repair.handleFailure(toFailure(databaseRepairing("a"))).code;

test("a copy is installed only once the node has applied all entries in it", () => {
  quarantine(CHANGED);
  answer(2, "agrees");
  fetch?.ready(12, "copy");
  pass(100);
  expect(events).toEqual(["fetch from 2"]);
  state.applied = 12;
  pass(100);
  expect(events.at(-1)).toBe("install copy");
});

test("a copy counts as fetched only once the writer has installed it", () => {
  quarantine(CHANGED);
  answer(2, "agrees");
  fetch?.ready(10, "copy");
  pass(100);
  expect([events.at(-1), repair.fetchedIndex, repair.isRepairing]).toEqual([
    "install copy",
    0,
    true,
  ]);
  repair.changed({ quarantined: [], setAside: [], rebuiltIndex: 0, fetchedIndex: 10 });
  expect([repair.fetchedIndex, repair.isRepairing]).toEqual([10, false]);
});

test("a diverged node fetches nothing while the silent voter could confirm its result", () => {
  state.leader = 2;
  quarantine(DIVERGED);
  answer(2, "agrees");
  pass(1_000);
  answer(3, "differs", 5);
  expect([events, codeForCallers()]).toEqual([[], "DATABASE_REPAIRING"]);
});

test("without a majority, a diverged node takes the leader's copy and sets its own aside", () => {
  state.leader = 3;
  quarantine(DIVERGED);
  answer(2, "differs", 6);
  answer(3, "agrees");
  fetch?.ready(10, "copy");
  pass(100);
  expect(events).toEqual(["fetch from 3", "install copy, set aside"]);
});

test("a leader logs one verdict when a majority has the same other effects", () => {
  answer(2, "differs", 5);
  answer(3, "differs", 6);
  expect(events).toEqual([]);
  for (const node of [3, 2]) answer(node, "differs", 5);
  expect(events).toEqual(["verdict"]);
});

test("a quarantine that came with a snapshot does not count as a vote", () => {
  state.origin = 10;
  quarantine(DIVERGED);
  answer(2, "differs", 5);
  expect(events).toEqual([]);
});

test.each([
  [0, ["hand over to 2"]],
  [1, []],
])(
  "a leader with a slow transfer from a node with %i quarantined databases does this: %j",
  (count, expected) => {
    quarantine(CHANGED);
    answer(2, "agrees", 0, count);
    pass(3_000);
    expect(events).toEqual(["fetch from 2"]);
    fetch?.offered();
    pass(2_100);
    expect(events.slice(1)).toEqual(expected);
  },
);

const handOvers = () => events.filter((event) => event.startsWith("hand over"));

test("a leader hands over as soon as a majority has the database, and not to the source of its repair", () => {
  quarantine(CHANGED);
  answer(2, "agrees");
  answer(3, "agrees");
  expect(events).toEqual(["fetch from 2", "hand over to 3"]);
});

test.each([
  ["one follower has no other damage", [0, 1], ["hand over to 2"]],
  ["each follower has as much damage", [1, 1], []],
])("a leader with a damaged database hands over only to a better node if %s", (_, counts, to) => {
  quarantine(CHANGED);
  for (const [at, count] of counts.entries()) answer(at + 2, "agrees", 0, count);
  expect(handOvers()).toEqual(to);
});

test("a leader whose handover has failed pauses, and then tries another node", () => {
  quarantine(CHANGED);
  for (const node of [2, 3, 2, 3]) answer(node, "agrees");
  expect(handOvers()).toEqual(["hand over to 3"]);
  pass(2_000);
  answer(3, "agrees");
  expect(handOvers()).toEqual(["hand over to 3", "hand over to 2"]);
});

test("a database that fails again after its repair does not move leadership at once", () => {
  quarantine(CHANGED);
  repair.changed({ quarantined: [], setAside: [], rebuiltIndex: 0 });
  quarantine(CHANGED);
  for (const node of [2, 3]) answer(node, "agrees");
  expect(handOvers()).toEqual([]);
});

test("a database is broken once every voter has quarantined it, and a changed file is never accepted automatically", () => {
  quarantine(CHANGED);
  answer(2, "unknown");
  expect(codeForCallers()).toBe("DATABASE_REPAIRING");
  answer(3, "unknown");
  expect([codeForCallers(), repair.problems()[0]?.code, events]).toEqual([
    "DATABASE_BROKEN",
    "DATABASE_BROKEN",
    [],
  ]);
});

test("an administrator's repair waits for the answer of every member, and is refused while one is away", () => {
  state.learners = [4];
  quarantine(CHANGED);
  answer(2, "unknown");
  expect(repair.refuseRepair("a")?.code).toBe("DATABASE_REPAIRING");
  pass(5_500);
  expect(repair.refuseRepair("a")).toMatchObject({
    code: "REFUSED",
    message: expect.stringContaining("node 3 does not answer"),
  });
  answer(3, "unknown");
  expect(repair.refuseRepair("a")?.message).toContain("node 4 does not answer");
  answer(4, "notYet");
  expect(repair.refuseRepair("a")?.code).toBe("DATABASE_REPAIRING");
  answer(4, "unknown");
  expect(repair.refuseRepair("a")).toBeNull();
});

test("an administrator's repair is refused if a learner has the database in service, and the leader fetches that copy", () => {
  state.learners = [4];
  quarantine(CHANGED);
  answer(4, "agrees");
  answer(2, "unknown");
  expect(events).toEqual([]);
  answer(3, "unknown");
  expect(repair.refuseRepair("a")).toMatchObject({
    code: "REFUSED",
    message: expect.stringContaining("node 4 has it in service"),
  });
  fetch?.offered();
  pass(2_100);
  expect(events).toEqual(["fetch from 4"]);
});

test("reports from before a quarantine do not make a database broken, because their senders may have been repaired", () => {
  for (const from of [2, 3]) answer(from, "unknown");
  pass(1);
  quarantine(CHANGED);
  expect(codeForCallers()).toBe("DATABASE_REPAIRING");
  for (const from of [2, 3]) answer(from, "unknown");
  expect(codeForCallers()).toBe("DATABASE_BROKEN");
});

test("an outvoted node gives the majority time to apply the verdict before its database counts as broken", () => {
  quarantine({ cause: "outvoted", reason: "" });
  for (const from of [2, 3]) answer(from, "unknown");
  expect(codeForCallers()).toBe("DATABASE_REPAIRING");
  pass(5_001);
  expect(codeForCallers()).toBe("DATABASE_BROKEN");
});

test("a single node accepts an administrator's repair at once", () => {
  state.voters = [1];
  quarantine(CHANGED);
  expect(repair.refuseRepair("a")).toBeNull();
});

test("a database that diverges on a single node is broken at once", () => {
  state.voters = [1];
  quarantine(DIVERGED);
  expect(repair.problems()).toMatchObject([{ code: "DATABASE_BROKEN" }]);
});

test("a file that crashes the writer is tried again only three times", () => {
  quarantine({ cause: "failed", reason: "" });
  for (let round = 0; round < 10; round += 1) {
    for (const node of [2, 3]) answer(node, "unknown");
    repair.writerReplaced();
    clock.advance(60_000);
  }
  expect(events).toEqual(Array(3).fill("install own file"));
});

test("a request that finds corruption is retried, unless the database has just been repaired", () => {
  const fault: Fault = { cause: "corrupt", reason: "malformed" };
  const found = toFailure(databaseRepairing("a", { ...fault, id: ID }));
  expect(repair.handleFailure(found).code).toBe("DATABASE_REPAIRING");
  quarantine(fault);
  repair.changed({ quarantined: [], setAside: [], rebuiltIndex: 0 });
  expect(repair.handleFailure(found)).toMatchObject({
    code: "SQLITE_CORRUPT",
    outcome: "not-applied",
  });
  expect(codeForCallers()).toBe("DATABASE_REPAIRING");
  pass(3_600_000);
  expect(repair.handleFailure(found).code).toBe("DATABASE_REPAIRING");
});
