/**
 * Loads an SQLite file into a running cluster as a named database
 * (docs/decisions/databases.md#copies).
 *
 * The file is written to a hidden staging database with ordinary writes, from which every node
 * assembles it. One last write turns it into the database.
 */

import { randomBytes } from "node:crypto";
import { STAGING_TABLE, UPLOAD_IDLE_MS_MAX } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { clearTimeout, performance, setInterval, sleep } from "../../std/timers.ts";
import {
  encodeCatalogChange,
  hashPart,
  nextUploadDigest,
  uploadName,
} from "../../wire/catalog-codec.ts";
import type { CatalogChange } from "../../wire/generated/messages.ts";
import { chooseSource, type ExportFacts, exportDatabase } from "../admin/database-export.ts";
import { routeTo } from "../admin/survey.ts";
import { pauseMs, RETRY } from "../call/retry.ts";
import type { Client } from "../core/client.ts";
import { inDatabase, type ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";

/** How far the copy of a database has got. */
export interface CopyProgress {
  /** The bytes copied so far. It is 0 while a node prepares the copy, and can start over. */
  readonly bytes: number;
  readonly totalBytes: number;
}

/** Receives a file. */
export interface FileSink {
  /** Whether a part has failed. It may have been stored anyway, so no other part may follow. */
  readonly hasFailed: boolean;
  /**
   * Announces the approximate size of the file, before any costly work.
   * @throws BalsaError NO_SPACE if a node has no room for it
   */
  expect(bytes: number): Promise<void>;
  /**
   * Takes the parts in order. A part at offset 0 starts over. `bytes` is the size of the whole
   * file.
   */
  write(part: Uint8Array, offset: number, bytes: number): Promise<void>;
}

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
  /** See `CatalogChange`. It is called after `read`. */
  identity(): string | undefined;
  /** Whether the file is a copy of an untrusted database. It is called after `read`. */
  isUntrusted(): Promise<boolean>;
  read(sink: FileSink): Promise<void>;
}

export interface LoadTarget
  extends Pick<Load, "name" | "replace" | "isReadOnly" | "from">,
    Partial<Pick<Load, "identity">> {
  /**
   * Whether the database was untrusted at the point from which it is restored. It is called after
   * `read`.
   */
  wasUntrusted?(): boolean;
}

/** How long a step may wait, whatever its deadline, once the upload has taken that long itself. */
const PATIENCE_MS_MAX = 120_000;
const KEEPALIVE_MS = UPLOAD_IDLE_MS_MAX / 12;
const MIB = 1024 * 1024;
/** A smaller file is not worth asking every node for its free space. */
const CHECKED_BYTES_MIN = 16 * MIB;
/** How far an upload may run ahead of the archive, and so how much of it the log retains. */
const LOG_BYTES = 1024 * MIB;
const MARK_BYTES = 16 * MIB;
/** Parts in flight share round trips and syncs, but other writes queue behind them. */
const WINDOW_PARTS_MAX = 16;
/** The window grows while parts are stored within this time, and shrinks otherwise. */
const PART_MS_TARGET = 250;
const PART_MS_MAX = 10_000;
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
  { name, replace, isReadOnly, from = name, placed, identity, isUntrusted, read }: Load,
  options: ResolvedCallOptions,
): Promise<void> {
  const upload = new FileUpload(client, options, from, randomBytes(8).toString("hex"), name);
  try {
    await upload.begin();
    await read(upload);
    const verb = replace ? "replace" : "create";
    const untrusted = (await isUntrusted()) || undefined;
    const limits = { untrusted, readOnly: isReadOnly || undefined };
    await upload.load({ verb, name, placed, identity: identity(), ...limits }, PATIENCE_MS_MAX);
  } catch (error) {
    await upload.drop();
    throw error;
  }
}

interface StagedRow {
  readonly offset: number;
  readonly data: Uint8Array;
  readonly hash: string;
}

/**
 * A file in a staging database. A later version of the file must be divided in the same way, and
 * only its changed parts are sent. Call `drop` unless `load` succeeds.
 */
export class FileUpload implements FileSink {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;
  readonly #newName: () => string;
  #staging: string;
  /** The hash of each part that has been sent and not patched since, by its offset. */
  readonly #stored = new Map<number, string>();
  /** The parts in flight, oldest first. The client's session keeps them in order. */
  readonly #pending: Promise<{ readonly index: number; readonly bytes: number }>[] = [];
  #partBytes = 0;
  #window = 1;
  #digest = "";
  #bytes = 0;
  #sentBytes = 0;
  /** A log index for every MARK_BYTES that may not be archived yet, or null without an archive. */
  #marks: number[] | null = [];
  hasFailed = false;
  /** Called after each part that the cluster has stored. */
  onStored = async (): Promise<void> => {};
  readonly #beganMs = performance.now();
  #writtenMs = 0;
  #keepalive: NodeJS.Timeout | undefined;

