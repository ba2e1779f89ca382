/**
 * `balsa vacuum`: reclaims unused disk space, one node at a time. Compaction slows a node down, so
 * the leader transfers leadership first. Each node catches up before its turn, so that it has
 * applied the latest deletions, and again afterwards.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { type Command, Option } from "commander";
import { ProgressDeadline, statusOfNode } from "../../client/admin/progress-deadline.ts";
import type { ClusterAdmin } from "../../client/index.ts";
import { vacuumStopped } from "../../engine/offline/vacuum-stopped.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { BalsaError } from "../../model/errors.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import type { Compacted } from "../../ports/snapshot.ts";
import { type ConnectionOptions, connectionOptions, withAdmin } from "../connection-options.ts";
import { nodeFlag, parseId } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output } from "../result.ts";
import { untilInterrupt, withInterrupt } from "../shutdown.ts";

interface VacuumOptions extends ConnectionOptions {
  /** The node to compact. Defaults to all nodes. */
  readonly node?: number;
  /** The data directory of a stopped node, used instead of `endpoints`. */
  readonly dir?: string;
  readonly extension?: readonly ExtensionOptions[];
}

const POLL_MS = 200;
/** The call that compacts a node is limited by its progress instead. */
const CALL_MS_MAX = 86_400_000;

/** Timeout for finding the leader and for transferring leadership. */
const LEADER_MS_MAX = 10_000;

/**
 * Transfers are retried because a leader gives up after two seconds, and a successor with a busy
 * disk can take longer.
 */
const TRANSFERS_MAX = 10;

export function define(command: Command, output: Output, finish: Finish): void {
  command.description(
    "reclaim unused disk space and add missing page checksums, one node at a time, while the cluster stays online",
  );
  connectionOptions(command, "for a node to make progress", 3_600_000);
  command
    .option("--node <id>", "only this node (default: all)", parseId)
    .addOption(
      new Option(
        "--dir <dir>",
        "instead of --endpoints: data directory of a stopped node",
      ).conflicts("node"),
    )
    .addOption(nodeFlag("extensions"))
    .action(async (options: VacuumOptions) => {
      if (options.dir === undefined) finish(await vacuumNodes(options, output));
      else await vacuumDirectory(options.dir, options, output);
    });
}

async function vacuumDirectory(
  dir: string,
  { extension = [] }: VacuumOptions,
  output: Output,
): Promise<void> {
  const compacted = await withInterrupt("no data was changed", (signal) =>
    vacuumStopped(dir, readExtensions(extension), signal),
  );
  report(dir, compacted, output);
}

function report(where: string, { before, after, skipped }: Compacted, output: Output): void {
  output.out(`${where}: ${before} bytes before, ${after} after\n`);
  for (const line of skipped) output.err(`warning: ${where}: ${line}\n`);
}

/** Progress so far, reported after Ctrl-C. */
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
  // Compact the leader last, so that leadership moves only once.
  chosen.sort((a, b) => Number(a.id === leader) - Number(b.id === leader));
  let status: ExitCode = EXIT.ok;
  for (const [done, { id, address }] of chosen.entries()) {
    const progress = { done, total: chosen.length, unit: "nodes" };
    output.progress({ ...progress, step: `compacting node ${id}` });
    await untilCaughtUp(admin, id, deadlineMs, "if available");
    try {
      if (members.length > 1) await stepDown(admin, id);
      state.current = id;
      const compacted = await withAdmin({ ...options, deadlineMs: CALL_MS_MAX }, (longRunning) =>
        whileCompacting(admin, id, deadlineMs, longRunning.vacuum(id)),
      );
      state.compacted.push(id);
      report(`node ${id}`, compacted, output);
    } catch (error) {
      // After any other error, such as a timeout or a broken connection, the node may still be
      // compacting.
      if (!(error instanceof BalsaError) || error.code !== "UNAVAILABLE") throw error;
      if (error.outcome === "unknown" && state.current !== null) throw error;
      output.err(`node ${id} at ${address} was not compacted: ${error.message}\n`);
      status = EXIT.failed;
      continue;
    } finally {
      state.current = null;
    }
    output.progress({ ...progress, done: done + 1, step: `waiting for node ${id} to catch up` });
    await untilCaughtUp(admin, id, deadlineMs, "always");
  }
  return status;
}

/** Waits for the node's response for as long as its status shows that it is working. */
async function whileCompacting<T>(
  admin: ClusterAdmin,
  id: number,
  limitMs: number,
  response: Promise<T>,
): Promise<T> {
  const deadline = new ProgressDeadline(limitMs);
  let hasEnded = false;
  const stalled = async () => {
    do {
      await sleep(POLL_MS);
      if (hasEnded) return response;
      deadline.observe(0, statusOfNode(await admin.status(), id)?.copying);
    } while (!deadline.hasPassed);
    const message = `node ${id} has shown no progress for ${limitMs} ms, and may still be compacting`;
    throw new BalsaError("DEADLINE_EXCEEDED", message);
  };
  return Promise.race([response, stalled()]).finally(() => {
    hasEnded = true;
  });
}

/** Transfers leadership away from the node if it is the leader. */
async function stepDown(admin: ClusterAdmin, id: number): Promise<void> {
  for (let attempt = 1; (await admin.leader()).id === id; attempt += 1) {
    try {
      await admin.transferLeadership();
      return;
    } catch (error) {
      const hasTimedOut = error instanceof BalsaError && error.code === "UNAVAILABLE";
      if (!hasTimedOut || attempt === TRANSFERS_MAX) throw error;
      await sleep(POLL_MS);
    }
  }
}

/**
 * Waits until a node has applied everything committed so far. With "if available", returns early if
 * the node is down or not serving.
 */
async function untilCaughtUp(
  admin: ClusterAdmin,
  id: number,
  limitMs: number,
  wait: "always" | "if available",
): Promise<void> {
  const deadline = new ProgressDeadline(limitMs);
  const { commitIndex } = await admin.leader();
  for (;;) {
    const status = statusOfNode(await admin.status(), id);
    if (status != null && status.appliedIndex >= commitIndex) return;
    if (wait === "if available" && (status == null || status.unavailableReason !== undefined))
      return;
    deadline.observe(status?.appliedIndex ?? 0, status?.copying);
    if (deadline.hasPassed) {
      throw new CliError(
        EXIT.failed,
        `node ${id} has not caught up in time; other nodes were not compacted`,
      );
    }
    await sleep(POLL_MS);
  }
}
