/**
 * Sends one file to a cluster (docs/decisions/databases.md#copies).
 *
 * One write creates a hidden staging database, and another publishes the file. In between, a large
 * file goes to the leader, which passes it on beside the log. A small one is written to the staging
 * database instead.
 */

import { LOGGED_FILE_BYTES_MAX, STAGING_TABLE, UPLOAD_IDLE_MS_MAX } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { clearTimeout, performance, setInterval, sleep } from "../../std/timers.ts";
import {
  encodeCatalogChange,
  hashPart,
  nextUploadDigest,
  uploadName,
} from "../../wire/catalog-codec.ts";
import type { CatalogChange, Image, UploadResponse } from "../../wire/generated/messages.ts";
import { encodeUploadRequest, INTERRUPTED, imageName, splitPages } from "../../wire/image-codec.ts";
import { routeTo } from "../admin/survey.ts";
import { pauseMs, RETRY } from "../call/retry.ts";
import { UploadCall } from "../connection/upload-call.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";

/** How far the copy of a database has got. */
export interface CopyProgress {
  /** The bytes copied so far. It is 0 while a node prepares the copy, and can start over. */
  readonly bytes: number;
  readonly totalBytes: number;
}

/** How long a step may wait, whatever its deadline. */
export const PATIENCE_MS_MAX = 120_000;
const KEEPALIVE_MS = UPLOAD_IDLE_MS_MAX / 12;
const SILENCE_MS = 15_000;
/** An attempt that has run this long has made progress, and renews the deadline this many times. */
const LONG_ATTEMPT_MS = 5_000;
const RENEWALS_MAX = 5;

/** Repeats an attempt whose upload was interrupted, until that has lasted for the deadline. */
export async function startingOver(
  { deadlineMs }: ResolvedCallOptions,
  attempt: () => Promise<void>,
): Promise<void> {
  for (let renewals = 0, sinceMs = 0; ; await sleep(pauseMs(performance.now() - sinceMs))) {
    const beganMs = performance.now();
    try {
      return await attempt();
    } catch (error) {
      if (!(error instanceof BalsaError) || error.facts["upload"] !== INTERRUPTED.upload)
        throw error;
      const nowMs = performance.now();
      const isRenewed = renewals === 0 || nowMs - beganMs >= LONG_ATTEMPT_MS;
      if (isRenewed && renewals++ < RENEWALS_MAX) sinceMs = nowMs;
      if (nowMs - sinceMs >= deadlineMs) throw error;
    }
  }
}

/** Call `begin` first, and `drop` unless `publish` succeeds. */
export class FileUpload {
  readonly client: Client;
  readonly #options: ResolvedCallOptions;
  readonly #staging: string;
  /** It is known once the staging database has been created. */
  #imageName = "";
  /** The digest of the parts that have been written to the staging database. */
  #sha256 = "";
  #call: UploadCall | null = null;
  /** The result of the transfer, once it is complete. */
  #image: Image | undefined;
  #bytes = 0;
  #keepalive: NodeJS.Timeout | undefined;
  /** Whether a part has failed, so that no other may follow. */
  hasFailed = false;
  readonly #beganMs = performance.now();
  readonly #abort = () => this.#call?.close();

  /** @param options the options of a call to main; `uploadName` describes the others */
  constructor(
    client: Client,
    options: ResolvedCallOptions,
    database: string,
    id: string,
    target?: string,
  ) {
    this.client = client;
    this.#options = options;
    this.#staging = uploadName(database, Date.now(), id, target);
  }

