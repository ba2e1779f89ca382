/**
 * Uploads a blob by creating a content record and writing a few chunks at a time; it is published
 * at the end. A failed upload is removed immediately or, if no leader can be reached, when it
 * expires.
 */

import { createHash, type Hash } from "node:crypto";
import { traceCallers } from "../../model/caller-stack.ts";
import { checkSameDatabase, databaseNameOf } from "../../model/databases.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import type { StatementResult } from "../../model/result.ts";
import type { StatementInput } from "../../model/statement.ts";
import type { Semaphore } from "../../std/semaphore.ts";
import { encodeBatch, encodeScript } from "../../wire/statement-codec.ts";
import { onAbort } from "../call/on-abort.ts";
import { BLOB_TABLES, isWithoutTables } from "../core/blob-tables.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { decodeResults } from "../statement/statement.ts";
import { observe } from "../tracking/diagnostics.ts";
import { type AnyTransaction, withTransaction } from "../transaction/any-transaction.ts";
import { execute } from "./blob-execute.ts";
import { type BlobSource, cut } from "./blob-source.ts";
import { BEGIN_CONTENT, DISCARD, PUBLISH, PUT_CHUNK, TOUCH_CONTENT } from "./blob-statements.ts";
import { remove, sweep } from "./blob-sweep.ts";
import { replaceOldView } from "./old-view.ts";

const CHUNK_BYTES = 256 * 1024;
/** Maximum number of chunks in flight per upload. */
const IN_FLIGHT_MAX = 4;
/** Size of a request, excluding its chunk. */
const REQUEST_BYTES = 4 * 1024;

export interface BlobTerms {
  readonly name: string;
  readonly type: string | null;
}

/** A stored blob, as returned by `db.blob.write` and `StagedBlob.publish`. */
export interface WrittenBlob {
  /** ID of the blob's row in `db_blob`. Replacing a blob keeps its ID. */
  readonly id: number;
  readonly name: string;
  /** Size in bytes. */
  readonly size: number;
  /** SHA-256 of the content, in hex. */
  readonly sha256: string;
  /**
   * Log index at which the blob became visible, for use as `atLeast` in session reads. It is 0
   * inside a transaction.
   */
  readonly index: number;
}

interface Content {
  readonly content: number;
  readonly size: number;
  readonly sha256: string;
  readonly chunkBytes: number;
}

/**
 * A blob that has been uploaded but is not visible yet. Call `publish` to make it visible,
 * optionally as part of a transaction, or `discard` to remove it. Otherwise, it expires after an
 * hour.
 */
export class StagedBlob {
  readonly name: string;
  /** Size in bytes. */
  readonly size: number;
  /** SHA-256 of the content, in hex. */
  readonly sha256: string;
  readonly #client: Client;
  readonly #terms: BlobTerms;
  readonly #content: Content;
  readonly #options: ResolvedCallOptions;

  /** Use `db.blob.stage` to create a `StagedBlob`. @internal */
  constructor(
    client: Client,
    of: { readonly terms: BlobTerms; readonly content: Content },
    options: ResolvedCallOptions,
  ) {
    this.#client = client;
    this.#terms = of.terms;
    this.#content = of.content;
    // Once `stage` has returned, `publish` and `discard` are reported as separate calls.
    this.#options =
      options.observed?.method === "blob.stage" ? { ...options, observed: undefined } : options;
    this.name = of.terms.name;
    this.size = of.content.size;
    this.sha256 = of.content.sha256;
  }

