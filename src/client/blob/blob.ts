/** Implements `db.blob`, which streams values that are too large for one request. */

import { errorMonitor } from "node:events";
import { Readable } from "node:stream";
import { addCaller, currentFrames, traceCallers } from "../../model/caller-stack.ts";
import { BalsaError } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import type { Value } from "../../model/value.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import { onAbort } from "../call/on-abort.ts";
import { isWithoutTables, KEPT_SECONDS } from "../core/blob-tables.ts";
import type { Client } from "../core/client.ts";
import {
  type CallOptions,
  type ResolvedCallOptions,
  resolveCallOptions,
} from "../options/options.ts";
import { Statement } from "../statement/statement.ts";
import {
  type CallMethod,
  observe,
  observeIterator,
  shouldObserve,
} from "../tracking/diagnostics.ts";
import { execute } from "./blob-execute.ts";
import {
  type BlobListOptions,
  type BlobReadOptions,
  type BlobStreamOptions,
  type BlobWriteOptions,
  resolveBlobOptions,
} from "./blob-options.ts";
import { readContent, type StoredContent } from "./blob-reader.ts";
import { type BlobSource, closeSource, keepErrors } from "./blob-source.ts";
import { BLOB_COLUMNS } from "./blob-statements.ts";
import { sweep } from "./blob-sweep.ts";
import {
  cancelled,
  cleanUpAfter,
  type StagedBlob,
  stage,
  type WrittenBlob,
} from "./blob-upload.ts";

/** Identifies a blob by its name or by the `id` of its row, which is what a foreign key stores. */
export type BlobRef = string | { readonly id: number | bigint };

/** A blob's metadata, from its row in `db_blob`. */
export interface BlobInfo {
  readonly id: number;
  readonly name: string;
  /** Media type such as `image/png`, or null if none was given. */
  readonly type: string | null;
  /** Size in bytes. */
  readonly size: number;
  /** SHA-256 of the content, in hex. */
  readonly sha256: string;
  /** When the blob was written, in log time with a resolution of one second. */
  readonly writtenAt: Date;
}

const NAME_BYTES_MAX = 1024;
const TYPE_BYTES_MAX = 255;
/** Appended to a prefix to form an upper bound for all names that start with it. */
const LAST = "\u{10ffff}";

/** The databases in which each client is sweeping. */
const sweeping = new WeakMap<Client, Set<string | undefined>>();

/** The timers for the sweep that follows each client's latest change to a database's blobs. */
const sweepTimers = new WeakMap<Client, Map<string | undefined, NodeJS.Timeout>>();

/** Stores large values; see `Database.blob`. */
export class BlobStore {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  /** Use `db.blob` to get a `BlobStore`. @internal */
  constructor(client: Client, options: ResolvedCallOptions) {
    this.#client = client;
    this.#options = { ...options, integers: "auto", raw: false };
  }

  /**
   * Writes a blob of any size. Once it is fully stored, it becomes visible and replaces any
   * existing blob with the same name. About 2 MiB of the source is held in memory at a time.
   * `deadlineMs` applies to each step rather than to the whole upload.
   *
   * @throws BalsaError INVALID_ARGUMENT if the name is invalid or the source yields anything but
   *   bytes; CANCELLED if `signal` is aborted; NESTED_CALL inside `db.transaction` (see `stage`);
   *   or any code of `Statement.run`. The blob is not visible unless `outcome` indicates otherwise.
   * @throws any error that the source throws
   * @example
   * import { createReadStream } from "node:fs";
   *
   * const { id, sha256 } = await db.blob.write("maps/faro.png", createReadStream("faro.png"), {
   *   type: "image/png",
   * });
   */
  async write(
    name: string,
    source: BlobSource,
    options: BlobWriteOptions = {},
  ): Promise<WrittenBlob> {
    if (shouldObserve(this.#options)) {
      return await this.#observe("blob.write", (store) => store.write(name, source, options));
    }
    const written = await this.#upload(name, source, options, (staged) =>
      staged.publish().catch(async (error: unknown) => {
        await cleanUpAfter(error, staged.discard());
        throw error;
      }),
    );
    this.#sweepSoon();
    return written;
  }

