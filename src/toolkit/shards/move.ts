/**
 * Moves one database to another shard while it is in use (docs/decisions/databases.md#shards).
 *
 * The nodes check every step, so a mover may die or stall at any point, and several may run at
 * once.
 */

import { randomBytes } from "node:crypto";
import type { ExportFacts } from "../../client/admin/database-export.ts";
import { type CopyProgress, FileUpload, startingOver } from "../../client/database/file-upload.ts";
import {
  awaitSlowArchive,
  readFromCluster,
  requireSpace,
  sizeOfDatabase,
} from "../../client/database/load-database.ts";
import { CATALOG } from "../../model/databases.ts";
import { copyName, type MoveRecord } from "../../model/moves.ts";
import { performance } from "../../std/timers.ts";
import { activation, limitsChange, moveChange, ticketOf } from "../../wire/catalog-codec.ts";
import { copyAhead } from "./copy-ahead.ts";
import { byName, type Directory } from "./directory.ts";
import { hasCode, refusal, routeBetween, type Shard } from "./shard.ts";

/** A database, and the names of the shards between which it moves. */
export interface PlannedMove {
  readonly database: string;
  readonly from: string;
  readonly to: string;
}

export interface MoveProgress extends PlannedMove {
  /** The step that is about to begin. Writes wait from `freeze` until `activate` has ended. */
  readonly step:
    | "copy"
    | "freeze"
    | "catch-up"
    | "receive"
    | "release"
    | "activate"
    | "record"
    | "clean-up";
  /** The number of databases that have been handled, out of `total`. */
  readonly done: number;
  readonly total: number;
}

export interface MoveOptions {
  /**
   * The longest time that a database's writes may wait, in milliseconds. After it, they resume and
   * the move fails. The range is 100 to 600,000. By default, writes wait for as long as the copy
   * makes progress, and resume 8 s after it has stalled. Writes that wait beyond their own
   * `deadlineMs` fail.
   */
  readonly maxPauseMs?: number | undefined;
  readonly onProgress?: ((progress: MoveProgress) => void) | undefined;
  /** Called repeatedly during the steps `copy` and `catch-up`, for each round of changes. */
  readonly onCopyProgress?: ((progress: CopyProgress) => void) | undefined;
  /**
   * Aborting this signal makes the call fail with CANCELLED, once the current move has been rolled
   * back or completed.
   */
  readonly signal?: AbortSignal | undefined;
}

export interface MoveTask {
  readonly directory: Directory;
  readonly name: string;
  readonly source: Shard;
  readonly target: Shard;
  onStep(step: MoveProgress["step"]): void;
}

/** Without `maxPauseMs`, the freeze lasts this long, and is renewed while the copy progresses. */
const LEASE_MS = 8_000;
const RENEWAL_MS = 500;

/** A smaller database is not copied in advance, because that would hardly shorten its pause. */
const COPY_AHEAD_BYTES_MIN = 1024 * 1024;

/** @throws BalsaError DATABASE_MOVED if the source does not own the database */
export function moveDatabase(task: MoveTask, options: MoveOptions): Promise<void> {
  return startingOver(task.target.options, () => attemptMove(task, options));
}

async function attemptMove(
  task: MoveTask,
  { maxPauseMs, onCopyProgress, signal }: MoveOptions,
): Promise<void> {
  const { directory, name, source, target, onStep } = task;
  const secret = randomBytes(32).toString("hex");
  const ticket = ticketOf(secret);
  const route = routeBetween(source, target);
  const upload = new FileUpload(target.client, { ...target.options, signal }, name, ticket);
  const pauseMs = maxPauseMs ?? LEASE_MS;
  let renewAtMs = Number.POSITIVE_INFINITY;
  const freeze = async () => {
    await source.change(moveChange(name, { step: "freeze", ticket, pauseMs }));
    if (maxPauseMs === undefined) renewAtMs = performance.now() + RENEWAL_MS;
  };
  const renew = async () => {
    if (performance.now() >= renewAtMs) await freeze();
  };
  const onProgress = (progress: CopyProgress) => {
    onCopyProgress?.(progress);
    return renew();
  };
  let previous: ExportFacts | undefined;
  const copy = async (bytes: number, reserve = false) => {
    const read = { database: name, bytes, previous, reserve, onProgress };
    previous = await readFromCluster(source.client, read, { ...source.options, signal }, upload);
    await upload.awaitParts();
    return previous;
  };
  await source.change(moveChange(name, { step: "leave", ticket, route }));
  try {
    // Checked after the first step, which keeps a drained target from being removed unnoticed.
    if (byName(await directory.shards(), target.name).weight === 0)
      throw refusal(`shard "${target.name}" is drained: give it a weight with balsa shards add`);
    const identity = (await source.inventory()).names.get(name);
    const bytes = await sizeOfDatabase(source.client, name, source.options);
    await requireSpace(target.client, bytes, target.options);
    onStep("copy");
    await upload.begin();
    if (bytes >= COPY_AHEAD_BYTES_MIN) await copyAhead(() => copy(bytes, true));
    onStep("freeze");
    await freeze();
    onStep("catch-up");
    await copy(bytes);
    const tokens = await source.askLeader((admin) => admin.databaseTokens(name));
    const limits = await source.limits(name);
    onStep("receive");
    const receive = moveChange(name, { step: "receive", ticket, route, tokens });
    await upload.publish({ ...receive, identity }, pauseMs);
    if (Object.keys(limits).length > 0) await target.change(limitsChange(copyName(ticket), limits));
    onStep("release");
    await source.change(moveChange(name, { step: "release", ticket, secret }));
  } catch (error) {
    // Whatever cannot be removed now is left to the next command.
    const state = await abandon(task, ticket).catch(() => null);
    await upload.drop();
    if (state === undefined)
      throw refusal(`the move of "${name}" was aborted, or another move has taken over`);
    if (state !== "left") throw error;
  }
  await finishMove(task, { ticket, secret });
}

