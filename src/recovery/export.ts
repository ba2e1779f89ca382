/**
 * Copies a database at one log index into a plain SQLite file, from a running cluster or a stopped
 * node. The file is renamed into place only after it is complete and verified.
 */

import { mkdirSync, statSync } from "node:fs";
import { open } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { chooseSource, exportDatabase } from "../client/admin/database-export.ts";
import { ofOneCluster } from "../client/admin/status.ts";
import { type NodeRoute, routeTo, untilRelayed } from "../client/admin/survey.ts";
import { Databases } from "../client/database/databases.ts";
import type { Database } from "../client/index.ts";
import { openCredentials } from "../client/options/options.ts";
import { toPlainFile } from "../engine/offline/plain-file.ts";
import { copyStopped, listStopped } from "../engine/shared/copies/export-database.ts";
import {
  type FileWorker,
  withFileWorker,
} from "../engine/supervisor/children/file-worker-client.ts";
import { hasPreviousVersion } from "../log/identity-store.ts";
import { isStagingName, MAIN } from "../model/databases.ts";
import type { Extension } from "../model/extension.ts";
import { SHARD_MARK } from "../model/moves.ts";
import {
  checkAborted,
  describeError,
  failLocally,
  type OnEvent,
  type Operation,
  OperatorError,
} from "../model/operator.ts";
import { prepareStopped } from "../server/convert-directory.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, writeFully } from "../std/files.ts";
import { askAdmin, askDatabase, type ClusterConnection } from "./connections.ts";
import { namedText, othersIn } from "./left-out.ts";
import { requireLocalSpace } from "./local-space.ts";
import { checkTarget, createDatabaseFile } from "./output-file.ts";

interface RunningSource {
  readonly kind: "running";
  readonly connection: ClusterConnection;
  /** The node to copy from. Defaults to a follower. */
  readonly node?: number | undefined;
  /** Whether to copy even if the node has no leader. */
  readonly stale?: boolean | undefined;
}

interface StoppedSource {
  readonly kind: "stopped";
  /** The node's data directory. */
  readonly dir: string;
  readonly acceptChangedFile?: boolean | undefined;
}

export type ExportSource = RunningSource | StoppedSource;

export interface ExportTask {
  readonly source: ExportSource;
  /** Defaults to main. */
  readonly database?: string | undefined;
  readonly extensions: readonly Extension[];
  readonly mayOverwrite?: boolean | undefined;
}

export interface ExportedFile extends Omit<TakenCopy, "problem"> {
  /** The path as it was given. */
  readonly file: string;
  readonly bytes: number;
}

interface ExportList {
  /** Receives a file NAME.db for each of the names. */
  readonly dir: string;
  readonly names: readonly string[];
  onExported(file: ExportedFile): void;
}

interface TakenCopy {
  /** The copy contains all log entries up to this one. */
  readonly index: number;
  /** Where the copy came from, for use in messages. */
  readonly from: string;
  /** Why the database is quarantined, and which writes the copy lacks. */
  readonly problem?: string | undefined;
}

const STATUS_MS_MAX = 5_000;

/** @throws BalsaError if the database is out of service, although its file has been written */
export function exportFile(
  task: ExportTask,
  file: string,
  operation: Operation,
): Promise<ExportedFile> {
  return withFileWorker({ dir: dirname(resolve(file)), extensions: task.extensions }, (worker) =>
    exportWith(worker, task, file, operation),
  );
}

/**
 * Exports one database after another. One that fails is reported, and does not stop the others.
 * @returns the names of those that have failed
 */
export async function exportEach(
  task: ExportTask,
  { dir, names, onExported }: ExportList,
  operation: Operation,
): Promise<string[]> {
  const { extensions, mayOverwrite = false } = task;
  const fileOf = (database: string) => join(dir, `${database}.db`);
  mkdirSync(dir, { recursive: true, mode: PRIVATE_DIRECTORY });
  for (const database of names) checkTarget(resolve(fileOf(database)), mayOverwrite);
  const failed: string[] = [];
  await withFileWorker({ dir: resolve(dir), extensions }, async (worker) => {
    for (const database of names) {
      try {
        onExported(await exportWith(worker, { ...task, database }, fileOf(database), operation));
      } catch (error) {
        if (operation.signal.aborted) throw error;
        const text = `database "${database}" was not exported intact: ${describeError(error)}`;
        operation.onEvent({ kind: "notice", text });
        failed.push(database);
      }
    }
  });
  return failed;
}

/** Returns the names of a cluster's databases, beginning with main, and whether it is a shard. */
export async function listDatabases(
  source: ExportSource,
): Promise<{ names: string[]; isShard: boolean }> {
  if (source.kind === "running")
    return askSource(source, async ({ databases }) => ({
      names: [MAIN, ...(await databases.list())],
      isShard: await Databases.isOneShard(databases),
    }));
  prepareStopped(source.dir);
  const all = await listStopped(source.dir, source.acceptChangedFile).catch(failLocally);
  const named = all.filter((name) => name !== MAIN && !isStagingName(name));
  return { names: [MAIN, ...named], isShard: all.includes(SHARD_MARK) };
}

