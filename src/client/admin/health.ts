/**
 * The health of a cluster: the problems that its nodes report, and those that follow from comparing their answers.
 * `db.status()` and `balsa status` pass the answers of all nodes, and a node's metrics pass its own.
 */

import type { BalsaError } from "../../model/errors.ts";
import { type Problem, type ProblemCode, problem } from "../../model/problems.ts";
import type { MemberStatus, StatusResponse } from "../../wire/generated/messages.ts";
import { LAG_NEVER } from "../../wire/sql-codec.ts";

export interface Health {
  /** What is wrong now, critical problems first. Empty if the cluster is healthy. */
  readonly problems: readonly Problem[];
  /** Number of nodes, whichever they are, that can fail before writes stop. */
  readonly canLose: number;
}

/** The part of a node's status on which health depends. */
type Answer = Omit<StatusResponse, "version" | "pid" | "archiveProblem"> & {
  readonly pid?: number;
};

/** An endpoint that did not answer. */
interface Silence {
  readonly endpoint: string;
  readonly error: BalsaError;
}

/** Missing log entries from which a member is behind. */
const BEHIND_ENTRIES = 10_000;
/** Age of its data from which a member is behind. */
const BEHIND_MS = 5_000;
/** A voter that does not serve, or has one of these problems, does not count as a spare. */
const DISABLING: readonly string[] = [
  "DISK_FULL",
  "DISK_STALLED",
  "CERTIFICATE_INVALID",
] satisfies ProblemCode[];
/** Errors of an endpoint at which a process runs. */
const REFUSALS: readonly string[] = ["UNAUTHENTICATED", "PERMISSION_DENIED", "PROTOCOL"];

/** A member that is in neither list was not asked: only what the others know about it counts. */
export function healthOf(answers: readonly Answer[], silences: readonly Silence[]): Health {
  const mixed = mixedClusters(answers, silences);
  const cluster = mixed === null ? ofMembers(answers, silences) : { problems: [mixed], canLose: 0 };
  const all = [
    ...answers.flatMap(({ problems }) => problems),
    ...silences.flatMap((silence) => ofSilence(silence, answers)),
    ...cluster.problems,
  ];
  // One node may have answered at two addresses.
  const problems = [...new Map(all.map((one) => [one.message, one])).values()];
  const rank = ({ severity }: Problem) => (severity === "critical" ? 0 : 1);
  return { problems: problems.sort((a, b) => rank(a) - rank(b)), canLose: cluster.canLose };
}

function mixedClusters(answers: readonly Answer[], silences: readonly Silence[]): Problem | null {
  const clusters = new Map<string, Set<string>>();
  for (const { clusterId, address } of answers) {
    if (clusterId === "") continue;
    clusters.set(clusterId, (clusters.get(clusterId) ?? new Set<string>()).add(address));
  }
  const foreign = silences.find(({ error }) => error.code === "WRONG_CLUSTER");
  const groups = [...clusters].map(([id, addresses]) => `${[...addresses].join(", ")} to ${id}`);
  const message =
    groups.length > 1
      ? `the nodes belong to different clusters: ${groups.join("; ")}`
      : (foreign?.error.message ?? duplicateNode(answers));
  if (message === undefined) return null;
  const fix = "stop the old or copied nodes and restart your apps, or correct the endpoints";
  return problem("TWO_CLUSTERS", message, fix);
}

/** A copy of a data directory has the same ids as its original. */
function duplicateNode(answers: readonly Answer[]): string | undefined {
  for (const one of answers) {
    const copy = answers.find(
      ({ id, pid, address }) => id === one.id && (pid !== one.pid || address !== one.address),
    );
    if (copy !== undefined)
      return `two processes run as node ${one.id}, at ${one.address} and ${copy.address}`;
  }
  return undefined;
}

function ofSilence({ endpoint, error }: Silence, answers: readonly Answer[]): Problem[] {
  if (error.code === "WRONG_CLUSTER") return [];
  const there = answers.flatMap(({ members }) => members).filter((one) => one.address === endpoint);
  const member = there.find((one) => !answers.some(({ id }) => id === one.id)) ?? there[0];
  const name = member === undefined ? endpoint : nameOf(member);
  const why = error.message.replace(`${endpoint}: `, "");
  if (REFUSALS.includes(error.code)) {
    const fix = "correct the node's certificate, or the TLS options and credentials of this client";
    return [problem("CLIENTS_REFUSED", `cannot connect to ${name}: ${why}`, fix)];
  }
  const isStray = member === undefined && answers.length > 0;
  const fix = isStray
    ? "start the node, or take the address out of the endpoints if it is no member's"
    : "start the node, or check the network";
  return [problem("NODE_UNREACHABLE", `${name} does not answer: ${why}`, fix)];
}

function ofMembers(answers: readonly Answer[], silences: readonly Silence[]): Health {
  const view = leaderView(answers, silences);
  if (view === undefined) return { problems: [noLeader(answers, silences)], canLose: 0 };
  const problems = unevenArchiving(answers, view);
  let [voters, working, unknown] = [0, 0, 0];
  for (const member of view.members) {
    const own = answers.find(({ id }) => id === member.id);
    const isSilent = own === undefined && isAmong(silences, member.address);
    const isOut = own !== undefined && isDisabled(own);
    const found = ofMember(member, own, view);
    // A node that is silent or disabled is reported already.
    if (found !== null && !isSilent && !isOut) problems.push(found);
    if (isOut && own.problems.length === 0) {
      const message = `node ${own.id} does not serve: ${own.unavailableReason}`;
      problems.push(problem("NOT_SERVING", message, "see the node's log"));
    }
    if (member.role !== "voter") continue;
    voters += 1;
    if (found !== null || isOut) continue;
    if (isSilent) unknown += 1;
    else working += 1;
  }
  const needed = majorityOf(voters);
  const canLose = Math.max(0, working - needed);
  // A single node is a choice, and has no problems but its own.
  if (canLose > 0 || voters < 2) return { problems, canLose };
  const count = `${working} of ${voters} voters are healthy, ${needed} are needed`;
  const fix =
    working === voters
      ? "add a third node with balsa member add"
      : "correct the other problems, and stop no healthy node until then";
  const effect =
    working + unknown < needed ? "writes may fail" : "writes may stop if one more node fails";
  return {
    problems: [...problems, problem("NO_SPARE_VOTER", `${effect}: ${count}`, fix)],
    canLose,
  };
}