/**
 * Rolls a move back unless it has been committed.
 * @returns the state that it had on the source, if any
 */
async function abandon({ name, source, target }: MoveTask, ticket: string) {
  const readState = async () =>
    (await source.inventory()).moves.find((move) => move.ticket === ticket)?.state;
  const before = await readState();
  const cancel = moveChange(name, { step: "cancel", ticket });
  await source.change(cancel);
  // A release whose response was lost may have taken effect at any time before that.
  if ((await readState()) === "left") return "left";
  await target.change(cancel);
  return before;
}

/** Performs the steps after the release. All of them can be repeated. */
export async function finishMove(
  { directory, name, source, target, onStep }: MoveTask,
  { ticket, secret }: Pick<MoveRecord, "ticket" | "secret">,
): Promise<void> {
  onStep("activate");
  const index = await target.change(activation(name, secret ?? ""));
  if (
    !(await target.inventory()).moves.some(
      (move) => move.ticket === ticket && move.state === "arrived",
    )
  )
    throw refusal(lostMove(name, source, target));
  onStep("record");
  const placement = await directory.find(name);
  if (placement?.shard === source.name && placement.created === 1)
    await directory.point(placement, target.name);
  onStep("clean-up");
  // The source keeps its copy until a restore of the target would include the database.
  await awaitSlowArchive(target.client, index, target.options, name).catch(
    async (error: unknown) => {
      if (!hasCode(error, "REFUSED") || (await target.askLeader((admin) => admin.leader())).archive)
        throw error;
    },
  );
  await source.dropIfExists(copyName(ticket));
}

/**
 * Describes a committed move that its target does not know, because the target has been rolled
 * back.
 */
export function lostMove(name: string, source: Shard, target: Shard): string {
  const advice = `run balsa shards replace ${target.name}=${target.endpoints}, so that shard "${source.name}" takes it back`;
  return `shard "${target.name}" has lost the database "${name}", which was moving to it: ${advice}`;
}

/**
 * @throws BalsaError REFUSED if a database would lose its backups or users on the target, or behave
 *   differently there
 */
export async function checkCompatible(source: Shard, target: Shard): Promise<void> {
  const describe = (shard: Shard) =>
    shard.askLeader(async (admin) => ({ ...(await admin.leader()), users: await admin.users() }));
  const [from, to] = await Promise.all([describe(source), describe(target)]);
  const defaults = await Promise.all([source.limits(CATALOG), target.limits(CATALOG)]);
  const lacking = from.users.find(
    ({ name, role }) => !to.users.some((user) => user.name === name && user.role === role),
  );
  const problem = [
    from.ownEngineVersion !== to.ownEngineVersion &&
      "has another engine version: upgrade both to the same",
    from.extensions !== to.extensions &&
      "has other extensions: start both with the same --extension",
    from.proceduresVersion !== to.proceduresVersion &&
      "has other procedures: start both with the same --procedures",
    JSON.stringify(defaults[0]) !== JSON.stringify(defaults[1]) &&
      "has other default limits: set them on all shards with balsa database limit --default",
    from.archive && !to.archive && "has no backups: start it with --archive",
    lacking && `lacks a user: run balsa user add ${lacking.name} --role ${lacking.role} there`,
  ].find(Boolean);
  if (problem)
    throw refusal(
      `databases cannot move from shard "${source.name}" to "${target.name}", which ${problem}`,
    );
}