/** Like `othersIn`, for the source of an export. */
export async function othersOf(source: ExportSource): Promise<string | null> {
  if (source.kind === "running") return askSource(source, othersIn);
  return namedText((await listDatabases(source)).names.length - 1);
}

function askSource<T>(
  { connection, stale }: RunningSource,
  ask: (db: Database) => Promise<T>,
): Promise<T> {
  const consistency = stale === true ? "stale" : "linearizable";
  return askDatabase(connection, (db) => ask(db.with({ consistency })));
}

async function exportWith(
  worker: FileWorker,
  { source, database, mayOverwrite = false }: ExportTask,
  file: string,
  operation: Operation,
): Promise<ExportedFile> {
  const { signal, onEvent } = operation;
  const path = resolve(file);
  checkTarget(path, mayOverwrite);
  const { index, from, problem } = await createDatabaseFile(path, mayOverwrite, async (part) => {
    const taken = await (source.kind === "running"
      ? copyFromCluster(source, database, part, operation)
      : copyFromDirectory(source, database, part, onEvent));
    onEvent({ kind: "progress", progress: { step: "checking and compacting the copy" } });
    const warning = await toPlainFile(worker, part, database ?? MAIN).catch((error) => {
      if (taken.problem === undefined) throw error;
      return `the file is damaged and has been kept as it is, with Balsa's tables: ${describeError(error)}`;
    });
    if (warning !== null) onEvent({ kind: "warning", text: warning });
    await checkAborted(signal);
    return taken;
  });
  if (problem === undefined) return { file, index, from, bytes: statSync(path).size };
  const message = `${file} was written from ${from}, where the database is out of service: ${problem}`;
  throw new OperatorError("REFUSED", message);
}

async function copyFromDirectory(
  { dir, acceptChangedFile }: StoppedSource,
  database: string | undefined,
  path: string,
  onEvent: OnEvent,
): Promise<TakenCopy> {
  prepareStopped(dir);
  onEvent({ kind: "progress", progress: { step: `copying the database in ${dir}` } });
  const copying = copyStopped(dir, path, acceptChangedFile, database, hasPreviousVersion(dir));
  const { index, problem } = await copying.catch(failLocally);
  return { index, from: dir, problem };
}

async function copyFromCluster(
  source: RunningSource,
  database: string | undefined,
  path: string,
  { signal, onEvent }: Operation,
): Promise<TakenCopy> {
  const { connection, stale = false } = source;
  const { route, address } = await chooseNode(source, database);
  const step = `copying from ${address}`;
  onEvent({ kind: "progress", progress: { step } });
  const file = await open(path, "w", PRIVATE_FILE);
  try {
    let received = 0;
    const [tls, silenceMs] = [openCredentials(connection), connection.deadlineMs];
    const request = { ...route, tls, database, stale, asIs: true, silenceMs, signal };
    const { index, node, problem } = await untilRelayed(() =>
      exportDatabase(request, async (piece, { bytes }) => {
        if (received === 0)
          await requireLocalSpace(dirname(path), spaceFor(piece, bytes), "choose a larger disk");
        await writeFully(file, piece, received);
        received += piece.length;
        onEvent({ kind: "progress", progress: { step, done: received, total: bytes } });
      }),
    );
    return { index, from: `node ${node} at ${address}`, problem };
  } finally {
    await file.close();
  }
}

/** Returns the space for a file with this header, and for its compacted copy. */
function spaceFor(header: Uint8Array, bytes: number): number {
  const fields = Buffer.concat([header], 40);
  const [pageBytes, freePages] = [fields.readUInt16BE(16), fields.readUInt32BE(36)];
  // SQLite stores a page size of 65,536 as 1.
  return bytes + Math.max(0, bytes - freePages * (pageBytes === 1 ? 65_536 : pageBytes));
}

async function chooseNode(
  { connection, node }: RunningSource,
  database: string | undefined,
): Promise<{ route: NodeRoute; address: string }> {
  const all = await askAdmin({ ...connection, deadlineMs: STATUS_MS_MAX }, (admin) =>
    admin.status(),
  );
  const nodes = ofOneCluster(all.nodes, connection.endpoints);
  const found = chooseSource(nodes, node, database);
  if (found !== undefined) return { route: routeTo(nodes, found), address: found.address };
  const states = nodes.map(({ endpoint, status, error }) => {
    if (status === null) return `${endpoint}: ${error.message}`;
    return `node ${status.id} at ${endpoint}: ${status.unavailableReason ?? status.role}`;
  });
  const which = node === undefined ? "no node can be copied" : `node ${node} cannot be copied`;
  throw new OperatorError("UNAVAILABLE", `${which}: ${states.join("; ")}`);
}