  /**
   * Makes the blob visible, replacing any existing blob with the same name. This happens
   * immediately or, if a transaction is given, when it commits. After a rollback, the blob can be
   * published again. The transaction can be an ORM's.
   *
   * @throws BalsaError NO_SUCH_BLOB if the blob has expired, or was already published or discarded;
   *   INVALID_ARGUMENT if `tx` is in another database; or any code of `Statement.run`. Without a
   *   transaction, `outcome` is `unknown` only if no leader can be reached.
   * @example
   * const staged = await db.blob.stage("notes/faro.txt", Buffer.from("Capital of the Algarve"));
   * const { id } = await staged.publish();
   */
  async publish(tx?: AnyTransaction): Promise<WrittenBlob> {
    const statement = { sql: PUBLISH, args: { ...this.#terms, ...this.#content } };
    if (tx === undefined) {
      return await observe(this.#options, "blob.publish", [], async (options) => {
        const { results, index } = await this.#publishAlone(statement, options);
        return this.#written(results, index);
      });
    }
    this.#client.checkOpen(this.#options);
    const results = await withTransaction(tx, async (own) => {
      // Another database may have different content with the same id.
      checkSameDatabase("the staged blob", databaseNameOf(this.#options), own.databaseName);
      return await own.batch([statement]);
    });
    return this.#written(results, 0);
  }

  /**
   * Removes the blob and its data, unless it has been published.
   *
   * @throws the same errors as `Statement.run`
   * @example
   * const staged = await db.blob.stage(name, new Blob(["draft"]));
   * if (staged.size > 1_000_000) await staged.discard();
   * else await staged.publish();
   */
  async discard(): Promise<void> {
    await observe(this.#options, "blob.discard", [], (options) =>
      discard(this.#client, this.#content.content, options),
    );
  }

  async #publishAlone(statement: StatementInput, options: ResolvedCallOptions) {
    try {
      return await execute(this.#client, [statement], options);
    } catch (error) {
      if (!(error instanceof BalsaError) || error.outcome !== "unknown") throw error;
      return this.#resolveOutcome(error);
    }
  }

  /**
   * Determines the outcome after a lost response. A successful discard proves that the blob was not
   * published.
   */
  async #resolveOutcome(cause: BalsaError): Promise<{ results: StatementResult[]; index: number }> {
    const { content } = this.#content;
    const find = { sql: "SELECT id FROM db_blob WHERE content = ?", args: [content] };
    const discarding = { sql: DISCARD, args: { content } };
    const patient = { ...this.#options, signal: undefined };
    const { results, index } = await execute(this.#client, [discarding, find], patient).catch(() =>
      Promise.reject(cause),
    );
    const [discarded, found] = results;
    if (discarded?.changes !== 1) {
      // The blob was published. Its row shows whether it has been replaced since then.
      if (found === undefined || found.rows.length === 0) throw cause;
      return { results: [found], index };
    }
    const { code, message, facts } = cause;
    const text = `${message}; it was not published and has been discarded`;
    throw new BalsaError(code, text, { outcome: "not-applied", facts, cause });
  }

  #written(results: readonly StatementResult[], index: number): WrittenBlob {
    const row = results[0]?.rows[0];
    // The caller's transaction may return rows as arrays.
    const id = row?.["id"] ?? row?.[0];
    if (id === undefined) throw gone(this.name);
    const { name, size, sha256 } = this;
    return { id: Number(id), name, size, sha256, index };
  }
}

traceCallers(StagedBlob);

/**
 * Uploads a blob's content without publishing it.
 * @throws any error from the source or from a write
 */
export async function stage(
  client: Client,
  { terms, source }: { readonly terms: BlobTerms; readonly source: BlobSource },
  options: ResolvedCallOptions,
): Promise<StagedBlob> {
  const upload = new Upload(client, terms.name, options);
  await upload.begin();
  const content = await upload.fill(source);
  return new StagedBlob(client, { terms, content }, options);
}

class Upload {
  readonly #client: Client;
  readonly #name: string;
  readonly #options: ResolvedCallOptions;
  readonly #chunkBytes: number;
  readonly #hash: Hash = createHash("sha256");
  /** Stops reading the source when the caller cancels or a chunk fails. */
  readonly #stop = new AbortController();
  readonly #inFlight = new Set<Promise<void>>();
  readonly #limits: readonly Semaphore[];
  #content = 0;
  #size = 0;

  constructor(client: Client, name: string, options: ResolvedCallOptions) {
    this.#client = client;
    this.#name = name;
    this.#options = options;
    this.#limits = client.blobChunks(options);
    const { valueBytes, requestBytes } = client.options.limits;
    const room = Math.min(valueBytes, requestBytes - REQUEST_BYTES);
    this.#chunkBytes = Math.max(1, Math.min(CHUNK_BYTES, room));
  }

  async begin(): Promise<void> {
    const statement = { sql: BEGIN_CONTENT };
    const begin = () => execute(this.#client, [statement], this.#options);
    const begun = await this.#withSweep(begin).catch(async (error) => {
      if (!(error instanceof SqlError) || !isWithoutTables(error)) throw error;
      const script = encodeScript(BLOB_TABLES, this.#client.requestLimits);
      await this.#client.write(script, this.#options);
      return begin();
    });
    this.#content = Number(begun.results[0]?.rows[0]?.["id"]);
    // This follows a write, so that an upload that may not write fails with that reason.
    await this.#withSweep(() => replaceOldView(this.#client, this.#options));
  }

  async fill(source: BlobSource): Promise<Content> {
    const { signal } = this.#options;
    const abort = (): void => this.#stop.abort(cancelled(signal?.reason));
    const forget = signal === undefined ? () => {} : onAbort(signal, abort);
    try {
      if (signal?.aborted === true) abort();
      await this.#send(source);
    } catch (error) {
      await cleanUpAfter(error, discard(this.#client, this.#content, this.#options));
      throw error;
    } finally {
      forget();
    }
    const sha256 = this.#hash.digest("hex");
    return { content: this.#content, size: this.#size, sha256, chunkBytes: this.#chunkBytes };
  }

  async #send(source: BlobSource): Promise<void> {
    let part = 0;
    for await (const data of cut(source, this.#chunkBytes, this.#stop.signal)) {
      for (const limit of this.#limits) await limit.acquire();
      this.#hash.update(data);
      this.#size += data.length;
      this.#put(part, data);
      part += 1;
      if (this.#inFlight.size >= IN_FLIGHT_MAX) await Promise.race(this.#inFlight);
    }
    await Promise.all(this.#inFlight);
    this.#stop.signal.throwIfAborted();
  }

  #put(part: number, data: Uint8Array): void {
    const written = this.#write(part, data)
      .catch((error: unknown) => this.#stop.abort(error))
      .finally(() => {
        this.#inFlight.delete(written);
        for (const limit of this.#limits) limit.release();
      });
    this.#inFlight.add(written);
  }

  async #write(part: number, data: Uint8Array): Promise<void> {
    const content = this.#content;
    const touch = { sql: TOUCH_CONTENT, args: { content } };
    const put = { sql: PUT_CHUNK, args: { content, part, data } };
    // Copies the bytes before the first await.
    const batch = encodeBatch([touch, put], this.#client.requestLimits);
    const terms = { ...this.#options, signal: this.#stop.signal };
    const write = () => this.#client.write(batch, terms);
    const response = await this.#withSweep(write).catch((error: unknown) => {
      // It is safe to write a chunk twice because the statement is idempotent.
      if (!(error instanceof BalsaError) || error.code !== "SESSION_EXPIRED") throw error;
      return write();
    });
    const [touched] = decodeResults(response, this.#options);
    if (touched?.changes !== 1) throw gone(this.#name);
  }

  /**
   * Retries a write once after a sweep if the database is full, since removed blobs may fill it.
   */
  async #withSweep<T>(write: () => Promise<T>): Promise<T> {
    try {
      return await write();
    } catch (error) {
      if (!isFull(error)) throw error;
      await sweep(this.#client, this.#options).catch(() => 0);
      return await write();
    }
  }
}

async function discard(
  client: Client,
  content: number,
  options: ResolvedCallOptions,
): Promise<void> {
  const patient = { ...options, signal: undefined };
  await execute(client, [{ sql: DISCARD, args: { content } }], patient);
  await remove(client, content, patient);
}

/**
 * Waits for the removal of a failed upload only if the next write needs its space. Other errors may
 * mean that no leader can be reached. If the removal fails, a sweep completes it.
 */
export async function cleanUpAfter(error: unknown, removal: Promise<void>): Promise<void> {
  const ended = removal.catch(() => {});
  if (isFull(error)) await ended;
}

function isFull(error: unknown): boolean {
  return error instanceof BalsaError && error.facts["limit"] === "maxBytes";
}

function gone(name: string): BalsaError {
  const message =
    `the content of "${name}" cannot be published: it was already discarded or published, ` +
    "its database was restored, or it expired after an hour without activity; write it again";
  return new BalsaError("NO_SUCH_BLOB", message, { facts: { name } });
}

export function cancelled(cause: unknown): BalsaError {
  return new BalsaError("CANCELLED", "the call was cancelled", { cause });
}
