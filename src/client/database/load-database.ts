/**
 * Loads an SQLite file into a running cluster as a named database
 * (docs/decisions/databases.md#copies).
 */

import { randomBytes } from "node:crypto";
import { BalsaError } from "../../model/errors.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import { performance, sleep } from "../../std/timers.ts";
import { chooseSource, type ExportFacts, exportDatabase } from "../admin/database-export.ts";
import { routeTo } from "../admin/survey.ts";
import { pauseMs, RETRY } from "../call/retry.ts";
import type { Client } from "../core/client.ts";
import { inDatabase, type ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";
import { type CopyProgress, FileUpload, PATIENCE_MS_MAX, startingOver } from "./file-upload.ts";

/**
 * Prepares a file, and returns the function that sends it. That is called again if the upload has
 * to start over.
 * @param expect announces the approximate size before any costly work; see `requireSpace`
 */
export type FileSource = (
  expect: (bytes: number) => Promise<void>,
) => Promise<(upload: FileUpload) => Promise<void>>;

/** A file to load, and the database that receives it. */
export interface Load {
  readonly name: string;
  /** Whether the database exists, and gets the file's content instead of its own. */
  readonly replace: boolean;
  /** Whether a new database refuses writes from the start. */
  readonly isReadOnly?: boolean | undefined;
  /**
   * The database that the file is a copy of, if it is not `name`. Dropping that one also drops the
   * upload.
   */
  readonly from?: string | undefined;
  /** See `CatalogChange`. */
  readonly placed: true | undefined;
  /** See `CatalogChange`. It is called after `source`. */
  identity(): string | undefined;
  /** Whether the file is a copy of an untrusted database. It is called after `source`. */
  isUntrusted(): Promise<boolean>;
  readonly source: FileSource;
}

export interface LoadTarget
  extends Pick<Load, "name" | "replace" | "isReadOnly" | "from">,
    Partial<Pick<Load, "identity">> {
  /**
   * Whether the database was untrusted at the point from which it is restored. It is called after
   * `source`.
   */
  wasUntrusted?(): boolean;
}

const MIB = 1024 * 1024;
/** A smaller file is not worth asking every node for its free space. */
const CHECKED_BYTES_MIN = 16 * MIB;
/** How long a node may take to measure its disk. */
const MEASURE_MS = 200;
/** A node's work on a copy extends the deadline of only this many attempts, since all may fail. */
const PREPARATIONS_MAX = 3;

/**
 * Uploads a file, and creates or replaces a database with it.
 * @param options the options of a call to main
 */
export async function loadDatabase(
  client: Client,
  { name, replace, isReadOnly, from = name, placed, identity, isUntrusted, source }: Load,
  options: ResolvedCallOptions,
): Promise<void> {
  const send = await source((bytes) => requireSpace(client, bytes, options));
  await startingOver(options, async () => {
    const upload = new FileUpload(client, options, from, randomBytes(8).toString("hex"), name);
    try {
      await upload.begin();
      await send(upload);
      const verb = replace ? "replace" : "create";
      const untrusted = (await isUntrusted()) || undefined;
      const limits = { untrusted, readOnly: isReadOnly || undefined };
      await upload.publish(
        { verb, name, placed, identity: identity(), ...limits },
        PATIENCE_MS_MAX,
      );
    } catch (error) {
      await upload.drop();
      throw error;
    }
  });
}

/** @throws BalsaError NO_SPACE unless each node has room for twice this many bytes */
export async function requireSpace(
  client: Client,
  bytes: number,
  options: ResolvedCallOptions,
): Promise<void> {
  if (bytes < CHECKED_BYTES_MIN) return;
  const ask = async () => (await client.status(options, { usage: true })).nodes;
  // A node reports the measurement that the previous request has started.
  await ask();
  await sleep(MEASURE_MS);
  // A node copies the new database for backups and repairs.
  const needed = 2 * bytes;
  const { clusterId } = client.options;
  for (const { status } of await ask()) {
    const free = status?.usage?.disk?.freeBytes ?? needed;
    if (free >= needed || (clusterId ?? status?.clusterId) !== status?.clusterId) continue;
    const [size, has, needs] = [bytes, free, needed].map(formatBytes);
    const message =
      `no space for a copy of ${size}: node ${status?.id} has ${has} free, ` +
      `and needs ${needs}. Free up space or enlarge its disk`;
    throw new BalsaError("NO_SPACE", message);
  }
}

/** Like `Client.archived`, but renews the deadline while a node reports that its archive works. */
export async function awaitSlowArchive(
  client: Client,
  ...[index, options, database]: Parameters<Client["archived"]>
): Promise<void> {
  for (;;) {
    try {
      return await client.archived(index, options, database);
    } catch (error) {
      if (!(error instanceof BalsaError) || error.facts["archive"] !== "behind") throw error;
    }
  }
}

/** Returns the size of a database's file. @param options the options of a call to main */
export async function sizeOfDatabase(
  client: Client,
  database: string,
  options: ResolvedCallOptions,
): Promise<number> {
  const call = { ...inDatabase(options, database), consistency: "linearizable" } as const;
  const read = async (pragma: string) =>
    Number((await new Statement(client, `PRAGMA ${pragma}`, call).get())?.[pragma]);
  const [pages, pageBytes] = await Promise.all([read("page_count"), read("page_size")]);
  return pages * pageBytes;
}

/** A database to read from a cluster. */
export interface ClusterRead {
  readonly database: string;
  /** Its approximate size, for the progress before the first part. */
  readonly bytes: number;
  /** The result of the last read into the same upload. Only the changes since are sent. */
  readonly previous?: ExportFacts | undefined;
  /** Whether another read will follow at once. */
  readonly reserve?: boolean;
  /** Called after each part, and once a second while a node prepares the copy. */
  onProgress(progress: CopyProgress): void | Promise<void>;
}

/**
 * Reads a database's current file from any node. If that node fails or is busy, it starts over
 * until it has made no progress for the deadline.
 */
export async function readFromCluster(
  client: Client,
  { database, bytes: expectedBytes, previous, reserve, onProgress }: ClusterRead,
  options: ResolvedCallOptions,
  upload: Pick<FileUpload, "hasFailed" | "write">,
): Promise<ExportFacts> {
  const { deadlineMs, signal = new AbortController().signal } = options;
  const { tls, clusterId } = client.options;
  // The files of two nodes can differ in their layout, so the same node is tried first.
  let [preferred, since] = [previous?.node, previous?.copyId];
  const silenceMs = Math.max(deadlineMs, PATIENCE_MS_MAX);
  let endMs = performance.now() + deadlineMs;
  let [furthest, preparations] = [0, 0];
  for (const beganMs = performance.now(); ; ) {
    let [offset, hasPrepared] = [0, false];
    const onPreparing = async () => {
      hasPrepared = true;
      await onProgress({ bytes: 0, totalBytes: expectedBytes });
    };
    try {
      const { nodes } = await client.status(options);
      const own = nodes.filter(
        ({ status }) => clusterId === undefined || status?.clusterId === clusterId,
      );
      const source = chooseSource(own, preferred) ?? chooseSource(own, undefined, database);
      preferred = undefined;
      if (source === undefined) throw new BalsaError("UNAVAILABLE", "no node can be copied");
      const route = routeTo(nodes, source);
      const call = { ...route, tls, database, stale: false, silenceMs, signal, onPreparing };
      return await exportDatabase({ ...call, since, reserve }, async (part, facts, offsets) => {
        const { bytes, changedBytes } = facts;
        // The upload no longer has that version, so another attempt must read the whole file.
        since = undefined;
        await upload.write(part, changedBytes === undefined ? [offset] : offsets, bytes);
        offset += part.length;
        if (offset > furthest) [furthest, endMs] = [offset, performance.now() + deadlineMs];
        await onProgress({ bytes: offset, totalBytes: changedBytes ?? bytes });
      });
    } catch (error) {
      const isFinal = !(error instanceof BalsaError) || RETRY[error.code] === "never";
      if (isFinal || upload.hasFailed) throw error;
      if (hasPrepared && ++preparations <= PREPARATIONS_MAX) endMs = performance.now() + deadlineMs;
      if (performance.now() >= endMs) throw error;
      await sleep(pauseMs(performance.now() - beganMs));
    }
  }
}
