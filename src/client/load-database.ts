/**
 * Loads an SQLite file into a running cluster as a named database (docs/decisions/named-databases.md).
 *
 * The file is written to a hidden staging database with ordinary writes. One last write makes every node assemble it.
 */

import { createHash, randomBytes } from "node:crypto";
import { LOAD_BYTES_MAX, STAGING_PREFIX, STAGING_TABLE } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";
import { performance, sleep } from "../std/timers.ts";
import { encodeCatalogChange } from "../wire/catalog-codec.ts";
import type { CatalogChange } from "../wire/generated/messages.ts";
import { chooseSource, exportDatabase } from "./admin/database-export.ts";
import { routeTo } from "./admin/survey.ts";
import type { Client } from "./client.ts";
import { pauseMs, RETRY } from "./connection/retry.ts";
import type { ResolvedCallOptions } from "./options.ts";
import { Statement } from "./statement.ts";

/** Receives the parts of a file in order. A part at offset 0 starts over. `bytes` is the size of the whole file. */
export type PartSink = (part: Uint8Array, offset: number, bytes: number) => Promise<void>;

/** A file to load, and the database that receives it. */
export interface Load {
  readonly name: string;
  /** Whether the database exists, and gets the file's content instead of its own. */
  readonly replace: boolean;
  /** The names in the catalog, including those of staging databases. */
  readonly existing: readonly string[];
  read(sink: PartSink): Promise<void>;
}

/** The minimum deadline for copying or assembling a file, which takes seconds per GiB. */
const FILE_MS_MIN = 120_000;
/** A staging database of this age belongs to a client that died. */
const ABANDONED_MS = 86_400_000;

/** Uploads a file, and creates or replaces a database with it. @param options the options of a call to main */
export async function loadDatabase(
  client: Client,
  { name, replace, existing, read }: Load,
  options: ResolvedCallOptions,
): Promise<void> {
  const change = (given: CatalogChange, call = options) =>
    client.write(encodeCatalogChange(given), call);
  // If this fails, a later load drops the database.
  const drop = (staging: string) =>
    change({ verb: "drop", name: staging }, { ...options, signal: undefined }).catch(() => {});
  for (const other of existing) if (isAbandoned(other)) await drop(other);
  const staging = `${STAGING_PREFIX}${Date.now()}-${randomBytes(8).toString("hex")}`;
  const run = (sql: string, ...args: Uint8Array[]) =>
    new Statement(client, sql, { ...options, writeOptions: { database: staging } }).run(...args);
  await change({ verb: "create", name: staging });
  try {
    await run(`CREATE TABLE ${STAGING_TABLE} (data BLOB NOT NULL)`);
    let digest = createHash("sha256");
    await read(async (part, offset, bytes) => {
      checkLoadSize(bytes);
      if (offset === 0) {
        digest = createHash("sha256");
        await run(`DELETE FROM ${STAGING_TABLE}`);
      }
      digest.update(part);
      await run(`INSERT INTO ${STAGING_TABLE} VALUES (?)`, part);
    });
    const verb = replace ? "replace" : "create";
    const slow = { ...options, deadlineMs: Math.max(options.deadlineMs, FILE_MS_MIN) };
    await change({ verb, name, staging, sha256: digest.digest("hex") }, slow);
  } catch (error) {
    await drop(staging);
    throw error;
  }
}

/** @throws BalsaError LIMIT_EXCEEDED if a file is too large to load into a running cluster */
export function checkLoadSize(bytes: number): void {
  if (bytes <= LOAD_BYTES_MAX) return;
  const advice = "start a cluster from it instead, with balsa import";
  throw limitExceeded("loadBytes", LOAD_BYTES_MAX, `a file of ${bytes} bytes`, advice);
}

function isAbandoned(name: string): boolean {
  if (!name.startsWith(STAGING_PREFIX)) return false;
  return Date.now() - Number.parseInt(name.slice(STAGING_PREFIX.length), 10) > ABANDONED_MS;
}

/** Reads a database's current file from any node. If that node fails or is busy, it starts over until the deadline. */
export async function readFromCluster(
  client: Client,
  database: string,
  options: ResolvedCallOptions,
  sink: PartSink,
): Promise<void> {
  const { deadlineMs, signal = new AbortController().signal } = options;
  const { tls } = client.options;
  const request = { tls, database, stale: false, silenceMs: Math.max(deadlineMs, FILE_MS_MIN) };
  let endMs = performance.now() + deadlineMs;
  let furthest = 0;
  for (const beganMs = performance.now(); ; ) {
    let offset = 0;
    try {
      const { nodes } = await client.status(options);
      const source = chooseSource(nodes);
      if (source === undefined) throw new BalsaError("UNAVAILABLE", "no node can be copied");
      const call = { ...request, ...routeTo(nodes, source), signal };
      await exportDatabase(call, async (part, { bytes }) => {
        await sink(part, offset, bytes);
        offset += part.length;
        if (offset > furthest) [furthest, endMs] = [offset, performance.now() + deadlineMs];
      });
      return;
    } catch (error) {
      const isFinal = !(error instanceof BalsaError) || RETRY[error.code] === "never";
      if (isFinal || performance.now() >= endMs) throw error;
      await sleep(pauseMs(performance.now() - beganMs));
    }
  }
}