  /**
   * Uploads a blob like `write`, but does not make it visible until you call `publish`.
   *
   * @throws the same errors as `write`
   * @example
   * const staged = await db.blob.stage("notes/faro.txt", Buffer.from("Capital of the Algarve"));
   * await db.transaction(async (tx) => {
   *   const blob = await staged.publish(tx);
   *   await tx.sql`UPDATE city SET notes = ${blob.id} WHERE id = ${id}`.run();
   * });
   */
  async stage(
    name: string,
    source: BlobSource,
    options: BlobWriteOptions = {},
  ): Promise<StagedBlob> {
    if (shouldObserve(this.#options)) {
      return await this.#observe("blob.stage", (store) => store.stage(name, source, options));
    }
    return this.#upload(name, source, options, async (staged) => staged);
  }

  async #upload<T>(
    name: string,
    source: BlobSource,
    options: BlobWriteOptions,
    finish: (staged: StagedBlob) => Promise<T>,
  ): Promise<T> {
    keepErrors(source);
    try {
      const given = resolveBlobOptions("blob.write", this.#options, options, ["type"]);
      const { type = null, call } = given;
      checkText("name", name, 1, NAME_BYTES_MAX);
      if (type !== null) checkText("type", type, 0, TYPE_BYTES_MAX);
      return await this.#client.operation(call, async (steps) => {
        return finish(await stage(this.#client, { terms: { name, type }, source }, steps));
      });
    } catch (error) {
      closeSource(source);
      throw error;
    }
  }

  /**
   * Returns a blob's metadata, or undefined if the blob does not exist.
   *
   * @throws BalsaError INVALID_ARGUMENT if `blob` or an option is invalid; DEADLINE_EXCEEDED if the
   *   cluster is unavailable
   * @example
   * const size = (await db.blob.stat("maps/faro.png"))?.size;
   */
  async stat(blob: BlobRef, options: CallOptions = {}): Promise<BlobInfo | undefined> {
    const call = resolveCallOptions(this.#options, options);
    const found = await observe(call, "blob.stat", [], (observed) => this.#find(blob, observed));
    return found === undefined ? undefined : infoOf(found);
  }

  /**
   * Reads a whole blob into memory, or returns undefined if it does not exist. Use
   * `createReadStream` for large blobs.
   *
   * @throws the same errors as `stat`, and BalsaError LIMIT_EXCEEDED if the blob is larger than
   *   `maxBytes` (default 64 MiB)
   * @example
   * const text = (await db.blob.read("notes/faro.txt"))?.toString();
   */
  async read(blob: BlobRef, options: BlobReadOptions = {}): Promise<Buffer | undefined> {
    if (shouldObserve(this.#options))
      return await this.#observe("blob.read", (store) => store.read(blob, options));
    const { call, maxBytes = this.#client.options.limits.resultBytes } = resolveBlobOptions(
      "blob.read",
      this.#options,
      options,
      ["maxBytes"],
    );
    return this.#client.operation(call, async (steps) => {
      const found = await this.#find(blob, steps);
      if (found === undefined) return undefined;
      if (found.size > maxBytes) throw tooLarge(found, maxBytes);
      const pieces: Buffer[] = [];
      const range = { stored: found, start: 0, end: found.size };
      for await (const piece of readContent(this.#client, range, steps)) pieces.push(piece);
      return Buffer.concat(pieces);
    });
  }

  /**
   * Returns a blob's content as a Node.js stream that reads up to 4 MiB ahead. `start` and `end`
   * are zero-based and inclusive, as in `fs.createReadStream`. The stream reads the version of the
   * blob that exists when it starts. If that version is removed, it stays readable for a minute.
   *
   * `deadlineMs` applies to each step.
   *
   * @throws BalsaError INVALID_ARGUMENT if `blob` or an option is invalid. The stream fails with
   *   NO_SUCH_BLOB if the blob does not exist or is no longer readable, and with CANCELLED if
   *   `signal` is aborted.
   * @example
   * import { createWriteStream } from "node:fs";
   * import { pipeline } from "node:stream/promises";
   *
   * await pipeline(db.blob.createReadStream("maps/faro.png"), createWriteStream("faro.png"));
   */
  createReadStream(blob: BlobRef, options: BlobStreamOptions = {}): Readable {
    const {
      call,
      start = 0,
      end,
    } = resolveBlobOptions("blob.createReadStream", this.#options, options, ["start", "end"]);
    if (end !== undefined && end < start) {
      const message = `option "end" must not be less than "start": ${end} < ${start}`;
      throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "end" } });
    }
    checkRef(blob);
    const operation = this.#client.beginOperation(call);
    const bytes = observeIterator(operation.steps, "blob.createReadStream", [], (steps) =>
      this.#bytes(blob, { start, end }, steps),
    );
    const stream = Readable.from(bytes, { objectMode: false }).once("close", operation.end);
    // Nothing awaits a stream, so its errors get the stack of this call.
    const frames = currentFrames();
    stream.once(errorMonitor, (error) => addCaller(error, frames));
    const { signal } = call;
    if (signal !== undefined) {
      const abort = (): unknown => stream.destroy(cancelled(signal.reason));
      if (signal.aborted) abort();
      else stream.once("close", onAbort(signal, abort));
    }
    return stream;
  }

  /**
   * Removes a blob, and returns false if it did not exist. Its data is retained for a minute for
   * current readers, and is then garbage-collected.
   *
   * @throws the same errors as `Statement.run`, including SqlError if a foreign key prevents the
   *   deletion
   * @example
   * const existed = await db.blob.delete("maps/faro.png");
   */
  async delete(blob: BlobRef, options: CallOptions = {}): Promise<boolean> {
    if (shouldObserve(this.#options))
      return await this.#observe("blob.delete", (store) => store.delete(blob, options));
    const call = resolveCallOptions(this.#options, options);
    const { where, arg } = checkRef(blob);
    const statement = { sql: `DELETE FROM db_blob WHERE ${where}`, args: [arg] };
    try {
      const { results } = await execute(this.#client, [statement], call);
      this.#sweepSoon();
      return results[0]?.changes === 1;
    } catch (error) {
      if (isWithoutTables(error)) return false;
      throw error;
    }
  }

  /**
   * Streams the metadata of all blobs, or of those whose names start with `prefix`, sorted by name.
   *
   * @throws the same errors as `Statement.iterate`
   * @example
   * for await (const { name, size } of db.blob.list({ prefix: "maps/" })) console.log(name, size);
   */
  list(options: BlobListOptions = {}): AsyncIterableIterator<BlobInfo> {
    return observeIterator(this.#options, "blob.list", [], (base) => this.#list(base, options));
  }

  async *#list(
    base: ResolvedCallOptions,
    options: BlobListOptions,
  ): AsyncIterableIterator<BlobInfo> {
    const { call, prefix = "" } = resolveBlobOptions("blob.list", base, options, ["prefix"]);
    checkText("prefix", prefix, 0, NAME_BYTES_MAX);
    const sql = `SELECT ${BLOB_COLUMNS} FROM db_blob WHERE name >= ? AND name < ? ORDER BY name`;
    const rows = new Statement<BlobRow>(this.#client, sql, call).iterate(prefix, prefix + LAST);
    try {
      for await (const row of rows) yield infoOf(row);
    } catch (error) {
      if (!isWithoutTables(error)) throw error;
    }
  }

  /**
   * Garbage-collects blobs that were removed more than a minute ago and uploads that stalled more
   * than an hour ago. Returns how many it removed. Every `write` and `delete` also starts a sweep
   * in the background, and another a minute later.
   *
   * @throws the same errors as `Statement.run`
   * @example
   * const collected = await db.blob.sweep();
   */
  async sweep(options: CallOptions = {}): Promise<number> {
    const call = resolveCallOptions(this.#options, options);
    return observe(call, "blob.sweep", [], (observed) =>
      this.#client.operation(observed, (steps) => sweep(this.#client, steps)),
    );
  }

  /**
   * Reports all operations that `run` performs on its store to diagnostics subscribers as a single
   * call.
   */
  #observe<T>(method: CallMethod, run: (store: BlobStore) => Promise<T>): Promise<T> {
    return observe(this.#options, method, [], (options) =>
      run(new BlobStore(this.#client, options)),
    );
  }

  /** Sweeps now, and again when the content that was just deleted or replaced has expired. */
  #sweepSoon(): void {
    const database = this.#options.writeOptions?.database;
    const timers = sweepTimers.get(this.#client) ?? new Map();
    clearTimeout(timers.get(database));
    const sweepAgain = () => {
      timers.delete(database);
      this.#startSweep();
    };
    const timer = setTimeout(sweepAgain, (KEPT_SECONDS + 2) * 1_000).unref();
    sweepTimers.set(this.#client, timers.set(database, timer));
    this.#startSweep();
  }

  /**
   * Starts a background sweep unless one is already running. If the sweep fails, the next one
   * finishes the job.
   */
  #startSweep(): void {
    const client = this.#client;
    const database = this.#options.writeOptions?.database;
    const databases = sweeping.get(client) ?? new Set();
    if (databases.has(database)) return;
    sweeping.set(client, databases.add(database));
    sweep(client, { ...this.#options, signal: undefined })
      .catch(() => 0)
      .finally(() => databases.delete(database));
  }

  async *#bytes(
    blob: BlobRef,
    range: { readonly start: number; readonly end: number | undefined },
    call: ResolvedCallOptions,
  ): AsyncGenerator<Buffer, void> {
    const stored = await this.#find(blob, call);
    if (stored === undefined) {
      const name = typeof blob === "string" ? `"${blob}"` : `with id ${blob.id}`;
      throw new BalsaError("NO_SUCH_BLOB", `there is no blob ${name}`);
    }
    const end = range.end === undefined ? stored.size : Math.min(stored.size, range.end + 1);
    yield* readContent(this.#client, { stored, start: range.start, end }, call);
  }

  async #find(blob: BlobRef, call: ResolvedCallOptions): Promise<BlobRow | undefined> {
    const { where, arg } = checkRef(blob);
    const sql = `SELECT ${BLOB_COLUMNS} FROM db_blob WHERE ${where}`;
    try {
      return await new Statement<BlobRow>(this.#client, sql, call).get(arg);
    } catch (error) {
      if (isWithoutTables(error)) return undefined;
      throw error;
    }
  }
}

traceCallers(BlobStore);

interface BlobRow extends StoredContent {
  readonly id: number;
  readonly type: string | null;
  readonly writtenAt: number;
}

function infoOf({ id, name, type, size, sha256, writtenAt }: BlobRow): BlobInfo {
  return { id, name, type, size, sha256, writtenAt: new Date(writtenAt * 1000) };
}

function checkRef(blob: BlobRef): { readonly where: string; readonly arg: Value } {
  if (typeof blob === "string") return { where: "name = ?", arg: blob };
  const id: unknown = typeof blob === "object" && blob !== null ? blob.id : undefined;
  if (typeof id === "bigint" || Number.isSafeInteger(id))
    return { where: "id = ?", arg: id as number };
  throw new BalsaError(
    "INVALID_ARGUMENT",
    "a blob must be identified by its name (a string) or by { id }",
  );
}

function checkText(option: string, text: unknown, min: number, max: number): void {
  const bytes = typeof text === "string" ? Buffer.byteLength(text) : -1;
  if (bytes >= min && bytes <= max) return;
  const actual = bytes < 0 ? typeof text : `${bytes} bytes`;
  const message = `a blob's ${option} must be a string of ${min} to ${max} bytes, not ${actual}`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option } });
}

function tooLarge({ name, size }: BlobRow, maxBytes: number): BalsaError {
  const advice = "use createReadStream(), or raise maxBytes";
  return limitExceeded("maxBytes", maxBytes, `blob "${name}" (${size} bytes)`, advice, { size });
}
