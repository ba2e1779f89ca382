/**
 * Determines a cluster's health from the problems that its nodes report and from comparing their
 * statuses. `db.status()` and `balsa status` pass in the statuses of all nodes, while a node's
 * metrics use only that node's status.
 */

import type { BalsaError } from "../../model/errors.ts";
import {
  nodeName,
  oldNodeProblem,
  type Problem,
  type ProblemCode,
  problem,
  refusedPeerOf,
} from "../../model/problems.ts";
import { NOT_RECEIVED } from "../../model/quarantine.ts";
import type { MemberStatus, StatusResponse } from "../../wire/generated/messages.ts";
import { LAG_NEVER } from "../../wire/sql-codec.ts";

export interface Health {
  /** The current problems, with critical ones first. Empty if the cluster is healthy. */
  readonly problems: readonly Problem[];
  /** Number of arbitrary node failures that the cluster can tolerate and still accept writes. */
  readonly canLose: number;
}

/** The fields of a node's status that determine its health. */
type Answer = Omit<StatusResponse, "version" | "pid" | "archiveProblem"> & {
  readonly pid?: number;
};

/** An endpoint that did not respond. */
interface Silence {
  readonly endpoint: string;
  readonly error: BalsaError;
}

/** A member counts as behind if it is missing more than this many log entries. */
const BEHIND_ENTRIES = 10_000;
/** A member counts as behind if its data is older than this. */
const BEHIND_MS = 5_000;
/** A voter does not count as healthy if it is not serving or has one of these problems. */
const DISABLING: readonly string[] = [
  "DISK_FULL",
  "DISK_STALLED",
  "CERTIFICATE_INVALID",
] satisfies ProblemCode[];
/** Error codes that prove that a process is running at the endpoint. */
export const REFUSALS: readonly string[] = ["UNAUTHENTICATED", "PERMISSION_DENIED", "PROTOCOL"];

/**
 * Computes the cluster's health. Members in neither list were not queried, and are assessed from
 * the other nodes' reports.
 */
export function healthOf(answers: readonly Answer[], silences: readonly Silence[]): Health {
  const mixed = mixedClusters(answers, silences);
  const cluster = mixed === null ? ofMembers(answers, silences) : { problems: [mixed], canLose: 0 };
  const all = [
    ...answers.flatMap(({ problems }) => problems),
    ...silences.flatMap((silence) => ofSilence(silence, answers)),
    ...cluster.problems,
  ];
  // The same node may have responded at two addresses.
  const problems = [...new Map(all.map((one) => [one.message, one])).values()];
  const rank = ({ severity }: Problem) => (severity === "critical" ? 0 : 1);
  return { problems: problems.sort((a, b) => rank(a) - rank(b)), canLose: cluster.canLose };
}

function mixedClusters(answers: readonly Answer[], silences: readonly Silence[]): Problem | null {
  const clusters = new Map<string, Set<string>>();
  for (const { clusterId, address } of answers) {
    if (clusterId === undefined) continue;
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
      return `two processes are running as node ${one.id}, at ${one.address} and ${copy.address}`;
  }
  return undefined;
}

function ofSilence({ endpoint, error }: Silence, answers: readonly Answer[]): Problem[] {
  if (error.code === "WRONG_CLUSTER") return [];
  const { oldNode } = error.facts;
  if (oldNode !== undefined) return [oldNodeProblem(oldNode)];
  const there = answers.flatMap(({ members }) => members).filter((one) => one.address === endpoint);
  const member = there.find((one) => !answers.some(({ id }) => id === one.id)) ?? there[0];
  const name = member === undefined ? endpoint : nodeName(member);
  const why = error.message.replace(`${endpoint}: `, "");
  if (REFUSALS.includes(error.code)) {
    const fix = "correct the node's certificate, or the TLS options and credentials of this client";
    return [problem("CLIENTS_REFUSED", `cannot connect to ${name}: ${why}`, fix)];
  }
  const isStray = member === undefined && answers.length > 0;
  const fix = isStray
    ? "start the node, or remove the address from the endpoints if it does not belong to a member"
    : "start the node, or check the network";
  return [problem("NODE_UNREACHABLE", `${name} is not responding: ${why}`, fix)];
}

