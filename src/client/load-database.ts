/**
 * Loads an SQLite file into a running cluster as a named database
 * (docs/decisions/databases.md#one-log).
 *
 * The file is written to a hidden staging database with ordinary writes. One last write makes every
 * node assemble it.
 */

import { createHash, randomBytes } from "node:crypto";
import { LOAD_BYTES_MAX, STAGING_PREFIX, STAGING_TABLE } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";
import { performance, sleep } from "../std/timers.ts";
import { encodeCatalogChange, uploadName } from "../wire/catalog-codec.ts";
import type { CatalogChange } from "../wire/generated/messages.ts";
import { chooseSource, exportDatabase } from "./admin/database-export.ts";
import { routeTo } from "./admin/survey.ts";
import type { Client } from "./client.ts";
import { pauseMs, RETRY } from "./connection/retry.ts";
import type { ResolvedCallOptions } from "./options.ts";
import { Statement } from "./statement.ts";

/**
 * Receives the parts of a file in order. A part at offset 0 starts over. `bytes` is the size of the
 * whole file.
 */
export type PartSink = (part: Uint8Array, offset: number, bytes: number) => Promise<void>;

/** A file to load, and the database that receives it. */
export interface Load {
  readonly name: string;
  /** Whether the database exists, and gets the file's content instead of its own. */
  readonly replace: boolean;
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
  /** The names in the catalog, including those of staging databases. */
  readonly existing: readonly string[];
  read(sink: PartSink): Promise<void>;
}

export interface LoadTarget
  extends Pick<Load, "name" | "replace" | "from">,
    Partial<Pick<Load, "identity">> {
  /**
   * Whether the database was untrusted at the point from which it is restored. It is called after
   * `read`.
   */
  wasUntrusted?(): boolean;
}

/** The minimum deadline for copying or assembling a file, which takes seconds per GiB. */
const FILE_MS_MIN = 120_000;
/** A staging database of this age belongs to a client that died. */
const ABANDONED_MS = 86_400_000;

/**
 * Uploads a file, and creates or replaces a database with it.
 * @param options the options of a call to main
 */
export async function loadDatabase(
  client: Client,
  { name, replace, from = name, placed, identity, isUntrusted, existing, read }: Load,
  options: ResolvedCallOptions,
): Promise<void> {
  for (const other of existing) if (isAbandoned(other)) await dropStaging(client, other, options);
  const upload = new FileUpload(client, options, from, randomBytes(8).toString("hex"));
  try {
    await upload.begin();
    await upload.send(read);
    const verb = replace ? "replace" : "create";
    const untrusted = (await isUntrusted()) || undefined;
    await upload.load({ verb, name, placed, identity: identity(), untrusted }, FILE_MS_MIN);
  } catch (error) {
    await upload.drop();
    throw error;
  }
}

/** A file in a staging database. */
export class FileUpload {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;
  readonly #staging: string;
  /** The hash of each stored part, by its offset. */
  readonly #stored = new Map<number, string>();
  #digest = createHash("sha256");

  /** @param options the options of a call to main; `uploadName` describes the others */
  constructor(client: Client, options: ResolvedCallOptions, database: string, id: string) {
    this.#client = client;
    this.#options = options;
    this.#staging = uploadName(database, Date.now(), id);
  }

  async begin(): Promise<void> {
    await this.#client.write(
      encodeCatalogChange({ verb: "create", name: this.#staging }),
      this.#options,
    );
    await this.#run(
      `CREATE TABLE ${STAGING_TABLE} (position INTEGER PRIMARY KEY, data BLOB NOT NULL)`,
    );
  }

