/**
 * Enforces a database's limits on the writes that a leader executes
 * (docs/decisions/databases.md#limits).
 */

import type { Database } from "better-sqlite3";
import { type DatabaseLimits, NO_LIMITS } from "../../../model/database-limits.ts";
import { databaseOfUser } from "../../../model/database-tokens.ts";
import { BalsaError } from "../../../model/errors.ts";
import { limitExceeded } from "../../../model/limits.ts";
import { ANONYMOUS } from "../../../model/users.ts";
import { fileLimits, journalTooLarge } from "../../shared/sqlite/file-limits.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";
import { addsNoData, removesData } from "../../shared/statement/statement-rules.ts";
import type { RequestStep } from "./request-steps.ts";
import type { SpaceGuard } from "./space-guard.ts";

const MIB = 1024 * 1024;
const UNLIMITED = Number.POSITIVE_INFINITY;
/** The part of a database's room that its tokens may fill if it has no `maxBytes`. */
const TOKEN_PART = 1 / 4;
const TOKEN_BYTES_MIN = 8 * MIB;
/**
 * The part that a token's statement may fill with the WAL, and again with its statement journal.
 */
const JOURNAL_PART = 1 / 8;
const JOURNAL_BYTES_MIN = 16 * MIB;
/** A deletion gets this many times as much, which is a little more than the whole database. */
const DELETION_JOURNALS = 2.25;
/** Closer to the limit, each write runs in a savepoint, so that rejecting it is cheap. */
const AMPLE_BYTES = 2 * MIB;
/**
 * Deletions may grow a database to this multiple of its size, plus 1 MiB, as a full-text index or
 * an audit trigger does.
 */
const DELETION_GROWTH = 2;
/** A larger result counts as data, because its session stores it in the database. */
const SMALL_RESULT_BYTES = 256;
/**
 * The limit on a schema that a token extends. Opening a database parses its schema, which cannot be
 * interrupted.
 */
const SCHEMA_BYTES_MAX = MIB / 2;
/**
 * A token cannot write beyond this WAL size on any disk, because all databases wait for its
 * checkpoint.
 */
const WAL_BYTES_MAX = 256 * MIB;

/**
 * The kinds of statement in a request, which decide what it may do to a database beyond its size
 * limit.
 */
export interface WriteKinds {
  readonly deletes: boolean;
  readonly inserts: boolean;
  /** Whether any growth is a side effect of removing data. */
  readonly isRemoval: boolean;
}

const DELETION: WriteKinds = { deletes: true, inserts: false, isRemoval: true };
export const INSERTION: WriteKinds = { deletes: false, inserts: true, isRemoval: false };

export function writeKindsOf(steps: readonly RequestStep[], facts: SchemaFacts): WriteKinds {
  let [deletes, inserts, updates] = [false, false, false];
  for (const { classified } of steps) {
    const { verb, insertTarget } = classified.shape;
    if (removesData(classified, facts)) deletes = true;
    else if (addsNoData(classified)) continue;
    else if (insertTarget !== null || verb === "create") inserts = true;
    else updates = true;
  }
  // FTS5 writes the deletion's entries later, so they cannot be told from the growth of an update.
  const mayUpdate = deletes && facts.fts5Tables.length > 0;
  return { deletes, inserts, isRemoval: !inserts && (!updates || mayUpdate) };
}

export class Quota {
  /**
   * Whether the current step will be repeated after a commit. Its rejection must then end the
   * transaction.
   */
  isEarly = false;
  /**
   * Whether the current request or transaction is from the database's token, and has changed the
   * schema.
   */
  hasTokenChangedSchema = false;
  readonly #space: Pick<SpaceGuard, "usedBytes" | "room">;
  #limits = NO_LIMITS;
  #isToken = false;
  /**
   * Whether the limits of the database's tokens apply. In an untrusted database, they apply to all
   * users.
   */
  #isTenant = false;
  #maxBytes = UNLIMITED;
  #journalBytes = UNLIMITED;
  /**
   * Whether commits, which have no limit, have grown the WAL far beyond `#journalBytes` while a
   * read has pinned it.
   */
  #isWalFull = false;
  /** The size at the last measurement, or null if a write without a limit has followed it. */
  #usedBytes: number | null = null;
  /** The smallest size before a deletion since the database was last within its limit. */
  #oversizeBytes = UNLIMITED;
  /**
   * The size before the first deletion of the current request or transaction, or null if it has
   * none.
   */
  #beforeDeletionBytes: number | null = null;
  /** The large results since the last commit. */
  #resultBytes = 0;

  constructor(space: Pick<SpaceGuard, "usedBytes" | "room">) {
    this.#space = space;
  }

