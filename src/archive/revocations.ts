/**
 * Keeps a restored cluster from accepting the users, roles and tokens that were revoked after the
 * restored point (docs/decisions/backups.md#what-a-restore-brings-back).
 *
 * Access survives only if the cluster still granted it at the end of its history. That end is the
 * catalog of the newest base copy and the log after it, so the cost does not grow with the point's
 * age.
 */

import { withDatabaseFile } from "../engine/shared/sqlite/database-file.ts";
import { catalogPath } from "../engine/shared/tables/catalog.ts";
import { decodeSettings } from "../engine/shared/tables/cluster-settings.ts";
import { isSuccessor } from "../model/cluster-id.ts";
import { checkAborted, type Operation } from "../model/operator.ts";
import {
  includesRole,
  isUsersSetting,
  NO_USERS,
  roleOf,
  TOKEN_SETTING,
  type Users,
  withUsersSetting,
} from "../model/users.ts";
import type { LogIndex } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import type { Command } from "../wire/generated/messages.ts";
import { commitTimeOf, decodeCommand } from "../wire/log-codec.ts";
import type { Archive, StoredLog } from "./archive.ts";
import { listCopies, readRanges } from "./coverage.ts";
import { ArchiveKeyError } from "./encryption/archive-keys.ts";
import { type CopyTarget, fetchCopy } from "./fetch-copy.ts";
import { readUsableLog } from "./log-reader.ts";
import { isAboutContent } from "./restore.ts";

/** Where a cluster's history continues after the end of an archive. */
export interface Sequel {
  /** Other archives, of which those that continue the history are used. */
  readonly archives: readonly Archive[];
  /** Whether an archive's cluster has continued in a location that is not among them. */
  hasLeft(archive: Archive): Promise<boolean>;
}

export interface RevocationTask extends Pick<CopyTarget, "worker" | "extensions"> {
  readonly archive: Archive;
  readonly sequel?: Sequel | undefined;
  /** The restored main.db, and its last entry. */
  readonly path: string;
  readonly index: LogIndex;
  readonly timeMs: number;
}

export interface RemainingAccess {
  readonly users: Users;
  /** Describes each user, role and token that was taken away. */
  readonly revoked: readonly string[];
}

interface Access {
  users: Users;
  /** The database of each token that is limited to one, by the token's SHA-256. */
  readonly databaseTokens: Map<string, string>;
}

/** Why the end of a history cannot be read. */
interface UnknownAccess {
  readonly unknown: string;
}

/** How another archive's history relates to the restored one. */
interface Relation {
  /** It has none of the restored cluster's grants after this time. Null if it may have all. */
  readonly partedMs: number | null;
}

const LATER: Relation = { partedMs: null };
const READ_AHEAD = 32;
const READ_AHEAD_BYTES = 16 * 1024 * 1024;
const TOKEN_ID_LENGTH = 12;

/** Removes the revoked tokens of single databases from the catalog, and returns the users. */
export async function applyRevocations(
  task: RevocationTask,
  operation: Operation,
): Promise<RemainingAccess> {
  const { path } = task;
  operation.onEvent({ kind: "progress", progress: { step: "looking for later revocations" } });
  const restored = readAccess(path);
  const hasAccess = Object.keys(restored.users.roles).length + tokensOf(restored).size > 0;
  const end = hasAccess ? await stillGranted(restored, task, operation) : restored;
  const kept: Access = "unknown" in end ? { users: NO_USERS, databaseTokens: new Map() } : end;
  withDatabaseFile(catalogPath(path), {}, (catalog) =>
    catalog.transaction(() => {
      for (const sha256 of restored.databaseTokens.keys())
        if (!kept.databaseTokens.has(sha256))
          catalog.prepare("DELETE FROM main.balsa_token WHERE sha256 = ?").run(sha256);
    })(),
  );
  const revoked = differences(restored, kept);
  if ("unknown" in end && revoked.length > 0) {
    const text =
      `${end.unknown}, so later revocations are unknown, and no user or token was restored. ` +
      "Add them again with balsa user add, balsa user token and balsa database token";
    operation.onEvent({ kind: "warning", text });
  }
  const { roles, tokens } = kept.users;
  return { users: { ...restored.users, roles, tokens }, revoked };
}

/** Returns the access that every end of the history grants, or why one of them cannot be read. */
async function stillGranted(
  restored: Access,
  task: RevocationTask,
  operation: Operation,
): Promise<Access | UnknownAccess> {
  const { archive, index, sequel } = task;
  let kept = restored;
  for (const next of [archive, ...(sequel?.archives ?? [])]) {
    const isOwn = next === archive;
    try {
      const relation = isOwn ? LATER : await relationOf(task, next);
      if (relation === null) continue;
      if (await sequel?.hasLeft(next))
        return { unknown: `cluster ${next.cluster} has left this location` };
      const end = await accessAtEnd(next, isOwn ? index : 0, kept, task, operation);
      if ("unknown" in end) return end;
      const { partedMs } = relation;
      const start = partedMs === null ? null : await accessAt(partedMs, kept, task, operation);
      kept = intersect(kept, start === null ? end : withNewer(end, start, kept));
    } catch (error) {
      if (isOwn || !(error instanceof ArchiveKeyError || isAboutContent(error))) throw error;
      return { unknown: `the later cluster ${next.cluster} cannot be read (${messageOf(error)})` };
    }
  }
  return kept;
}