function ofMembers(answers: readonly Answer[], silences: readonly Silence[]): Health {
  const view = leaderView(answers, silences);
  if (view === undefined) return { problems: [noLeader(answers, silences)], canLose: 0 };
  const problems = [...unevenArchiving(answers, view), ...unevenProcedures(answers, view)];
  let [voters, working, unknown] = [0, 0, 0];
  for (const member of view.members) {
    const own = answers.find(({ id }) => id === member.id);
    const isSilent = own === undefined && isAmong(silences, member.address);
    const isOut = own !== undefined && isDisabled(own);
    const found = ofMember(member, own, view);
    const isRefused = view.problems.some((one) => refusedPeerOf(one) === member.id);
    // An unresponsive, disabled or refused node has already been reported.
    if (found !== null && !isSilent && !isOut && !isRefused) problems.push(found);
    if (isOut && own.problems.length === 0) {
      const message = `node ${own.id} is not serving: ${own.unavailableReason}`;
      problems.push(problem("NOT_SERVING", message, "see the node's log"));
    }
    if (member.role !== "voter") continue;
    voters += 1;
    if (found !== null || isOut || own?.problems.some(isMissingImage) === true) continue;
    if (isSilent) unknown += 1;
    else working += 1;
  }
  const needed = majorityOf(voters);
  const canLose = Math.max(0, working - needed);
  // A single-node cluster is deliberate, so the lack of a spare voter is not a problem.
  if (canLose > 0 || voters < 2) return { problems, canLose };
  const count = `${working} of ${voters} voters are healthy, ${needed} are needed`;
  const fix =
    working === voters && !view.members.some(({ awaitsVote }) => awaitsVote)
      ? "add a third node with balsa member add, or balsa machine add"
      : "fix the other problems, and do not stop any healthy node until then";
  const effect =
    working + unknown < needed ? "writes may fail" : "writes may stop if one more node fails";
  return {
    problems: [...problems, problem("NO_SPARE_VOTER", `${effect}: ${count}`, fix)],
    canLose,
  };
}

/**
 * Returns the leader's status or, if the leader was not queried, the status of one of its
 * followers.
 */
function leaderView(answers: readonly Answer[], silences: readonly Silence[]): Answer | undefined {
  const newest = [...answers].sort((one, other) => other.term - one.term);
  const followsUnasked = ({ leader, leaderAddress }: Answer) =>
    leader !== 0 && !answers.some(({ id }) => id === leader) && !isAmong(silences, leaderAddress);
  return newest.find(({ role }) => role === "leader") ?? newest.find(followsUnasked);
}

/** Returns a member's problem, if any. `own` is the status that the member itself reported. */
function ofMember(member: MemberStatus, own: Answer | undefined, view: Answer): Problem | null {
  const name = nodeName(member);
  const isLeader = view.role === "leader";
  if (!member.connected || (isLeader && own?.leader === 0)) {
    const message = `${name} is not connected to ${isLeader ? "the leader, " : ""}node ${view.id}`;
    const fix =
      "start the node; if it is running, see its log and check the network between the nodes";
    return problem("NODE_UNREACHABLE", message, fix);
  }
  const behind = (what: string) =>
    problem(
      "NODE_BEHIND",
      `${name} ${what}`,
      "wait; if it stays behind, check its disk and its log",
    );
  if (member.awaitsVote) return behind("becomes a voter once it has caught up");
  if (member.id === view.leader) return null;
  const unstored = isLeader ? view.lastIndex - member.matchIndex : 0;
  if (unstored > BEHIND_ENTRIES || member.stuck) return behind(`is ${unstored} log entries behind`);
  if (own === undefined) return null;
  // Count one node in each disconnected pair as lost, because the pair may be unable to form a
  // majority if the leader fails.
  const isReached = ({ id }: MemberStatus) =>
    view.members.some((one) => one.id === id && one.connected);
  const cut = own.members.find(
    (one) => !one.connected && one.role === "voter" && one.id < own.id && isReached(one),
  );
  if (cut !== undefined && member.role === "voter") {
    const message = `${name} is not connected to ${nodeName(cut)}`;
    return problem("NODE_UNREACHABLE", message, "check the network and --peers of both nodes");
  }
  if (own.lagMs === LAG_NEVER) {
    const isBehind = own.appliedIndex < view.commitIndex;
    return isBehind ? behind("has not caught up since it started") : null;
  }
  // Every node takes its time for a long write.
  if (own.longWrite !== undefined) return null;
  return own.lagMs > BEHIND_MS ? behind(`is ${Math.round(own.lagMs / 1_000)} s behind`) : null;
}

