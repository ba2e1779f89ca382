/**
 * Turns an image, or the rows of a staging database, into the file of a new database
 * (docs/decisions/databases.md#copies).
 *
 * Imports, forks, moves and rewinds all end here, on every node, when the entry that publishes the
 * file is applied.
 */

import { createHash } from "node:crypto";
import {
  closeSync,
  existsSync,
  ftruncateSync,
  openSync,
  readdirSync,
  statSync,
  writeSync,
} from "node:fs";
import { join } from "node:path";
import type { Database } from "better-sqlite3";
import { STAGING_TABLE } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import { NOT_RECEIVED } from "../../../model/quarantine.ts";
import { type ClusterSettings, DEFAULT_SETTINGS } from "../../../model/settings.ts";
import type { Configuration, LogIndex } from "../../../raft/entry.ts";
import { PRIVATE_FILE, syncFileNow } from "../../../std/files.ts";
import { hashPart, nextUploadDigest } from "../../../wire/catalog-codec.ts";
import type { CatalogChange } from "../../../wire/generated/messages.ts";
import { INTERRUPTED, imageTag, parseImageName } from "../../../wire/image-codec.ts";
import { resumeChecksums } from "../../shared/copies/checksum-files.ts";
import {
  dropOwnTables,
  type KeptSettings,
  pragmaSettingsOf,
  storeKeptSettings,
} from "../../shared/copies/export-database.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";
import { isMarked } from "../../shared/sqlite/page-checksums.ts";
import { type Catalog, imagePath, imagesDirectory } from "../../shared/tables/catalog.ts";
import { addOwnTables } from "../../shared/tables/meta-table.ts";

/** Only clients of earlier releases send so much through the log. It would hold the writer. */
const ROWS_BYTES_MAX = 64 * 1024 * 1024;

/**
 * Checks on the leader that a file may be published: this node and a majority have it on disk.
 * @param configuration null until the members change, so the upload has counted the same ones
 * @throws BalsaError
 */
export function checkImage(
  mainPath: string,
  { image, staging = "", bytes = 0 }: CatalogChange,
  configuration: Configuration | null,
): void {
  if (image === undefined) {
    if (bytes <= ROWS_BYTES_MAX) return;
    const message = "a file of this size must be sent beside the log: upgrade the client";
    throw new BalsaError("REFUSED", message);
  }
  if (parseImageName(image.name)?.tag !== imageTag(staging))
    throw new BalsaError("INVALID_ARGUMENT", "the image belongs to another staging database");
  const isHeld = (voters: readonly number[] = []) =>
    voters.length === 0 ||
    voters.filter((id) => image.holders.includes(id)).length > voters.length / 2;
  const hasMajority = isHeld(configuration?.voters) && isHeld(configuration?.outgoing);
  if (hasMajority && existsSync(imagePath(mainPath, image.name))) return;
  const who = hasMajority ? "the leader" : "a majority of the nodes";
  throw new BalsaError("REFUSED", `${who} has not received the file`, { facts: INTERRUPTED });
}

/** @throws BalsaError DATABASE_FROZEN if log time would run backward for a moved file */
export function requireEarlier(path: string, nowMs: number): void {
  const lastMs = withDatabaseFile(path, {}, (database) =>
    Number(database.prepare("SELECT time_ms FROM main.balsa_meta").pluck().get()),
  );
  if (lastMs <= nowMs) return;
  throw new BalsaError(
    "DATABASE_FROZEN",
    `the target's clock is ${lastMs - nowMs} ms behind the database's last write: run NTP`,
  );
}

/** @throws BalsaError REFUSED if a moved file has page checksums, which a member cannot update */
export function refuseChecksums(path: string): void {
  if (isMarked(path) !== true) return;
  const message =
    "the file has page checksums, which the members of release 0.4.0 cannot update: " +
    "finish the upgrade of this cluster first";
  throw new BalsaError("REFUSED", message);
}