  async begin(): Promise<void> {
    const create = encodeCatalogChange({ verb: "create", name: this.#staging });
    const { index } = await this.client.write(create, this.#options);
    this.#imageName = imageName(index, this.#staging);
    let count = 0;
    const keepAlive = () => this.#run(`PRAGMA user_version = ${++count}`).catch(() => {});
    this.#keepalive = setInterval(keepAlive, KEEPALIVE_MS).unref();
    this.#options.signal?.addEventListener("abort", this.#abort);
  }

  /**
   * Adds or overwrites a part of the file. The first part decides which way all of them take.
   * @param offsets the positions of the equal pages of which `data` consists
   * @param bytes the size of the whole file
   */
  async write(data: Uint8Array, offsets: readonly number[], bytes: number): Promise<void> {
    this.#bytes = bytes;
    if (this.#call === null && (this.#sha256 !== "" || bytes <= LOGGED_FILE_BYTES_MAX))
      return this.#writeRows(splitPages(data, offsets));
    await this.#sending(async () => {
      const isFirst = this.#call === null;
      const call = this.#call ?? (await this.#open());
      if (isFirst) await call.send(encodeUploadRequest({ image: this.#imageName }));
      await call.send(encodeUploadRequest({ data, offsets }));
    });
  }

  /** Instead of `write`, makes the leader supply the current file of a database of this cluster. */
  fork(
    from: string,
    expectedBytes: number,
    onProgress: (progress: CopyProgress) => void,
  ): Promise<void> {
    return this.#sending(async () => {
      const call = await this.#open(({ doneBytes, totalBytes }) =>
        onProgress({ bytes: doneBytes, totalBytes: totalBytes || expectedBytes }),
      );
      const response = await call.request({ image: this.#imageName, from });
      [this.#image, this.#bytes] = [response?.image, response?.totalBytes ?? 0];
    });
  }

  /** Waits until the nodes and the archive have stored all parts that have been sent. */
  async awaitParts(): Promise<void> {
    await this.#sending(async () => this.#call?.request({ flush: true }));
  }

  /** Makes the nodes use the file for this change, and drop the staging database. */
  async publish(change: CatalogChange, deadlineMsMin: number): Promise<void> {
    const call = this.#call;
    const file =
      call === null ? { sha256: this.#sha256 } : await this.#sending(() => this.#finish(call));
    const batch = encodeCatalogChange({
      ...change,
      ...file,
      staging: this.#staging,
      bytes: this.#bytes,
    });
    const deadlineMs = Math.max(this.#options.deadlineMs, deadlineMsMin);
    await this.client.write(batch, { ...this.#options, deadlineMs });
    this.#stop();
  }

  /** Never rejects, because the leader drops the upload later if this fails. */
  async drop(): Promise<void> {
    this.#stop();
    const drop = encodeCatalogChange({ verb: "drop", name: this.#staging });
    await this.client.write(drop, { ...this.#options, signal: undefined }).catch(() => {});
  }

  #stop(): void {
    clearTimeout(this.#keepalive);
    this.#options.signal?.removeEventListener("abort", this.#abort);
    this.#call?.close();
  }

  async #open(onResponse = (_: UploadResponse) => {}): Promise<UploadCall> {
    const { tls, clusterId } = this.client.options;
    const { nodes } = await this.client.status(this.#options);
    // The client may reach only a follower, which then relays the call.
    const [via] = nodes
      .flatMap(({ status }) => (status !== null && status.leader !== 0 ? [status] : []))
      .filter((status) => status.clusterId === (clusterId ?? status.clusterId))
      .sort(
        (one, other) =>
          other.term - one.term || Number(other.role === "leader") - Number(one.role === "leader"),
      );
    if (via === undefined) throw new BalsaError("NO_LEADER", "the cluster has no leader");
    this.#call?.close();
    const [{ endpoint, cluster }, node] = [routeTo(nodes, via), via.leader];
    this.#call = new UploadCall({
      endpoint,
      node,
      cluster,
      tls,
      silenceMs: SILENCE_MS,
      onResponse,
    });
    if (this.#options.signal?.aborted === true) this.#abort();
    return this.#call;
  }

  async #finish(call: UploadCall): Promise<Pick<CatalogChange, "image">> {
    const image = this.#image ?? (await call.request({ bytes: this.#bytes }))?.image;
    if (image === undefined) throw new BalsaError("PROTOCOL", "the leader has not stored the file");
    return { image };
  }

  /** Runs a step of the transfer, and marks the errors after which it is worth starting over. */
  async #sending<T>(step: () => Promise<T>): Promise<T> {
    try {
      return await step();
    } catch (error) {
      this.hasFailed = true;
      if (!(error instanceof BalsaError)) throw error;
      const { code, message, facts } = error;
      if (RETRY[code] === "never" || code === "NO_SPACE") throw error;
      throw new BalsaError(code, message, { cause: error, facts: { ...facts, ...INTERRUPTED } });
    }
  }

  async #writeRows(rows: readonly [offset: number, data: Uint8Array][]): Promise<void> {
    try {
      if (this.#sha256 === "")
        await this.#run(
          `CREATE TABLE ${STAGING_TABLE} (position INTEGER NOT NULL, data BLOB NOT NULL)`,
        );
      await this.#run(
        `INSERT INTO ${STAGING_TABLE} VALUES ${rows.map(() => "(?, ?)")}`,
        ...rows.flat(),
      );
    } catch (error) {
      this.hasFailed = true;
      throw error;
    }
    for (const [offset, data] of rows)
      this.#sha256 = nextUploadDigest(this.#sha256, offset, hashPart(data));
  }

  /** A write may take as long as the upload so far, since the link may be slow. */
  async #run(sql: string, ...args: (number | Uint8Array)[]): Promise<void> {
    const patienceMs = Math.min(Math.round(performance.now() - this.#beganMs), PATIENCE_MS_MAX);
    await new Statement(this.client, sql, {
      ...this.#options,
      deadlineMs: Math.max(this.#options.deadlineMs, patienceMs),
      writeOptions: { database: this.#staging },
    }).run(...args);
  }
}