function noLeader(answers: readonly Answer[], silences: readonly Silence[]): Problem {
  const [first] = answers;
  if (first === undefined) {
    const endpoints = silences.map(({ endpoint }) => endpoint).join(", ");
    const fix = "start the nodes, or correct the endpoints";
    return problem("NO_LEADER", `no node is responding at ${endpoints}`, fix);
  }
  const newest = [...answers].sort(
    (one, other) => other.configurationIndex - one.configurationIndex,
  );
  const { members } = newest.find((one) => one.members.length > 0) ?? first;
  const voters = members.filter(({ role }) => role === "voter");
  const present = voters.filter((voter) => answers.some(({ id }) => id === voter.id)).length;
  const hasCause = answers.some(
    (one) => isDisabled(one) || one.problems.some((found) => refusedPeerOf(found) !== null),
  );
  if (answers.every(({ clusterId }) => clusterId === undefined)) {
    if (present === voters.length && hasCause) {
      const message = `the new cluster cannot form yet, although all ${present} nodes are responding`;
      return problem("NO_LEADER", message, "fix the other problems first");
    }
    const message = `the new cluster will form once all ${voters.length} nodes reach each other; ${present} responded`;
    const fix = "start all nodes with the same --peers, and fix the problems that they report";
    return problem("NO_LEADER", message, fix);
  }
  const needed = majorityOf(voters.length);
  const count = `${present} of ${voters.length} voters responded, ${needed} are needed`;
  const fix =
    present < needed
      ? "start the missing nodes; if they are permanently lost, see balsa recover --help"
      : hasCause
        ? "fix the other problems first"
        : "an election takes a few seconds; if this persists, check the network between the nodes";
  return problem("NO_LEADER", `no leader is responding, so writes fail: ${count}`, fix);
}

function unevenArchiving(answers: readonly Answer[], view: Answer): Problem[] {
  const members = answers.filter(({ id }) => view.members.some((member) => member.id === id));
  const without = members.filter(({ archive }) => archive === undefined);
  if (without.length === members.length) return [];
  return without.map(({ id }) => {
    const message = `node ${id} is running without an archive, although other nodes have one`;
    return problem("ARCHIVE_NOT_ON_ALL_NODES", message, "restart it with the same --archive URL");
  });
}

function unevenProcedures(answers: readonly Answer[], view: Answer): Problem[] {
  const members = answers.filter(({ id }) => view.members.some((member) => member.id === id));
  if (new Set(members.map(({ proceduresVersion }) => proceduresVersion)).size <= 1) return [];
  const versions = members.map((one) => `node ${one.id} has ${one.proceduresVersion ?? "none"}`);
  const message = `nodes run different procedure versions, so results depend on the leader: ${versions.join(", ")}`;
  return [problem("PROCEDURES_DIFFER", message, "restart all nodes with the same --procedures")];
}

/** Whether a node cannot count toward a majority, although it responds. */
export function isDisabled({ unavailableReason, problems }: Answer): boolean {
  return unavailableReason !== undefined || problems.some(({ code }) => DISABLING.includes(code));
}

/** Whether a node is still fetching a database that was copied without it. */
export function isMissingImage({ code, message }: Problem): boolean {
  return code === "DATABASE_REPAIRING" && message.includes(NOT_RECEIVED);
}

function isAmong(silences: readonly Silence[], address: string | undefined): boolean {
  return silences.some(({ endpoint }) => endpoint === address);
}

function majorityOf(voters: number): number {
  return Math.floor(voters / 2) + 1;
}