  /** Sets the limits for the next job. */
  set(limits: DatabaseLimits, user: string): void {
    this.isEarly = false;
    this.#limits = limits;
    this.#isToken = databaseOfUser(user) !== null;
    this.#isTenant = this.#isToken || limits.untrusted === true;
    this.#maxBytes = limits.maxBytes ?? this.#tokenShare(TOKEN_PART, TOKEN_BYTES_MIN);
    this.#journalBytes = this.#tokenShare(JOURNAL_PART, JOURNAL_BYTES_MIN);
    this.#isWalFull =
      this.#isTenant &&
      this.#space.room().walBytes > Math.min(1.5 * this.#journalBytes, WAL_BYTES_MAX);
    if (this.#maxBytes !== UNLIMITED) return;
    this.#usedBytes = null;
    this.#oversizeBytes = UNLIMITED;
  }

  /** Called before a request or transaction, but not before its further steps. */
  startWrite(): void {
    this.hasTokenChangedSchema = false;
    this.#beforeDeletionBytes = null;
  }

  /** Removes the limits, before writes that have been accepted already. */
  clear(): void {
    this.set(NO_LIMITS, ANONYMOUS);
  }

  transactionEnded(): void {
    this.#resultBytes = 0;
  }

  /** Whether a small write is sure to be accepted. */
  isAmple(): boolean {
    if (this.#limits.readOnly === true || this.#isWalFull) return false;
    return !this.isNearLimit();
  }

  isNearLimit(): boolean {
    if (this.#maxBytes === UNLIMITED) return false;
    this.#usedBytes ??= this.#measure();
    return this.#usedBytes + AMPLE_BYTES > this.#maxBytes;
  }

  /**
   * Bounds a request's files until `fileLimits.lift`. Statements on the fast path use no temporary
   * files.
   */
  limitFiles(isFast: boolean, onlyDeletes = false): void {
    if (this.#isTenant)
      fileLimits.impose("token", this.#journalBytes * (onlyDeletes ? DELETION_JOURNALS : 1));
    else if (!isFast) fileLimits.impose("write");
  }

  /** Called before a request that runs in a savepoint. */
  begin(): void {
    if (this.#maxBytes !== UNLIMITED) this.#usedBytes = this.#measure();
  }

  /** Called before a statement that writes. @throws BalsaError */
  requireWritable(): void {
    if (this.#isWalFull) throw journalTooLarge(Math.min(this.#journalBytes, WAL_BYTES_MAX));
    if (this.#limits.readOnly !== true) return;
    const message =
      "the database is read-only: an administrator can allow writes with balsa database limit NAME --read-only off";
    throw new BalsaError("REFUSED", message, { facts: { limit: "readOnly" } });
  }

  /** Called after a write. @throws BalsaError LIMIT_EXCEEDED; the caller undoes the write */
  check(kinds: WriteKinds, resultBytes: number): void {
    const max = this.#maxBytes;
    if (max === UNLIMITED) return;
    const stored = resultBytes > SMALL_RESULT_BYTES ? resultBytes : 0;
    const [before, used] = [this.#usedBytes ?? 0, this.#measure() + stored];
    this.#usedBytes = used;
    if (kinds.deletes) this.#beforeDeletionBytes ??= before;
    if (used <= max) this.#oversizeBytes = UNLIMITED;
    else if (used > this.#oversizeMax(kinds, before)) throw this.#tooLarge(kinds);
    this.#resultBytes += stored;
  }

  /** Returns the size that a write may leave, if that is beyond the limit. */
  #oversizeMax({ inserts, isRemoval }: WriteKinds, before: number): number {
    if (isRemoval) {
      this.#oversizeBytes = Math.min(this.#oversizeBytes, Math.max(before, this.#maxBytes));
      return Math.max(before, DELETION_GROWTH * this.#oversizeBytes + MIB);
    }
    if (this.#beforeDeletionBytes !== null) return Math.max(before, this.#beforeDeletionBytes);
    // An insert is refused even if it happens to fit into a page.
    return inserts ? before - 1 : before;
  }

  /**
   * Like `check`, for the result of a whole transaction, which can include the rows of its queries.
   */
  checkResult(bytes: number): void {
    if (bytes <= SMALL_RESULT_BYTES) return;
    this.begin();
    this.check(DELETION, bytes);
  }

  /**
   * Called before a schema change.
   * @returns the check for afterward, which throws BalsaError LIMIT_EXCEEDED
   */
  beforeSchemaChange(database: Database, isAnalyze = false): () => void {
    if (!this.#isToken) return () => {};
    const version = () => database.pragma("main.schema_version", { simple: true });
    const [before, versionBefore] = [schemaBytes(database), version()];
    return () => {
      this.hasTokenChangedSchema ||= !isAnalyze && version() !== versionBefore;
      if (schemaBytes(database) <= Math.max(before, SCHEMA_BYTES_MAX)) return;
      const advice =
        "DROP what you do not need, or run the statement as a user instead of the database's token";
      throw limitExceeded(
        "schemaBytes",
        SCHEMA_BYTES_MAX,
        "the schema with its statistics",
        advice,
      );
    };
  }

  #tooLarge({ isRemoval }: WriteKinds): BalsaError {
    const origin =
      this.#limits.maxBytes === undefined
        ? "by default, a tenant's database may fill a quarter of the available disk space: "
        : "";
    const fix = isRemoval
      ? "this deletion adds more than it removes: leave out RETURNING, DROP the trigger that adds data or the table itself"
      : "DELETE or DROP data, shrink any full-text table f with INSERT INTO f(f) VALUES ('optimize')";
    const advice = `${origin}${fix}, or ask an administrator to run balsa database limit NAME --max-bytes SIZE`;
    return limitExceeded("maxBytes", this.#maxBytes, "with this write, the database", advice);
  }

  #measure(): number {
    return this.#space.usedBytes() + this.#resultBytes;
  }

  #tokenShare(part: number, bytesMin: number): number {
    if (!this.#isTenant) return UNLIMITED;
    return Math.max(bytesMin, Math.floor((this.#space.room().bytes * part) / MIB) * MIB);
  }
}

/**
 * The samples of ANALYZE are loaded with the schema, but count less because they are not parsed.
 */
function schemaBytes(database: Database): number {
  const number = (sql: string) => Number(database.prepare(sql).pluck().get());
  const hasSamples =
    number("SELECT count(*) FROM main.sqlite_schema WHERE name = 'sqlite_stat4'") > 0;
  const samples = hasSamples ? number("SELECT total(length(sample)) FROM main.sqlite_stat4") : 0;
  return number("SELECT total(max(octet_length(sql), 200)) FROM main.sqlite_schema") + samples / 32;
}
