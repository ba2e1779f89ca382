/** Tests when a node with a wrong catalog fetches a snapshot, and when it halts instead. */

import { beforeEach, describe, expect, it } from "vitest";
import { CATALOG_ID } from "../../src/model/databases.ts";
import { countVotes } from "../../src/node/repair/findings.ts";
import { FullResync } from "../../src/node/repair/full-resync.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import type { Finding } from "../../src/wire/generated/messages.ts";
import { Clock, EMPTY_STATE, silent } from "./fakes.ts";

const INDEX = 5;
const WHAT = "another program wrote to it";

let clock: Clock;
let status: RaftStatus;
let applied: number;
let sent: { readonly to: number; readonly finding: Finding }[];
let restores: string[];
let isAbstaining: boolean;
let unavailable: string | null;
let halted: string | null;
let resync: FullResync;

function start(voters: readonly number[]): void {
  [clock, applied, sent, restores] = [new Clock(), INDEX - 1, [], []];
  [isAbstaining, unavailable, halted] = [false, null, null];
  status = { id: 1, role: "follower", leader: 2, configuration: votersOnly(voters) } as RaftStatus;
  resync = new FullResync({
    id: 1,
    environment: clock.environment,
    logger: silent,
    transport: { sendFinding: (to, finding) => sent.push({ to, finding }) },
    driver: {
      get applied() {
        return applied;
      },
      expedite() {},
    },
    electionMs: 500,
    raft: {
      status: () => status,
      step: (input) => {
        if (input.kind === "abstain") isAbstaining = input.isAbstaining;
      },
    },
    stopServing: () => expect(isAbstaining, "a leader steps down first").toBe(true),
    restore: (sources, atLeast) => restores.push(`${sources.join()} at ${atLeast}`),
    setUnavailable: (reason) => {
      unavailable = reason;
    },
    halt: (error) => {
      halted ??= `${(error as { code?: string }).code}: ${error.message}`;
    },
  });
}

beforeEach(() => start([1, 2, 3]));

function receive(from: number, kind: Finding["kind"], other: Partial<Finding> = {}): void {
  const about = { database: CATALOG_ID, index: INDEX, digest: 0, detail: "", asks: false };
  resync.received(from, { ...about, kind, ...other });
}

function pass(ms: number): void {
  for (let passed = 0; passed < ms; passed += 100) {
    clock.advance(100);
    resync.sweep();
  }
}

const diverge = () => resync.diverged({ index: INDEX, expected: 1, found: 7, detail: "other" });

function change(): void {
  applied = INDEX;
  resync.externallyChanged(WHAT);
}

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