/**
 * Returns null unless `other` may have run after the restored point, or descends from the restored
 * cluster. A descendant continues the indexes, which can be listed without its key.
 */
async function relationOf(task: RevocationTask, other: Archive): Promise<Relation | null> {
  const { archive, sequel, timeMs } = task;
  if (other.cluster === archive.cluster)
    return (await endMs(other)) >= (await endMs(archive)) ? LATER : null;
  const lastMs = await endMs(other).catch((error) => {
    if (error instanceof ArchiveKeyError || isAboutContent(error)) return 0;
    throw error;
  });
  const descends =
    isSuccessor(other.cluster, archive.cluster) ||
    (!isSuccessor(archive.cluster, other.cluster) &&
      (await firstIndex(other)) > (await firstIndex(archive)));
  // Any other cluster had parted from this one by its oldest copy.
  if (!descends) return lastMs >= timeMs ? { partedMs: 0 } : null;
  const hasEnded = lastMs > 0 && lastMs < timeMs && !(await sequel?.hasLeft(other));
  return hasEnded ? { partedMs: lastMs } : LATER;
}

/**
 * Returns the restored cluster's access at a time, or in its oldest copy if that is later, or null
 * if the archive cannot show it.
 * @param own supplies the tokens of single databases, whose grants `apply` does not follow
 */
async function accessAt(
  timeMs: number,
  own: Access,
  { archive, index, path: restored, worker, extensions }: RevocationTask,
  { signal }: Operation,
): Promise<Access | null> {
  const copies = (await listCopies(archive)).usable.filter((one) => one.index <= index);
  const base = copies.findLast((one) => one.timeMs <= timeMs) ?? copies[0];
  const [path, fetched] = [`${restored}.later`, () => checkAborted(signal)];
  const target = { path, worker, extensions, fetched, wants: () => false };
  if (!base || (await fetchCopy(archive, base, target)).kind !== "fetched") return null;
  if (base.timeMs > timeMs) return readAccess(path);
  const access = { ...readAccess(path), databaseTokens: new Map(own.databaseTokens) };
  const end = copies[copies.indexOf(base) + 1]?.index ?? index;
  let last = base.index;
  for await (const range of archive.logs(last)) {
    if (last >= end) break;
    const object = range.first > last + 1 ? null : await readCommands(archive, range);
    if (object === null) return null;
    for (const { index: at, command } of object.commands) {
      if (commitTimeOf(command) > timeMs) return access;
      if (at > last) apply(access, command);
    }
    last = Math.max(last, range.last);
  }
  return access;
}

/**
 * Adds to another cluster's `end` what `own` has gained since `start`. The two had parted by then,
 * so the other has never had those grants, and cannot have revoked them.
 */
function withNewer(end: Access, start: Access, own: Access): Access {
  const newer = <T>(all: { [key: string]: T }, known: object) =>
    Object.fromEntries(Object.entries(all).filter(([key]) => !Object.hasOwn(known, key)));
  return {
    users: {
      roles: { ...newer(own.users.roles, start.users.roles), ...end.users.roles },
      tokens: { ...newer(own.users.tokens, start.users.tokens), ...end.users.tokens },
    },
    databaseTokens: new Map([
      ...[...own.databaseTokens].filter(([sha256]) => !start.databaseTokens.has(sha256)),
      ...end.databaseTokens,
    ]),
  };
}

async function endMs(archive: Archive): Promise<number> {
  return (await readRanges(archive)).ranges.at(-1)?.toMs ?? 0;
}

async function firstIndex(archive: Archive): Promise<LogIndex> {
  for await (const { key } of archive.baseObjects()) return archive.baseIndexOf(key) || 0;
  for await (const { first } of archive.logs(0)) return first;
  return 0;
}

/** @param known the access as of the entry `after` */
async function accessAtEnd(
  archive: Archive,
  after: LogIndex,
  known: Access,
  { path: restored, worker, extensions }: RevocationTask,
  { signal }: Operation,
): Promise<Access | UnknownAccess> {
  const path = `${restored}.later`;
  const target = { path, worker, extensions, wants: () => false };
  const { usable, indexes } = await listCopies(archive);
  let [access, last] = [{ ...known, databaseTokens: new Map(known.databaseTokens) }, after];
  for (const base of usable.filter(({ index }) => index > after).reverse()) {
    const copy = await fetchCopy(archive, base, { ...target, fetched: () => checkAborted(signal) });
    if (copy.kind !== "fetched") continue;
    [access, last] = [readAccess(path), base.index];
    break;
  }
  const gapUntil = (index: LogIndex) => ({
    unknown: `entries ${last + 1} to ${index} of cluster ${archive.cluster} cannot be read`,
  });
  let end = indexes.at(-1) ?? 0;
  // Unlike a roll-forward, this reads both sides of a fork.
  for await (const ranges of batchesOf(archive.logs(last))) {
    await checkAborted(signal);
    end = Math.max(end, ...ranges.map((range) => range.last));
    for (const object of await Promise.all(ranges.map((range) => readCommands(archive, range)))) {
      if (object === null) continue;
      if (object.first > last + 1) return gapUntil(object.first - 1);
      for (const { index, command } of object.commands) if (index > after) apply(access, command);
      last = Math.max(last, object.last);
    }
  }
  return end > last ? gapUntil(end) : access;
}