/** Durably turns an image into a database, under its own name. It can be repeated. */
export function adoptImage(image: string, change: CatalogChange, allowsChecksums: boolean): void {
  if (!existsSync(image)) throw new Error(NOT_RECEIVED);
  if (allowsChecksums) resumeChecksums(image);
  adopt(image, change, DEFAULT_SETTINGS);
}

/**
 * Returns the paths of the images whose staging databases are gone. A node can receive an image
 * before it has applied the entry that creates its staging database.
 */
export function obsoleteImages(
  mainPath: string,
  catalog: Pick<Catalog, "hidden">,
  applied: LogIndex,
): string[] {
  const dir = imagesDirectory(mainPath);
  const names = statSync(dir, { throwIfNoEntry: false })?.isDirectory() ? readdirSync(dir) : [];
  const pending = names.length === 0 ? [] : catalog.hidden().map(({ name }) => imageTag(name));
  return names.flatMap((name) => {
    const image = parseImageName(name.split("-", 2).join("-"));
    const isObsolete = image !== null && image.index <= applied && !pending.includes(image.tag);
    return isObsolete ? [join(dir, name)] : [];
  });
}

/**
 * Durably writes the rows of a staging database to the database at `path`.
 * @throws BalsaError PROTOCOL if they do not match the change's digest
 */
export function loadRows(
  staging: Database,
  path: string,
  change: CatalogChange,
  allowsChecksums: boolean,
): void {
  // The rows of 0.2.0 have no positions, and its digest is that of the file.
  const isSequential = change.bytes === undefined;
  const parts = staging
    .prepare<[], [position: number | null, data: Buffer]>(
      `SELECT ${isSequential ? "NULL" : "position"}, data FROM main.${STAGING_TABLE} ORDER BY rowid`,
    )
    .safeIntegers(false)
    .raw();
  const ofFile = createHash("sha256");
  let [ofRows, end] = ["", 0];
  const file = openSync(path, "wx", PRIVATE_FILE);
  try {
    for (const [position, data] of parts.iterate()) {
      const start = position ?? end;
      for (let done = 0; done < data.length; )
        done += writeSync(file, data, done, data.length - done, start + done);
      end = Math.max(end, start + data.length);
      if (isSequential) ofFile.update(data);
      else ofRows = nextUploadDigest(ofRows, start, hashPart(data));
    }
    const { bytes = end, sha256 } = change;
    if (end < bytes || (isSequential ? ofFile.digest("hex") : ofRows) !== sha256)
      throw new BalsaError("PROTOCOL", "the uploaded file does not match its digest");
    ftruncateSync(file, bytes);
    syncFileNow(file);
  } finally {
    closeSync(file);
  }
  if (allowsChecksums) resumeChecksums(path);
  adopt(path, change, null);
}

/**
 * Durably detaches a file from any earlier log. It is atomic, and can be repeated.
 *
 * A moved file keeps its sessions, so that retries remain duplicates. Any other keeps only its
 * pragma settings: its sessions would make late retries for the original look like duplicates.
 *
 * @param defaults the settings for a plain file. With null, a repetition would store other ones
 */
function adopt(path: string, change: CatalogChange, defaults: ClusterSettings | null): void {
  const { move, staging = "", sha256 = "" } = change;
  withDatabaseFile(path, {}, (database) => {
    database.pragma("synchronous = EXTRA");
    database.pragma("journal_mode = DELETE");
    if (move !== undefined) {
      const reset = "applied_index = 0, applied_term = 0, origin_index = 0, settled = NULL";
      return void database.exec(`UPDATE main.balsa_meta SET ${reset}`);
    }
    const settings: KeptSettings | null = pragmaSettingsOf(database) ?? defaults;
    // Unlike the old feed's end, this origin stays the same in a repetition.
    const feed = settings?.feed && { feed: { ...settings.feed, origin: staging + sha256 } };
    database.transaction(() => {
      dropOwnTables(database);
      addOwnTables(database, { index: 0, term: 0 });
      if (settings !== null) storeKeptSettings(database, { ...settings, ...feed });
    })();
  });
}
