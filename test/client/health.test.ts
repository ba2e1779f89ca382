/**
 * Tests the problems derived from the nodes' status responses, along with their text and exit
 * status.
 */

import { expect, test } from "vitest";
import { healthExitCode } from "../../src/cli/result.ts";
import { healthOf } from "../../src/client/admin/health.ts";
import { healthText } from "../../src/client/admin/health-text.ts";
import { summarize } from "../../src/client/admin/status.ts";
import {
  type BalsaCode,
  BalsaError,
  type MemberStatus,
  type NodeStatus,
} from "../../src/client/index.ts";
import { type ProblemCode, problem, refusedPeerProblem } from "../../src/model/problems.ts";
import { StuckFollowers } from "../../src/node/node-status.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import { LAG_NEVER } from "../../src/wire/sql-codec.ts";

interface Situation {
  /** The number of nodes, which defaults to 3. Node 1 is the leader. */
  readonly size?: number;
  /**
   * For each node id: overrides for its status, an error to return instead, or null if the node is
   * not queried.
   */
  readonly nodes?: { readonly [id: number]: Partial<NodeStatus> | BalsaCode | null };
  /** For each node id: overrides for its entry in the member list. */
  readonly members?: { readonly [id: number]: Partial<MemberStatus> };
}

function assess({ size = 3, nodes = {}, members: changes = {} }: Situation) {
  const ids = Array.from({ length: size }, (_, at) => at + 1);
  const members = ids.map((id) => {
    const log = { matchIndex: 50_000, awaitsVote: false };
    return { id, address: `n${id}:1`, role: "voter", connected: true, ...log, ...changes[id] };
  });
  const log = { term: 2, lastIndex: 50_000, commitIndex: 50_000, appliedIndex: 50_000, lagMs: 0 };
  const shared = {
    ...log,
    clusterId: "a",
    unavailableReason: undefined,
    leader: 1,
    leaderAddress: "n1:1",
    members,
    problems: [],
  };
  const answers = ids.flatMap((id) => {
    const own = nodes[id];
    if (own === null || typeof own === "string") return [];
    const role = id === 1 ? "leader" : "follower";
    return { ...shared, id, address: `n${id}:1`, role, ...own } as NodeStatus;
  });
  const silences = Object.entries(nodes).flatMap(([id, code]) => {
    if (typeof code !== "string") return [];
    return { endpoint: `n${id}:1`, error: new BalsaError(code, "no") };
  });
  return healthOf(answers, silences);
}

const having = (code: ProblemCode, id = 3) => ({ problems: [problem(code, `node ${id}`, "")] });
const [DOWN, CUT] = ["UNAVAILABLE", { connected: false }] as const;
const STOPPED = { ...having("NOT_SERVING"), unavailableReason: "no" };
const WITHOUT_2 = { members: [{ id: 2, role: "voter", connected: false } as MemberStatus] };
const ARCHIVING = { archive: { archivedIndex: 1, lagMs: 0 } };
const MIGRATING = {
  lagMs: 9_000,
  longWrite: { index: 50_001, leaderMs: 20_000, elapsedMs: 9_000 },
};
const FULL = { 1: having("DISK_FULL", 1), 2: having("DISK_FULL", 2), 3: having("DISK_FULL") };

