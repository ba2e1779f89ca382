/**
 * Recovers from the permanent loss of a majority by making a stopped node the only member of a new
 * cluster.
 * The node keeps its data, and the new cluster id locks out the old members (see
 * docs/decisions/operations.md#health).
 */

import { randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { acceptFiles, inspectCatalog } from "../engine/shared/copies/copy-databases.ts";
import { FileSeal } from "../engine/shared/data-dir/clean-shutdown-seal.ts";
import { DirectoryLock } from "../engine/shared/data-dir/directory-lock.ts";
import { catalogOf } from "../engine/shared/data-dir/pack.ts";
import { SnapshotDirectory } from "../engine/shared/data-dir/snapshot-directory.ts";
import { CATALOG_FILE, catalogPath, imagePath } from "../engine/shared/tables/catalog.ts";
import { StateMachine } from "../engine/writer/state-machine/state-machine.ts";
import { FsDisk } from "../log/fs-disk.ts";
import { checkDirectoryVersion, loadIdentity } from "../log/identity-store.ts";
import { openLog } from "../log/open-log.ts";
import { durably } from "../log/seed-log.ts";
import { successorId } from "../model/cluster-id.ts";
import { modifiedExternally } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { demandMatchingLog, holdsEntry } from "../node/consensus/restore-raft.ts";
import type { EngineState } from "../ports/engine.ts";
import type { Identity, Log } from "../ports/log.ts";
import { type Entry, type EntryId, votersOnly } from "../raft/entry.ts";
import { decodeChange } from "../raft/membership.ts";
import { highestId } from "../raft/quorum.ts";
import { decodeCommand } from "../wire/log-codec.ts";
import { convertDirectory } from "./convert-directory.ts";

const READ_BYTES = 2 ** 20;

export interface RecoveredNode {
  readonly id: number;
  readonly clusterId: string;
  /** The index of the last log entry. All entries are kept, including uncommitted ones. */
  readonly lastIndex: number;
  /** The databases of which this node has no usable file. */
  readonly lacking: readonly string[];
}

/**
 * Turns the data directory of a stopped node into a single-node cluster. Writes that never reached
 * this node are lost.
 *
 * @throws BalsaError INVALID_ARGUMENT if `dir` is not a data directory or the node never joined a
 *   cluster; FILE_CHANGED if the database was modified externally and `acceptChangedFile` is false;
 *   any error from opening the log or database
 */
export async function recoverNode(dir: string, acceptChangedFile = false): Promise<RecoveredNode> {
  checkDirectoryVersion(dir);
  if (!existsSync(join(dir, "log")) || !existsSync(join(dir, CATALOG_FILE))) {
    throw new BalsaError("INVALID_ARGUMENT", `${dir} is not a node's data directory`);
  }
  const lock = DirectoryLock.take(dir);
  try {
    convertDirectory(dir);
    return await recover(dir, acceptChangedFile);
  } finally {
    lock.release();
  }
}

async function recover(dir: string, acceptChangedFile: boolean): Promise<RecoveredNode> {
  const id = loadIdentity(new FsDisk(), join(dir, "log"))?.identity.nodeId ?? 0;
  if (id === 0) throw new BalsaError("INVALID_ARGUMENT", `${dir} has no node id`);
  const log = openLog({ dir: join(dir, "log"), nodeId: id });
  try {
    const { phase, clusterId: previousId } = log.identity;
    if (phase !== "formed" || previousId === null) {
      const message = `node ${id} has no cluster data to recover: its state is ${phase}`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    // Finish any interrupted snapshot installation, or the next start would overwrite the new
    // configuration.
    const dropped = log.firstIndex() - 1;
    const holds = (mark: EntryId) => holdsEntry(log, mark);
    await new SnapshotDirectory(dir).recover({ index: dropped, term: log.term(dropped) }, holds);
    const lastIndex = log.lastIndex();
    const path = join(dir, "main.db");
    const seal = new FileSeal(path);
    const found = seal.check();
    if (found.kind === "changed" && !acceptChangedFile)
      throw fileChangedError(catalogPath(path), found.what);
    if (found.kind === "changed") inspectCatalog(path);
    const [main] = catalogOf(path, true);
    if (main !== undefined && seal.hasChanged(main.id) && !acceptChangedFile)
      throw fileChangedError(path, "its size or time differs");
    if (acceptChangedFile) acceptFiles(path);
    const stamps = acceptChangedFile ? null : seal.sealedStamps();
    seal.forget();
    // Update the database before the log, so that the command can be rerun after a crash between
    // the two.
    const engine = new StateMachine({ path, takeStamps: () => stamps });
    let lacking: string[];
    try {
      demandMatchingLog(log, engine.state);
      lacking = lackingIn(path, log, engine);
      const { appliedIndex, appliedTerm, originIndex } = engine.state;
      if (originIndex > lastIndex) {
        const message =
          `node ${id} was still catching up: some of its databases have entries up to ${originIndex}, ` +
          `but its log ends at ${lastIndex}. Choose another node, or restore from the archive`;
        throw new BalsaError("REFUSED", message);
      }
      if (log.identity.votesFrom > lastIndex) {
        const message =
          `node ${id} was still catching up: it joined at log entry ${log.identity.votesFrom}, ` +
          `but its log ends at ${lastIndex}. Choose another node, or restore from the archive`;
        throw new BalsaError("REFUSED", message);
      }
      // This supersedes every configuration in the log.
      const inheritedHighestId = highestIdOf(log, engine.state);
      engine.configure({ ...votersOnly([id]), inheritedHighestId, index: lastIndex });
      engine.commit({ index: appliedIndex, term: appliedTerm });
      if (engine.checkpoint()?.complete !== true) throw new Error("the database cannot be synced");
      seal.close(engine);
      // A new member must start from a snapshot, because the log lacks this configuration.
      if (log.firstIndex() === 1 && appliedIndex > 0)
        await durably(log, (done) => log.compactTo(1, done));
    } finally {
      engine.close();
    }
    const clusterId = successorId(previousId, randomBytes(8).toString("hex"));
    const identity: Identity = { ...log.identity, clusterId, members: [id], votesFrom: 0 };
    await durably(log, (done) => log.setIdentity(identity, done));
    return { id, clusterId, lastIndex, lacking };
  } finally {
    await new Promise<void>((resolve) => log.close(resolve));
  }
}

/** Includes the members that were added by entries that the database has not applied. */
function highestIdOf(log: Log, { configuration, appliedIndex }: EngineState): number {
  let highest = highestId(configuration ?? votersOnly(log.identity.members));
  for (const { kind, payload } of entriesAfter(log, appliedIndex)) {
    const steps = kind === "configuration" ? (decodeChange(payload)?.steps ?? []) : [];
    highest = Math.max(highest, ...steps.map(({ id }) => id));
  }
  return highest;
}

/** Returns the quarantined databases, and those whose images this node has missed. */
function lackingIn(path: string, log: Log, { health, state }: StateMachine): string[] {
  const names = new Set(health.quarantined.map(({ name }) => name));
  for (const { kind, payload } of entriesAfter(log, state.appliedIndex)) {
    const action = kind === "command" ? decodeCommand(payload).action : null;
    const { verb, name = "", image } = (action?.kind === "catalog" && action.change) || {};
    if (verb === "drop" || verb === "replace") names.delete(name);
    if (image !== undefined && !existsSync(imagePath(path, image.name))) names.add(name);
  }
  return [...names].sort();
}

function* entriesAfter(log: Log, index: number): Generator<Entry> {
  for (let next = index + 1; next <= log.lastIndex(); ) {
    const entries = log.entries(next, log.lastIndex() + 1, READ_BYTES);
    yield* entries;
    next += entries.length;
  }
}

function fileChangedError(path: string, what: string): BalsaError {
  return new BalsaError(
    "FILE_CHANGED",
    `${modifiedExternally(what, path)}. Choose another node or restore the original file. To ` +
      "accept the modified file, add --accept-changed-file",
  );
}
