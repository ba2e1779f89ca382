/**
 * Assembles the files that clients upload into staging databases, a few parts after each commit
 * (docs/decisions/databases.md#copies).
 *
 * Only the staging database is replicated. The assembled file is a cache of its rows, so a node
 * that lacks the file, for example after a snapshot, starts again from the first row.
 */

import {
  closeSync,
  constants,
  existsSync,
  openSync,
  readFileSync,
  rmSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { dirname } from "node:path";
import type { Database } from "better-sqlite3";
import { isUploadName, STAGING_TABLE, UPLOAD_IDLE_MS_MAX } from "../../../model/databases.ts";
import { PRIVATE_FILE, syncFileNow, syncPathNow } from "../../../std/files.ts";
import { hashPart, nextUploadDigest } from "../../../wire/catalog-codec.ts";
import type { CatalogRow } from "../../shared/tables/catalog.ts";

/** The most that one step writes and syncs. Every other request waits for a step. */
export const STEP_BYTES = 16 * 1024 * 1024;
/** A commit is followed by a step if this many parts are waiting, because each step syncs. */
export const STEP_PARTS_MIN = 32;

/** The last row that the file has on disk, and the digest of the rows up to it. */
interface Progress {
  readonly rowid: number;
  readonly digest: string;
}

const START: Progress = { rowid: 0, digest: "" };

/** The file that is assembled next to a staging database, and deleted with it. */
export class AssembledFile {
  readonly path: string;
  readonly #progressPath: string;
  readonly #staging: Database;

  constructor(staging: Database) {
    this.#staging = staging;
    this.path = `${staging.name}-assembled`;
    this.#progressPath = `${staging.name}-progress`;
  }

  /** The digest of the parts that have been written; see `nextUploadDigest`. */
  get digest(): string {
    return this.#progress().digest;
  }

  /** The number of parts that have not been written yet. */
  get waiting(): number {
    const last = this.#staging.prepare(`SELECT max(rowid) FROM main.${STAGING_TABLE}`).pluck();
    return Math.max(0, Number(last.get()) - this.#progress().rowid);
  }

  /** Runs a step if one is due. The entry that loads the file repeats a step that has failed. */
  advance(): void {
    try {
      if (this.waiting >= STEP_PARTS_MIN) this.step();
    } catch {}
  }

  /** Durably writes the next parts. Repeating them after a crash gives the same file. */
  step(): void {
    let { rowid, digest } = this.#progress();
    if (rowid === 0) this.discard();
    const parts = this.#staging
      .prepare<[number], [rowid: number, position: number, data: Buffer]>(
        `SELECT rowid, position, data FROM main.${STAGING_TABLE} WHERE rowid > ? ORDER BY rowid`,
      )
      .safeIntegers(false)
      .raw();
    const file = openSync(this.path, constants.O_WRONLY | constants.O_CREAT, PRIVATE_FILE);
    try {
      let bytes = 0;
      for (const [next, position, data] of parts.iterate(rowid)) {
        for (let done = 0; done < data.length; )
          done += writeSync(file, data, done, data.length - done, position + done);
        [rowid, digest] = [next, nextUploadDigest(digest, position, hashPart(data))];
        bytes += data.length;
        if (bytes >= STEP_BYTES) break;
      }
      syncFileNow(file);
    } finally {
      closeSync(file);
    }
    writeFileSync(this.#progressPath, JSON.stringify({ rowid, digest }), { mode: PRIVATE_FILE });
  }

  /** Durably forgets the progress, so that it never describes a later file. */
  discard(): void {
    if (!existsSync(this.#progressPath)) return;
    rmSync(this.#progressPath);
    syncPathNow(dirname(this.path));
  }

  /** The record is not synced. Losing it only repeats work. */
  #progress(): Progress {
    try {
      return existsSync(this.path) ? JSON.parse(readFileSync(this.#progressPath, "utf8")) : START;
    } catch {
      return START;
    }
  }
}

/** A longer interval between two checks means that the writer was too busy to accept parts. */
const INTERVAL_MS_MAX = 2_000;

/** Finds the uploads whose clients have stopped writing to them. */
export class IdleUploads {
  #known = new Map<number, { readonly index: number; readonly idleMs: number }>();
  #checkedAtMs = 0;

  /** Call it once a second. @returns the names of the uploads to drop */
  check(hidden: readonly CatalogRow[], nowMs: number): string[] {
    const passedMs = Math.min(nowMs - this.#checkedAtMs, INTERVAL_MS_MAX);
    const before = this.#known;
    [this.#known, this.#checkedAtMs] = [new Map(), nowMs];
    const idle: string[] = [];
    for (const { id, name, appliedIndex: index } of hidden) {
      const known = before.get(id);
      const idleMs = known?.index === index ? known.idleMs + passedMs : 0;
      this.#known.set(id, { index, idleMs });
      if (isUploadName(name) && idleMs >= UPLOAD_IDLE_MS_MAX) idle.push(name);
    }
    return idle;
  }
}
