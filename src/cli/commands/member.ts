/** `balsa member`: lists, adds, promotes and removes the nodes of a running cluster. */

import { type Command, Option } from "commander";
import { healthOf } from "../../client/admin/health.ts";
import { healthText, problemText } from "../../client/admin/health-text.ts";
import { ProgressDeadline, statusOfNode } from "../../client/admin/progress-deadline.ts";
import { Databases } from "../../client/database/databases.ts";
import type { ClusterAdmin, MemberStatus, NodeStatus } from "../../client/index.ts";
import { messageOf } from "../../std/error-message.ts";
import {
  type ConnectionOptions,
  clientOptions,
  connectionOptions,
  withAdmin,
  withDatabase,
} from "../connection-options.ts";
import { parseHostPort, parseId } from "../options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { formatTable, right } from "../table.ts";

interface MemberOptions extends ConnectionOptions {
  readonly id: number;
}

interface AddOptions extends MemberOptions {
  readonly address: string;
  readonly learner?: boolean;
}

export function define(member: Command, output: Output): void {
  member.description("list, add, promote or remove the nodes of a running cluster");
  const id = () =>
    new Option("--id <id>", "id of the node").argParser(parseId).makeOptionMandatory();
  const add = (name: string, description: string, limits: string, deadlineMs: number) =>
    connectionOptions(member.command(name).description(description), limits, deadlineMs);
  const whole = "for the whole command";
  add("list", "list the members and their replication progress", whole, 10_000)
    .option("--json", "print the result as JSON")
    .action((options) => listMembers(options, output));
  add(
    "add",
    "add a node that was started with --join; it becomes a voter once it has caught up",
    "for the new node to make progress",
    // DNS commonly remembers for 30 seconds that the new node's name did not exist.
    60_000,
  )
    .addOption(id())
    .requiredOption(
      "--address <host:port>",
      "address that clients and other nodes use to reach the node",
      parseHostPort,
    )
    .option("--learner", "add it as a permanent non-voting replica")
    .action((options) => addMember(options, output));
  add("promote", "promote a caught-up learner to voter", whole, 10_000)
    .addOption(id())
    .action((options) => promoteMember(options, output));
  add("remove", "remove a node; the leader can be removed too", whole, 30_000)
    .addOption(id())
    .action((options) => removeMember(options, output));
  add("vouch", "tell a node that another node is a member, if balsa status asks", whole, 10_000)
    .addOption(id())
    .requiredOption("--to <id>", "id of the node that ignores it", parseId)
    .action((options) => vouchForMember(options, output));
}

const JOIN_WITH_TLS =
  "With TLS, --join works only if this command uses the admin certificate and reaches the node directly; otherwise restart " +
  "the node with a --peers list of all members and itself";
const POLL_MS = 200;
const MEMBER_PROBLEMS = ["NO_SPARE_VOTER", "NODE_UNREACHABLE"];

const COLUMNS = [right("ID"), "ADDRESS", "ROLE", "CONNECTED", right("LOG"), right("BEHIND")];

async function listMembers(
  options: ConnectionOptions & { readonly json?: boolean },
  output: Output,
): Promise<void> {
  return withAdmin(options, async (admin) => {
    const leader = await admin.leader();
    const { members, configurationIndex } = leader;
    const { problems, canLose } = await admin.status();
    if (options.json === true) {
      const facts = { configurationIndex, leader: leader.id, canLose, problems, members };
      output.out(indentedJson(facts));
    } else {
      output.out(
        formatTable(
          COLUMNS,
          members.map((member) => rowOf(member, leader)),
        ),
      );
      output.out(healthText({ problems, canLose }));
    }
  });
}

function rowOf(member: MemberStatus, leader: NodeStatus): string[] {
  const { id, address, role, awaitsVote, connected, matchIndex } = member;
  const leads = id === leader.id ? `${role}, leader` : role;
  return [
    `${id}`,
    address ?? "?",
    awaitsVote ? `${leads}, becomes voter` : leads,
    connected ? "yes" : "no",
    `${matchIndex}`,
    `${Math.max(0, leader.lastIndex - matchIndex)}`,
  ];
}

async function addMember(options: AddOptions, output: Output): Promise<void> {
  const { id, address, learner = false } = options;
  return withAdmin(options, async (admin) => {
    output.err(`adding node ${id} at ${address} as a learner\n`);
    const { members } = await admin.leader();
    await admin.changeMembers({ steps: [{ kind: "add", id, address, learner }] });
    if (learner) return output.out(`node ${id} is a learner\n`);
    await untilVoter(admin, options, output);
    output.out(`node ${id} is a voter\n`);
    await updateDirectory(members, options, output);
  });
}