// biome-ignore format: one row for each situation
const SITUATIONS: [what: string, Situation, codes: string, canLose: number, exitCode: number][] = [
  ["three healthy nodes", {}, "", 1, 0],
  ["five healthy nodes", { size: 5 }, "", 2, 0],
  ["a single node", { size: 1 }, "", 0, 0],
  ["two voters", { size: 2 }, "NO_SPARE_VOTER", 0, 1],
  ["one of five nodes being down", { size: 5, nodes: { 5: DOWN }, members: { 5: CUT } }, "NODE_UNREACHABLE", 1, 4],
  ["a failure that the leader has not noticed", { nodes: { 3: DOWN } }, "NO_SPARE_VOTER NODE_UNREACHABLE", 0, 1],
  ["a node that responds but is partitioned", { members: { 3: CUT } }, "NO_SPARE_VOTER NODE_UNREACHABLE", 0, 1],
  ["a follower without a known leader", { nodes: { 3: { leader: 0 } } }, "NO_SPARE_VOTER NODE_UNREACHABLE", 0, 1],
  ["a node that refuses TLS", { nodes: { 3: "UNAUTHENTICATED" } }, "CLIENTS_REFUSED NO_SPARE_VOTER", 0, 1],
  ["an endpoint that is not a member", { nodes: { 9: DOWN } }, "NODE_UNREACHABLE", 1, 4],
  ["a voter that lacks many entries", { members: { 3: { matchIndex: 9 } } }, "NO_SPARE_VOTER NODE_BEHIND", 0, 1],
  ["a voter that is stuck", { members: { 3: { stuck: true } } }, "NO_SPARE_VOTER NODE_BEHIND", 0, 1],
  ["followers disconnected from each other", { nodes: { 3: WITHOUT_2 } }, "NO_SPARE_VOTER NODE_UNREACHABLE", 0, 1],
  ["two nodes with the same id", { size: 2, nodes: { 2: { id: 1, role: "leader" } } }, "TWO_CLUSTERS", 0, 1],
  ["a voter with stale data", { nodes: { 3: { lagMs: 9_000 } } }, "NO_SPARE_VOTER NODE_BEHIND", 0, 1],
  ["voters applying a long write", { nodes: { 2: MIGRATING, 3: MIGRATING } }, "", 1, 0],
  ["a voter applying its log", { nodes: { 3: { lagMs: LAG_NEVER, appliedIndex: 9 } } }, "NO_SPARE_VOTER NODE_BEHIND", 0, 1],
  ["a new member", { size: 4, members: { 4: { role: "learner", awaitsVote: true } } }, "NODE_BEHIND", 1, 4],
  ["a node that is not serving", { nodes: { 3: STOPPED } }, "NOT_SERVING NO_SPARE_VOTER", 0, 1],
  ["a stalled disk", { nodes: { 3: having("DISK_STALLED") } }, "DISK_STALLED NO_SPARE_VOTER", 0, 1],
  ["an unavailable node without a problem", { size: 5, nodes: { 3: { unavailableReason: "no" } } }, "NOT_SERVING", 1, 1],
  ["three full disks", { nodes: FULL }, "DISK_FULL DISK_FULL DISK_FULL NO_SPARE_VOTER", 0, 1],
  ["a certificate that expires soon", { nodes: { 3: having("CERTIFICATE_EXPIRING") } }, "CERTIFICATE_EXPIRING", 1, 4],
  ["a failing archive", { nodes: { 3: having("ARCHIVE_FAILING") } }, "ARCHIVE_FAILING", 1, 1],
  ["one node without an archive", { nodes: { 1: ARCHIVING, 2: ARCHIVING } }, "ARCHIVE_NOT_ON_ALL_NODES", 1, 4],
  ["an unresponsive leader", { nodes: { 1: DOWN } }, "NO_LEADER NODE_UNREACHABLE", 0, 3],
  ["a leader that was not queried", { nodes: { 1: null, 3: null } }, "", 1, 0],
  ["a lone candidate", { nodes: { 1: { role: "candidate", leader: 0 }, 2: null, 3: null } }, "NO_LEADER", 0, 3],
  ["responses from two clusters", { nodes: { 3: { clusterId: "b", role: "leader" } } }, "TWO_CLUSTERS", 0, 1],
  ["an endpoint in another cluster", { nodes: { 3: "WRONG_CLUSTER" } }, "TWO_CLUSTERS", 0, 1],
];

test.each(SITUATIONS)(
  "the problems, text and exit status are consistent for %s",
  (_, situation, ...expected) => {
    const health = assess(situation);
    const codes = health.problems.map(({ code }) => code).join(" ");
    const exitCode = healthExitCode(health);
    expect([codes, health.canLose, exitCode]).toEqual(expected);
    const isReassuring = /can survive|single voter/.test(healthText(health).join(""));
    expect(isReassuring).toBe(exitCode === 0 || exitCode === 4);
  },
);