  /** @param options the options of a call to main; `uploadName` describes the others */
  constructor(
    client: Client,
    options: ResolvedCallOptions,
    database: string,
    id: string,
    target?: string,
  ) {
    this.#client = client;
    this.#options = options;
    this.#newName = () => uploadName(database, Date.now(), id, target);
    this.#staging = this.#newName();
  }

  async begin(): Promise<void> {
    const create = encodeCatalogChange({ verb: "create", name: this.#staging });
    await this.#client.write(create, this.#options);
    await this.#run(
      `CREATE TABLE ${STAGING_TABLE} (position INTEGER NOT NULL, data BLOB NOT NULL)`,
    );
    let count = 0;
    const keepAlive = () => {
      if (performance.now() - this.#writtenMs < KEEPALIVE_MS) return;
      this.#run(`PRAGMA user_version = ${++count}`).catch(() => {});
    };
    this.#keepalive = setInterval(keepAlive, KEEPALIVE_MS).unref();
  }

  async expect(bytes: number): Promise<void> {
    if (bytes < CHECKED_BYTES_MIN) return;
    const ask = async () => (await this.#client.status(this.#options, { usage: true })).nodes;
    // A node reports the measurement that the previous request has started.
    await ask();
    await sleep(MEASURE_MS);
    // The staging database and the assembled file exist side by side.
    const needed = 2 * bytes + Math.min(bytes, LOG_BYTES);
    const { clusterId } = this.#client.options;
    for (const { status } of await ask()) {
      const free = status?.usage?.disk?.freeBytes ?? needed;
      if (free >= needed || (clusterId ?? status?.clusterId) !== status?.clusterId) continue;
      const [size, has, needs] = [bytes, free, needed].map((count) => Math.round(count / MIB));
      const message =
        `no space for a copy of ${size} MiB: node ${status?.id} has ${has} MiB free, ` +
        `and needs ${needs} MiB until the copy is complete. Free up space or enlarge its disk`;
      throw new BalsaError("NO_SPACE", message);
    }
  }

  async write(part: Uint8Array, offset: number, bytes: number): Promise<void> {
    this.#partBytes = Math.max(this.#partBytes, part.length);
    this.#bytes = bytes;
    const hash = hashPart(part);
    if (this.#stored.get(offset) === hash) return;
    await this.#append([{ offset, data: part, hash }]);
    this.#stored.set(offset, hash);
  }

  /** Overwrites or adds pages of equal size. `bytes` is the new size of the whole file. */
  async patch(pages: Uint8Array, offsets: readonly number[], bytes: number): Promise<void> {
    this.#bytes = bytes;
    const pageBytes = pages.length / offsets.length;
    const rows = offsets.map((offset, at) => {
      this.#stored.delete(offset - (offset % this.#partBytes));
      const data = pages.subarray(at * pageBytes, (at + 1) * pageBytes);
      return { offset, data, hash: hashPart(data) };
    });
    await this.#append(rows);
  }

  /** Sends the rows as one part, and waits until the window has room for another. */
  async #append(rows: readonly StagedRow[]): Promise<void> {
    try {
      if (this.#digest === "") await this.#prepare(this.#bytes);
      const sent = this.#send(rows);
      // `awaitParts` reports the failure, unless the upload is dropped first.
      sent.catch(() => {});
      this.#pending.push(sent);
      const { isBusy } = this.#client.routes.linkOf(this.#options);
      await this.awaitParts(isBusy ? 0 : this.#window - 1);
    } catch (error) {
      this.hasFailed = true;
      throw error;
    }
    for (const { offset, hash } of rows)
      this.#digest = nextUploadDigest(this.#digest, offset, hash);
  }

  async #send(rows: readonly StagedRow[]) {
    const sentMs = performance.now();
    const sql = `INSERT INTO ${STAGING_TABLE} VALUES ${rows.map(() => "(?, ?)")}`;
    const index = await this.#run(sql, ...rows.flatMap(({ offset, data }) => [offset, data]));
    const change = performance.now() - sentMs < PART_MS_TARGET ? 1 : -1;
    this.#window = Math.max(1, Math.min(this.#window + change, WINDOW_PARTS_MAX));
    return { index, bytes: rows.reduce((sum, { data }) => sum + data.length, 0) };
  }

  /** Waits until at most `left` parts are in flight. @throws the error of a part */
  async awaitParts(left = 0): Promise<void> {
    for (const sent of this.#pending.splice(0, this.#pending.length - left)) {
      const { index, bytes } = await sent;
      await this.#awaitArchive(index, bytes);
      await this.onStored();
    }
  }

  /** Slows the upload to the archive's rate, because the log retains only so much for it. */
  async #awaitArchive(index: number, bytes: number): Promise<void> {
    this.#sentBytes += bytes;
    if (this.#marks === null || this.#sentBytes < MARK_BYTES) return;
    this.#sentBytes = 0;
    if (this.#marks.push(index) * MARK_BYTES <= LOG_BYTES) return;
    const options = { ...this.#options, deadlineMs: PATIENCE_MS_MAX };
    await awaitSlowArchive(this.#client, this.#marks.shift() ?? 0, options).catch((error) => {
      if (error.code !== "REFUSED" && error.code !== "PERMISSION_DENIED") throw error;
      this.#marks = null;
    });
  }

  async #prepare(bytes: number): Promise<void> {
    // The check of an imported file blocks this thread, so the leader may have dropped the upload.
    if (performance.now() - this.#writtenMs > UPLOAD_IDLE_MS_MAX / 2) {
      await this.drop();
      this.#staging = this.#newName();
      await this.begin();
    }
    await this.expect(bytes);
  }

  /** Makes the nodes use the file for this change, and drop the staging database. */
  async load(change: CatalogChange, deadlineMsMin: number): Promise<void> {
    await this.awaitParts();
    const file = { staging: this.#staging, sha256: this.#digest, bytes: this.#bytes };
    const batch = encodeCatalogChange({ ...change, ...file });
    const options = {
      ...this.#options,
      deadlineMs: Math.max(this.#options.deadlineMs, deadlineMsMin),
    };
    // A leader that has not kept up with the parts assembles some more in each attempt.
    for (let before: string | undefined; ; ) {
      try {
        await this.#client.write(batch, options);
        return clearTimeout(this.#keepalive);
      } catch (error) {
        const waiting = error instanceof BalsaError ? error.facts["waitingParts"] : undefined;
        if (waiting === undefined || waiting === before) throw error;
        before = waiting;
      }
    }
  }

  /** Never rejects, because the leader drops the upload later if this fails. */
  async drop(): Promise<void> {
    clearTimeout(this.#keepalive);
    const drop = encodeCatalogChange({ verb: "drop", name: this.#staging });
    await this.#client.write(drop, { ...this.#options, signal: undefined }).catch(() => {});
  }

  /** @returns the log index of the write */
  async #run(sql: string, ...args: (number | Uint8Array)[]): Promise<number> {
    const patienceMs = Math.min(Math.round(performance.now() - this.#beganMs), PATIENCE_MS_MAX);
    // The link may have slowed down, so each part ahead of this write gets its own time.
    const aheadMs = this.#pending.length * PART_MS_MAX;
    const { index } = await new Statement(this.#client, sql, {
      ...this.#options,
      deadlineMs: Math.max(this.#options.deadlineMs, patienceMs + aheadMs),
      writeOptions: { database: this.#staging },
    }).run(...args);
    this.#writtenMs = performance.now();
    return index;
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
  /** The result of the last read into the same sink, and the receiver of the changes since. */
  readonly previous?: (ExportFacts & Pick<FileUpload, "patch">) | undefined;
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
  sink: Pick<FileSink, "hasFailed" | "write">,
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
        // The sink no longer has that version, so another attempt must read the whole file.
        since = undefined;
        if (changedBytes === undefined) await sink.write(part, offset, bytes);
        else await previous?.patch(part, offsets, bytes);
        offset += part.length;
        if (offset > furthest) [furthest, endMs] = [offset, performance.now() + deadlineMs];
        await onProgress({ bytes: offset, totalBytes: changedBytes ?? bytes });
      });
    } catch (error) {
      const isFinal = !(error instanceof BalsaError) || RETRY[error.code] === "never";
      if (isFinal || sink.hasFailed) throw error;
      if (hasPrepared && ++preparations <= PREPARATIONS_MAX) endMs = performance.now() + deadlineMs;
      if (performance.now() >= endMs) throw error;
      await sleep(pauseMs(performance.now() - beganMs));
    }
  }
}