async function* batchesOf(ranges: AsyncIterable<StoredLog>): AsyncGenerator<StoredLog[]> {
  let [batch, bytes]: [StoredLog[], number] = [[], 0];
  for await (const range of ranges) {
    bytes += range.bytes;
    if (batch.push(range) < READ_AHEAD && bytes < READ_AHEAD_BYTES) continue;
    yield batch;
    [batch, bytes] = [[], 0];
  }
  yield batch;
}

/** Returns the commands of a log object that can change access, or null if it is unreadable. */
async function readCommands(archive: Archive, range: StoredLog) {
  try {
    const object = await readUsableLog(archive, new Map(), range);
    const commands = object?.entries().flatMap(({ index, kind, payload }) => {
      const command = kind === "command" ? decodeCommand(payload) : null;
      const matters = command?.action.kind === "setting" || command?.action.kind === "catalog";
      return matters ? [{ index, command }] : [];
    });
    return commands === undefined ? null : { ...range, commands };
  } catch (error) {
    if (isAboutContent(error)) return null;
    throw error;
  }
}

function apply(access: Access, { action }: Command): void {
  const { users, databaseTokens } = access;
  if (action.kind === "setting" && isUsersSetting(action.setting.name)) {
    const { name, value } = action.setting;
    if (value === "" && name.startsWith(TOKEN_SETTING))
      databaseTokens.delete(name.slice(TOKEN_SETTING.length));
    const next = withUsersSetting(users, name, value, 0);
    if (typeof next !== "string") access.users = next;
  }
  const change = action.kind === "catalog" ? action.change : undefined;
  // After a move, the tokens can be revoked on the other shard.
  if (change?.move === undefined ? change?.verb === "drop" : change.move.step === "release")
    for (const [sha256, database] of databaseTokens)
      if (database === change?.name) databaseTokens.delete(sha256);
}

function readAccess(path: string): Access {
  return withDatabaseFile(catalogPath(path), {}, (catalog) => {
    const rows = (sql: string) => catalog.prepare<[], [string, string]>(sql).raw().all();
    const settings = rows("SELECT settings FROM main.balsa_meta")[0]?.[0] ?? "{}";
    const hasTokens = rows("SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_token'").length;
    const tokens = hasTokens ? rows("SELECT sha256, database FROM main.balsa_token") : [];
    return { users: decodeSettings(settings).users, databaseTokens: new Map(tokens) };
  });
}

function intersect(own: Access, later: Access): Access {
  const roles = Object.entries(own.users.roles).flatMap(([user, role]) => {
    const other = roleOf(later.users, user);
    return other === null ? [] : [[user, includesRole(other, role) ? role : other] as const];
  });
  const tokens = Object.entries(own.users.tokens).filter(([sha256, { user, expiresMs }]) => {
    const other = later.users.tokens[sha256];
    const hasUser = roleOf(later.users, user) !== null;
    return hasUser && other?.user === user && other.expiresMs === expiresMs;
  });
  return {
    users: { roles: Object.fromEntries(roles), tokens: Object.fromEntries(tokens) },
    databaseTokens: new Map(
      [...own.databaseTokens].filter(([sha256, name]) => later.databaseTokens.get(sha256) === name),
    ),
  };
}

/** Describes the owner of each token, by its SHA-256. */
function tokensOf({ users, databaseTokens }: Access): Map<string, string> {
  return new Map([
    ...Object.entries(users.tokens).map(([sha256, { user }]) => [sha256, `user ${user}`] as const),
    ...[...databaseTokens].map(([sha256, name]) => [sha256, `database ${name}`] as const),
  ]);
}

function differences(before: Access, after: Access): string[] {
  const users = Object.entries(before.users.roles).flatMap(([user, role]) => {
    const left = roleOf(after.users, user);
    if (left === role) return [];
    return left === null ? `user ${user} (${role})` : `role ${role} of user ${user}, now ${left}`;
  });
  const kept = tokensOf(after);
  const tokens = [...tokensOf(before)]
    .filter(([sha256]) => !kept.has(sha256))
    .map(([sha256, owner]) => `token ${sha256.slice(0, TOKEN_ID_LENGTH)} of ${owner}`);
  return [...users, ...tokens];
}