test("the health report for a cluster without a majority suggests balsa recover", () => {
  const nodes = { 1: { role: "candidate", leader: 0 }, 2: DOWN, 3: DOWN } as const;
  expect(healthText(assess({ nodes })).join("")).toMatch(
    /1 of 3 voters responded, 2 are needed\n.*balsa recover/,
  );
});

test("a third node is suggested only if none is about to become a voter", () => {
  const textOf = (situation: Situation) => healthText(assess(situation)).join("");
  expect(textOf({ size: 2 })).toContain("add a third node");
  const members = { 3: { role: "learner", awaitsVote: true } } as const;
  expect(textOf({ members })).toContain("do not stop any healthy node");
});

test("without a leader, the voters are counted in the newest configuration", () => {
  const voters = (...ids: number[]) => ids.map((id) => ({ id, role: "voter" }) as MemberStatus);
  const lost = { role: "candidate", leader: 0 } as const;
  const stale = { ...lost, configurationIndex: 0, members: voters(1, 8, 9) };
  const current = { ...lost, configurationIndex: 7, members: voters(1, 2, 3) };
  const text = healthText(assess({ nodes: { 1: stale, 2: current, 3: DOWN } })).join("");
  expect(text).toContain("2 of 3 voters responded");
  expect(text).not.toContain("balsa recover");
});

test("the health report does not blame the network when the nodes of a new cluster reject each other's connections", () => {
  const blank = { role: "blank", leader: 0, clusterId: undefined } as const;
  const text = (third: Partial<NodeStatus>) =>
    healthText(assess({ nodes: { 1: blank, 2: blank, 3: { ...blank, ...third } } })).join("");
  expect(text({})).toContain("once all 3 nodes reach each other");
  expect(text(STOPPED)).toMatch(/cannot form yet.*\n.*fix the other problems first/);
});

test("the health report warns that writes may fail when all disks are full", () => {
  expect(healthText(assess({ nodes: FULL })).join("")).toContain("writes may fail: 0 of 3 voters");
});

test("a member does not count as healthy if another node answers at its address", () => {
  const members = [1, 2].map((id) => ({ id, address: "n:1", role: "voter", connected: true }));
  const own = { id: 1, address: "n:1", role: "leader", term: 1, leader: 1, clusterId: "a" };
  const status = {
    ...own,
    members,
    problems: [],
    unavailableReason: undefined,
  } as unknown as NodeStatus;
  const { problems } = summarize([{ endpoint: "n:1", status, error: null }], ["n:1"]);
  expect(problems.map(({ message }) => message).join()).toMatch(
    /1 of 2 voters.*node 1 responded at that address/,
  );
});

test("a follower is reported as stuck if it is behind and has stored no entries for five seconds", () => {
  const stuck = new StuckFollowers();
  const observe = (matchIndex: number, commitIndex: number, nowMs: number) => {
    stuck.observe([{ id: 2, matchIndex } as ProgressView], commitIndex, nowMs);
    return stuck.has(2);
  };
  const idle = [observe(5, 5, 0), observe(5, 5, 9_000)];
  const lacking = [observe(5, 7, 10_000), observe(5, 7, 15_000), observe(6, 7, 15_100)];
  expect([...idle, ...lacking]).toEqual([false, false, false, true, false]);
});

test("a peer that is refused for its release is not blamed on the network", () => {
  const refusal = refusedPeerProblem(1, 3, "it runs a release before 0.4.0");
  const members = { 3: { connected: false } };
  const led = assess({ nodes: { 1: { problems: [refusal] }, 3: { leader: 0 } }, members });
  expect(led.problems).toEqual([expect.objectContaining({ code: "NO_SPARE_VOTER" }), refusal]);
  const alone: Partial<NodeStatus> = { role: "follower", leader: 0 };
  const nodes = { 1: { ...alone, problems: [refusal] }, 2: alone, 3: alone };
  expect(assess({ nodes, members }).problems[0]?.fix).toBe("fix the other problems first");
});