/** The status of the leader. If the leader was not asked, that of a node that follows it. */
function leaderView(answers: readonly Answer[], silences: readonly Silence[]): Answer | undefined {
  const newest = [...answers].sort((one, other) => other.term - one.term);
  const followsUnasked = ({ leader, leaderAddress }: Answer) =>
    leader !== 0 && !answers.some(({ id }) => id === leader) && !isAmong(silences, leaderAddress);
  return newest.find(({ role }) => role === "leader") ?? newest.find(followsUnasked);
}

/** `own`: the member's answer. */
function ofMember(member: MemberStatus, own: Answer | undefined, view: Answer): Problem | null {
  const name = nameOf(member);
  const isLeader = view.role === "leader";
  if (!member.connected || (isLeader && own?.leader === 0)) {
    const message = `${name} is not connected to ${isLeader ? "the leader, " : ""}node ${view.id}`;
    const fix = "start the node; if it runs, see its log and check the network between the nodes";
    return problem("NODE_UNREACHABLE", message, fix);
  }
  const behind = (what: string) =>
    problem(
      "NODE_BEHIND",
      `${name} ${what}`,
      "wait; if it stays behind, check its disk and its log",
    );
  if (member.awaitsVote) return behind("gets its vote when it has caught up");
  if (member.id === view.leader) return null;
  const unstored = isLeader ? view.lastIndex - member.matchIndex : 0;
  if (unstored > BEHIND_ENTRIES || member.stuck) return behind(`is ${unstored} log entries behind`);
  if (own === undefined) return null;
  // One node of each such pair counts as lost: without the leader, they may not find a majority.
  const isReached = ({ id }: MemberStatus) =>
    view.members.some((one) => one.id === id && one.connected);
  const cut = own.members.find(
    (one) => !one.connected && one.role === "voter" && one.id < own.id && isReached(one),
  );
  if (cut !== undefined && member.role === "voter") {
    const message = `${name} is not connected to ${nameOf(cut)}`;
    return problem("NODE_UNREACHABLE", message, "check the network and --peers of both nodes");
  }
  if (own.lagMs === LAG_NEVER) {
    const isBehind = own.appliedIndex < view.commitIndex;
    return isBehind ? behind("has not caught up since its start") : null;
  }
  return own.lagMs > BEHIND_MS ? behind(`is ${Math.round(own.lagMs / 1_000)} s behind`) : null;
}

function noLeader(answers: readonly Answer[], silences: readonly Silence[]): Problem {
  const [first] = answers;
  if (first === undefined) {
    const endpoints = silences.map(({ endpoint }) => endpoint).join(", ");
    const fix = "start the nodes, or correct the endpoints";
    return problem("NO_LEADER", `no node answers at ${endpoints}`, fix);
  }
  const { members } = answers.find((one) => one.members.length > 0) ?? first;
  const voters = members.filter(({ role }) => role === "voter");
  const present = voters.filter((voter) => answers.some(({ id }) => id === voter.id)).length;
  if (answers.every(({ clusterId }) => clusterId === "")) {
    if (present === voters.length && answers.some(isDisabled)) {
      const message = `the new cluster cannot form yet, although all ${present} nodes answer`;
      return problem("NO_LEADER", message, "correct the other problems first");
    }
    const message = `the new cluster forms once all ${voters.length} nodes reach each other; ${present} answer`;
    const fix = "start all nodes with the same --peers, and correct what they report";
    return problem("NO_LEADER", message, fix);
  }
  const needed = majorityOf(voters.length);
  const count = `${present} of ${voters.length} voters answer, ${needed} are needed`;
  const fix =
    present < needed
      ? "start the missing nodes; if they are lost for good, see balsa recover --help"
      : answers.some(isDisabled)
        ? "correct the other problems first"
        : "an election takes a few seconds; then check the network between the nodes";
  return problem("NO_LEADER", `no leader answers, so writes fail: ${count}`, fix);
}

function unevenArchiving(answers: readonly Answer[], view: Answer): Problem[] {
  const members = answers.filter(({ id }) => view.members.some((member) => member.id === id));
  const without = members.filter(({ archive }) => archive === undefined);
  if (without.length === members.length) return [];
  return without.map(({ id }) => {
    const message = `node ${id} runs without an archive, while other nodes have one`;
    return problem("ARCHIVE_NOT_ON_ALL_NODES", message, "restart it with their --archive URL");
  });
}

function isDisabled({ unavailableReason, problems }: Answer): boolean {
  return unavailableReason !== "" || problems.some(({ code }) => DISABLING.includes(code));
}

function isAmong(silences: readonly Silence[], address: string): boolean {
  return silences.some(({ endpoint }) => endpoint === address);
}

function nameOf({ id, address }: MemberStatus): string {
  return `node ${id} at ${address}`;
}

function majorityOf(voters: number): number {
  return Math.floor(voters / 2) + 1;
}
