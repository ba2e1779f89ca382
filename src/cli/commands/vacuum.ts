/**
 * `balsa vacuum`: returns unused space of the databases to the disk, one node at a time. A node is slow meanwhile, so a leader
 * first transfers the leadership. A node catches up before its turn, so that it has applied the latest deletions, and after it.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { type Command, Option } from "commander";
import type { ClusterAdmin } from "../../client/index.ts";
import { BalsaError } from "../../model/errors.ts";
import { type ConnectionOptions, connectionOptions, withAdmin } from "../connection-options.ts";
import { parseId } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output } from "../result.ts";
import { untilInterrupt, withInterrupt } from "../shutdown.ts";

interface VacuumOptions extends ConnectionOptions {
  /** Absent: all nodes. */
  readonly node?: number;
}

const POLL_MS = 200;

/** Time limit for finding the leader and for a transfer of the leadership. */
const LEADER_MS_MAX = 10_000;

/** A leader gives a transfer up after two seconds, which a successor with a busy disk can exceed. */
const TRANSFERS_MAX = 10;

export function define(command: Command, output: Output, finish: Finish): void {
  command.description(
    "return unused space of the databases to the disk, one node at a time, while the cluster serves",
  );
  connectionOptions(command, "for each node", 3_600_000);
  command
    .addOption(new Option("--node <id>", "only this node (default: all)").argParser(parseId))
    .action(async (options) => finish(await vacuumNodes(options, output)));
}

/** For the message after Ctrl-C. */
interface VacuumState {
  readonly compacted: number[];
  /** The node that is compacting its database. */
  current: number | null;
}

function vacuumNodes(options: VacuumOptions, output: Output): Promise<ExitCode> {
  const state: VacuumState = { compacted: [], current: null };
  const kept = () => {
    const { compacted, current } = state;
    const busy = current === null ? "" : `; node ${current} may still be compacting`;
    return `compacted nodes: ${compacted.join(", ") || "none"}${busy}; no data was changed`;
  };
  return withInterrupt(kept, (signal) =>
    withAdmin({ ...options, deadlineMs: LEADER_MS_MAX }, (admin) =>
      untilInterrupt(signal, compactAll(admin, options, output, state)),
    ),
  );
}

async function compactAll(
  admin: ClusterAdmin,
  options: VacuumOptions,
  output: Output,
  state: VacuumState,
): Promise<ExitCode> {
  const { deadlineMs, node } = options;
  const { id: leader, members } = await admin.leader();
  const chosen = members.filter(({ id }) => node === undefined || id === node);
  if (chosen.length === 0)
    throw new CliError(EXIT.failed, `node ${node} is not a member; see balsa member list`);
  // The leader last: the leadership moves once.
  chosen.sort((a, b) => Number(a.id === leader) - Number(b.id === leader));
  let status: ExitCode = EXIT.ok;
  for (const [done, { id, address }] of chosen.entries()) {
    const progress = { done, total: chosen.length, unit: "nodes" };
    output.progress({ ...progress, step: `compacting node ${id}` });
    await untilCaughtUp(admin, id, deadlineMs, "while it serves");
    try {
      if (members.length > 1) await stepDown(admin, id);
      state.current = id;
      const { before, after } = await withAdmin(options, (patient) => patient.vacuum(id));
      state.compacted.push(id);
      output.out(`node ${id}: ${before} bytes before, ${after} after\n`);
    } catch (error) {
      // After another error, such as a timeout or a broken connection, the node may still be compacting.
      if (!(error instanceof BalsaError) || error.code !== "UNAVAILABLE") throw error;
      if (error.outcome === "unknown" && state.current !== null) throw error;
      output.err(`node ${id} at ${address} was not compacted: ${error.message}\n`);
      status = EXIT.failed;
      continue;
    } finally {
      state.current = null;
    }
    output.progress({ ...progress, done: done + 1, step: `node ${id} catches up` });
    await untilCaughtUp(admin, id, deadlineMs, "always");
  }
  return status;
}

/** Makes sure that another node leads. */
async function stepDown(admin: ClusterAdmin, id: number): Promise<void> {
  for (let attempt = 1; (await admin.leader()).id === id; attempt += 1) {
    try {
      await admin.transferLeadership();
      return;
    } catch (error) {
      const isLate = error instanceof BalsaError && error.code === "UNAVAILABLE";
      if (!isLate || attempt === TRANSFERS_MAX) throw error;
      await sleep(POLL_MS);
    }
  }
}

/** Waits until a node has applied all that is committed now. "while it serves": not for a node that is down or unavailable. */
async function untilCaughtUp(
  admin: ClusterAdmin,
  id: number,
  limitMs: number,
  wait: "always" | "while it serves",
): Promise<void> {
  const deadline = Date.now() + limitMs;
  const { commitIndex } = await admin.leader();
  for (;;) {
    const status = (await admin.status()).nodes.find((node) => node.status?.id === id)?.status;
    if (status != null && status.appliedIndex >= commitIndex) return;
    if (wait === "while it serves" && status?.unavailableReason !== "") return;
    if (Date.now() >= deadline) {
      throw new CliError(
        EXIT.failed,
        `node ${id} has not caught up in time; other nodes were not compacted`,
      );
    }
    await sleep(POLL_MS);
  }
}