describe("a node on which an entry has other effects", () => {
  it("the node stops serving, abstains from elections and keeps polling the other voters", () => {
    diverge();
    expect([resync.mayLead, isAbstaining]).toEqual([false, true]);
    expect(unavailable).toContain("log entry 5 on the catalog differ");
    pass(400);
    expect(sent.map(({ to }) => to)).toEqual([2, 3, 2, 3]);
    expect(sent[0]?.finding).toMatchObject({ index: 5, kind: "differs", digest: 7, asks: true });
  });

  it("the node fetches a snapshot only once a majority agrees with the leader", () => {
    diverge();
    receive(2, "agrees");
    receive(3, "notYet");
    pass(3_000);
    expect([restores, halted]).toEqual([[], null]);
    receive(3, "agrees");
    pass(1_000);
    expect(restores).toEqual(["2,3 at 5"]);
    resync.replaced();
    expect([resync.mayLead, isAbstaining, unavailable]).toEqual([true, false, null]);
  });

  it.each([
    ["has the same effects as this node", "differs", 7],
    ["has yet other effects", "differs", 8],
    ["has only a copy", "copied", 0],
    ["is out of service", "unknown", 0],
  ] as const)("the node halts and fetches nothing if the third voter %s", (_, kind, digest) => {
    diverge();
    receive(2, "agrees");
    receive(3, kind, { digest });
    pass(3_000);
    expect(restores).toEqual([]);
    expect(halted).toMatch(/no majority.*node 2: as logged.*replaced none.*runbooks.md#/);
  });

  it("copies do not form a majority", () => {
    diverge();
    for (const from of [2, 3]) receive(from, "copied");
    pass(3_000);
    expect([restores, halted]).toEqual([[], expect.stringContaining("no majority")]);
  });

  it("an outdated question from a node that has been repaired since does not cause a halt", () => {
    receive(3, "unknown", { index: 2, asks: true });
    diverge();
    receive(2, "agrees");
    pass(200);
    receive(3, "agrees");
    pass(3_000);
    expect([restores, halted]).toEqual([["2,3 at 5"], null]);
  });

  it("the only voter halts", () => {
    start([1]);
    diverge();
    pass(3_000);
    expect(halted).toContain("no majority");
  });

  it("a node that cannot decode an entry stops serving, but neither fetches nor halts", () => {
    resync.diverged({ index: INDEX, expected: 0, found: 0, detail: "upgrade", isUnknown: true });
    for (const from of [2, 3]) receive(from, "agrees");
    pass(3_000);
    expect([restores, halted, resync.mayLead]).toEqual([[], null, false]);
    expect(unavailable).toContain("cannot be applied: upgrade");
  });
});

it("a healthy node confirms only the entries that it has applied itself", () => {
  applied = 6;
  resync.opened({ ...EMPTY_STATE, originIndex: 5 });
  for (const index of [5, 6, 7]) receive(2, "differs", { index, digest: 8, asks: true });
  expect(sent.map(({ finding }) => finding.kind)).toEqual(["copied", "agrees", "notYet"]);
});

it("after a content check, a node fetches a snapshot from the majority, or halts if there is none", () => {
  resync.contentDiffers(INDEX, [2, 3]);
  expect(restores).toEqual(["2,3 at 5"]);
  expect(unavailable).toContain("its content differs from the majority's at log entry 5");
  resync.replaced();
  resync.contentDiffers(12, null);
  expect(restores).toHaveLength(1);
  expect(halted).toMatch(/before log entry 12 differs between the nodes.*replaced none/);
});

describe("a node whose catalog was changed by another program", () => {
  it("the node stops serving and confirms no entry, even before Raft has started", () => {
    resync.opened({ ...EMPTY_STATE, changed: WHAT });
    expect([resync.mayLead, unavailable]).toEqual([false, expect.stringContaining(WHAT)]);
    diverge();
    for (const index of [3, INDEX]) receive(2, "differs", { index, digest: 7, asks: true });
    expect(sent.map(({ finding }) => finding.kind)).toEqual(["unknown", "unknown"]);
  });

  it("the node fetches a snapshot once, after a delay, and preferably from a follower", () => {
    change();
    receive(2, "agrees");
    receive(3, "copied");
    pass(2_000);
    expect(restores).toEqual([]);
    pass(3_000);
    expect(restores).toEqual(["3,2 at 5"]);
  });

  it("the node needs no majority, but fetches only from nodes whose catalog is in service", () => {
    change();
    receive(2, "unknown");
    receive(3, "agrees");
    pass(3_000);
    expect(restores).toEqual(["3 at 5"]);
    receive(2, "copied");
    pass(100);
    expect(restores).toEqual(["3 at 5", "3,2 at 5"]);
  });

  it("the node halts with instructions once all other voters have reported a change too", () => {
    change();
    receive(2, "unknown");
    pass(4_000);
    expect(halted).toBeNull();
    receive(3, "unknown", { index: 4, asks: true });
    pass(100);
    expect(restores).toEqual([]);
    expect(halted).toMatch(/FILE_CHANGED: .*every other voter.*--accept-changed-file/);
  });

  it("the only voter halts with instructions", () => {
    start([1]);
    change();
    pass(3_000);
    expect(halted).toMatch(/FILE_CHANGED: .*no other node.*--accept-changed-file/);
  });

  it("a cluster without a leader may elect the node, until a majority has its whole log", () => {
    change();
    status = { ...status, leader: 0 };
    pass(1_400);
    expect(resync.mayLead).toBe(false);
    pass(300);
    expect([resync.mayLead, isAbstaining]).toEqual([true, false]);
    status = { ...status, role: "leader", leader: 1, commitIndex: 5, lastIndex: 8 };
    pass(300);
    expect(isAbstaining).toBe(false);
    status = { ...status, commitIndex: 8 };
    pass(100);
    expect([resync.mayLead, isAbstaining]).toEqual([false, true]);
  });
});

it.each([
  ["changed", change, /FILE_CHANGED: .*find the program/],
  ["diverged", diverge, /memory and disk/],
])("a node halts if its catalog has %s four times within an hour", (_, harm, message) => {
  for (let time = 0; time < 4; time += 1) {
    expect(halted).toBeNull();
    harm();
    for (const from of [2, 3]) receive(from, "agrees");
    pass(3_000);
    resync.replaced();
  }
  expect(restores).toHaveLength(3);
  expect(halted).toMatch(message);
});

it.each([
  ["fetches a snapshot from a healthy voter", "agrees", ["2 at 4"], null],
  ["halts if no voter is healthy", "unknown", [], expect.stringContaining("is damaged (page 3)")],
] as const)("a node whose catalog is damaged %s", (_, kind, fetched, message) => {
  start([1, 2]);
  resync.damaged("page 3");
  receive(2, kind, { index: applied });
  pass(3_000);
  expect([restores, halted]).toEqual([fetched, message]);
});