  /**
   * Stores the file. A later version of it must be divided in the same way, and only its changed
   * parts are sent.
   */
  async send(read: Load["read"]): Promise<void> {
    let size = 0;
    await read(async (part, offset, bytes) => {
      checkLoadSize(bytes);
      size = bytes;
      if (offset === 0) this.#digest = createHash("sha256");
      this.#digest.update(part);
      const hash = createHash("sha256").update(part).digest("hex");
      if (this.#stored.get(offset) === hash) return;
      // The write may take effect even if it fails.
      this.#stored.set(offset, "");
      await this.#run(`REPLACE INTO ${STAGING_TABLE} VALUES (?, ?)`, offset, part);
      this.#stored.set(offset, hash);
    });
    const surplus = [...this.#stored.keys()].filter((offset) => offset >= size);
    for (const offset of surplus) this.#stored.delete(offset);
    if (surplus.length > 0)
      await this.#run(`DELETE FROM ${STAGING_TABLE} WHERE position >= ?`, size);
  }

  /** Makes the nodes assemble the file for this change, and drop the staging database. */
  async load(change: CatalogChange, deadlineMsMin: number): Promise<void> {
    const batch = encodeCatalogChange({
      ...change,
      staging: this.#staging,
      sha256: this.#digest.digest("hex"),
    });
    await this.#client.write(batch, {
      ...this.#options,
      deadlineMs: Math.max(this.#options.deadlineMs, deadlineMsMin),
    });
  }

  drop(): Promise<void> {
    return dropStaging(this.#client, this.#staging, this.#options);
  }

  #run(sql: string, ...args: (number | Uint8Array)[]) {
    return new Statement(this.#client, sql, {
      ...this.#options,
      writeOptions: { database: this.#staging },
    }).run(...args);
  }
}

/** Never rejects, because a later load drops the database if this fails. */
async function dropStaging(
  client: Client,
  name: string,
  options: ResolvedCallOptions,
): Promise<void> {
  await client
    .write(encodeCatalogChange({ verb: "drop", name }), { ...options, signal: undefined })
    .catch(() => {});
}

/** @throws BalsaError LIMIT_EXCEEDED if a file is too large to load into a running cluster */
export function checkLoadSize(
  bytes: number,
  advice = "start a cluster from it instead, with balsa import",
): void {
  if (bytes <= LOAD_BYTES_MAX) return;
  throw limitExceeded("loadBytes", LOAD_BYTES_MAX, `a file of ${bytes} bytes`, advice);
}

function isAbandoned(name: string): boolean {
  if (!name.startsWith(STAGING_PREFIX)) return false;
  return Date.now() - Number.parseInt(name.slice(STAGING_PREFIX.length), 10) > ABANDONED_MS;
}

/**
 * Reads a database's current file from any node. If that node fails or is busy, it starts over
 * until the deadline.
 * @returns the id of that node
 */
export async function readFromCluster(
  client: Client,
  database: string,
  options: ResolvedCallOptions,
  sink: PartSink,
  preferredNode?: number,
): Promise<number> {
  const { deadlineMs, signal = new AbortController().signal } = options;
  const { tls, clusterId } = client.options;
  let preferred = preferredNode;
  const request = { tls, database, stale: false, silenceMs: Math.max(deadlineMs, FILE_MS_MIN) };
  let endMs = performance.now() + deadlineMs;
  let furthest = 0;
  for (const beganMs = performance.now(); ; ) {
    let offset = 0;
    try {
      const { nodes } = await client.status(options);
      const own = nodes.filter(
        ({ status }) => clusterId === undefined || status?.clusterId === clusterId,
      );
      const source = chooseSource(own, preferred) ?? chooseSource(own, undefined, request.database);
      preferred = undefined;
      if (source === undefined) throw new BalsaError("UNAVAILABLE", "no node can be copied");
      const call = { ...request, ...routeTo(nodes, source), signal };
      await exportDatabase(call, async (part, { bytes }) => {
        await sink(part, offset, bytes);
        offset += part.length;
        if (offset > furthest) [furthest, endMs] = [offset, performance.now() + deadlineMs];
      });
      return source.id;
    } catch (error) {
      const isFinal = !(error instanceof BalsaError) || RETRY[error.code] === "never";
      if (isFinal || performance.now() >= endMs) throw error;
      await sleep(pauseMs(performance.now() - beganMs));
    }
  }
}