/**
 * Shows progress until the leader promotes the node to a voter. The promotion happens even if this
 * command exits.
 */
async function untilVoter(
  admin: ClusterAdmin,
  { id, deadlineMs }: MemberOptions,
  output: Output,
): Promise<void> {
  const deadline = new ProgressDeadline(deadlineMs);
  let shown: string | undefined;
  let hasBegun = false;
  for (;;) {
    const { members, lastIndex } = await admin.leader();
    const member = members.find((one) => one.id === id);
    if (member === undefined) {
      throw new CliError(EXIT.failed, `node ${id} was removed before it caught up`);
    }
    if (member.role === "voter") return;
    const { copying, appliedIndex = 0 } = statusOfNode(await admin.status(), id) ?? {};
    deadline.observe(member.matchIndex + appliedIndex, copying);
    hasBegun ||= member.matchIndex > 0 || copying !== undefined;
    const state = member.connected
      ? `has ${member.matchIndex} of ${lastIndex} log entries`
      : "is not connected";
    const step = `node ${id} ${copying === undefined ? state : `is ${copying}`}`;
    // Each step gets one line, and only a terminal shows its changing numbers.
    const kind = step.replace(/\d+/g, "");
    if (kind === shown) output.progress({ step });
    else output.err(`${step}\n`);
    shown = kind;
    if (deadline.hasPassed) {
      const message =
        `node ${id} has not caught up: no progress for ${deadlineMs} ms. It will still become a voter once it catches up; ` +
        "see balsa member list, or remove it with balsa member remove";
      throw new CliError(EXIT.failed, hasBegun ? message : `${message}. ${JOIN_WITH_TLS}`);
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

async function promoteMember(options: MemberOptions, output: Output): Promise<void> {
  const { id } = options;
  return withAdmin(options, async (admin) => {
    const { members } = await admin.leader();
    await admin.changeMembers({ steps: [{ kind: "promote", id }] });
    output.out(`node ${id} is a voter\n`);
    await updateDirectory(members, options, output);
  });
}

async function vouchForMember(
  options: MemberOptions & { readonly to: number },
  output: Output,
): Promise<void> {
  const { id, to } = options;
  await withAdmin(options, (admin) => admin.vouch({ id, to }));
  output.out(`node ${to} now trusts node ${id}\n`);
}

async function removeMember(options: MemberOptions, output: Output): Promise<void> {
  const { id } = options;
  return withAdmin(options, async (admin) => {
    const { members } = await admin.leader();
    await admin.changeMembers({ steps: [{ kind: "remove", id }] });
    const { nodes } = await admin.status();
    const others = nodes.flatMap(({ status }) =>
      status === null || status.id === id ? [] : status,
    );
    output.out(removalText(id, others));
    // If the leader was removed, a new one has not been elected yet.
    const left = healthOf(others, []).problems.filter(({ code }) => MEMBER_PROBLEMS.includes(code));
    output.err(left.map(problemText));
    await updateDirectory(members, options, output);
  });
}

/**
 * Records a shard's new addresses. A failure is only a warning, because the members have changed
 * regardless.
 */
async function updateDirectory(
  before: readonly MemberStatus[],
  options: ConnectionOptions,
  output: Output,
): Promise<void> {
  const addresses = before.flatMap(({ address }) => address ?? []);
  // The given endpoints may only name the node that was removed.
  const all = { ...options, endpoints: [...new Set([...options.endpoints, ...addresses])] };
  try {
    if (!(await withDatabase(all, (db) => Databases.isOneShard(db.databases)))) return;
    const { followMembers } = await import("../../toolkit/shards/follow-members.ts");
    await followMembers(clientOptions(all), addresses);
  } catch (error) {
    const advice = "if this cluster is a shard, run balsa shards status to update its addresses";
    output.err(`warning: ${advice}: ${messageOf(error)}\n`);
  }
}

/**
 * Formats the confirmation of a removal. If another node is down, warns that the wrong node may
 * have been removed.
 *
 * @param others the statuses of the remaining nodes
 */
export function removalText(
  id: number,
  others: readonly Pick<NodeStatus, "id" | "members">[],
): string {
  const members = others.flatMap((other) => other.members);
  const running = [...others, ...members.filter(({ connected }) => connected)];
  const down = members.find((one) => one.id !== id && !running.some((up) => up.id === one.id));
  const advice =
    down === undefined
      ? "you can stop it and delete its data directory"
      : `node ${down.id} is down. If you meant that node, keep node ${id} and add it again with balsa member add`;
  return `node ${id} was removed from the cluster; ${advice}\n`;
}
