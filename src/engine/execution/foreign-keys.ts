/**
 * Foreign keys of a request or transaction: turns them off or defers them where it asks for that, and checks them at its end.
 *
 * `PRAGMA foreign_keys = OFF` in a script or batch applies to that request only, which must leave no new orphans. A connection
 * that has them off sends that with each request, and nothing is checked. See docs/decisions/connections.md.
 */

import type { Database, Statement } from "better-sqlite3";
import type { ConnectionKeys, ConnectionState } from "../../model/connection.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import type { ClusterSettings, Setting } from "../../model/settings.ts";

const FOR_A_REQUEST =
  "send it in one script or batch with the statements that need it: it applies to that request, and the keys are " +
  "checked at its end; DROP TABLE does not need it, because it keeps the rows that refer to the table";

/**
 * SQLite counts violated deferred keys, but does not expose the count. When a table with a deferred key is dropped while the
 * count is not 0, SQLite first deletes the table's rows; total_changes() shows whether it did.
 */
const PROBE = `
  SAVEPOINT balsa_probe;
  CREATE TEMP TABLE balsa_parent(id INTEGER PRIMARY KEY);
  CREATE TEMP TABLE balsa_child(
    parent INTEGER REFERENCES balsa_parent(id) DEFERRABLE INITIALLY DEFERRED
  );
  INSERT INTO temp.balsa_parent VALUES (1);
  INSERT INTO temp.balsa_child VALUES (1);
`;

/** A setting that a PRAGMA of the request changes. */
interface RequestedSwitch extends Setting {
  readonly statementIndex: number;
}

/** The settings of the writer's connection. */
export interface KeySettings {
  readonly current: ClusterSettings;
  /** The current request runs in a transaction of its own, with foreign keys off. */
  readonly areKeysSuspended: boolean;
  /** Changes with each pragma after which SQLite compiles statements differently. */
  readonly epoch: number;
}

export class ForeignKeys {
  /** The user of the request that the leader executes; null on a follower, which relies on the leader's decisions. */
  user: string | null = null;
  readonly #database: Database;
  readonly #settings: KeySettings;
  readonly #totalChanges: Statement<unknown[], bigint>;
  #isDeferring = false;
  #deferrals = 0;
  /** A key may be violated until COMMIT, even if it is not deferred any more. */
  #wasDeferrable = false;
  #hasUncounted = false;
  #hasWritten = false;
  /** Null: orphans are not counted at the end. */
  #violationsBefore: Violations | null = null;

  constructor(database: Database, settings: KeySettings) {
    this.#database = database;
    this.#settings = settings;
    this.#totalChanges = database.prepare<unknown[], bigint>("SELECT total_changes()").pluck(true);
  }

  /** SQLite enforces them at the moment. */
  get areOn(): boolean {
    return this.#settings.current.foreignKeys && !this.#settings.areKeysSuspended;
  }

  get isDeferring(): boolean {
    return this.#isDeferring;
  }

  /** Changes whenever SQLite may compile a statement differently for the same schema. */
  get epoch(): number {
    return this.#settings.epoch + this.#deferrals;
  }

  /** At the beginning of a request or transaction. `check` and `defer(false)` follow at its end. */
  begin(): void {
    this.#wasDeferrable = false;
    this.#hasUncounted = false;
    this.#hasWritten = false;
    this.#violationsBefore = null;
  }

  /** Before a request, and before each step of a transaction. `isMixed`: a script turns the keys off for a part of it. */
  beginStep(connection: ConnectionState | undefined, isMixed: boolean): void {
    const { areKeysSuspended, current } = this.#settings;
    if (!(areKeysSuspended || isMixed) || !current.foreignKeys || connection?.keys === "off")
      return;
    this.#violationsBefore ??= countViolations(this.#database);
  }

  /** DROP TABLE has left rows without a parent, which SQLite has not counted. It still counts down when they get a parent. */
  noteUncounted(): void {
    this.#hasUncounted = true;
  }

  /** Before an INSERT, UPDATE or DELETE. */
  noteWrite(): void {
    this.#hasWritten = true;
  }

  /** The schema has deferrable keys. */
  noteDeferrable(): void {
    this.#wasDeferrable = true;
  }

  /** `PRAGMA defer_foreign_keys`. OFF resets SQLite's count of violations, so call it before the rollback that restores that. */
  defer(isOn: boolean): void {
    if (isOn === this.#isDeferring) return;
    this.#isDeferring = isOn;
    this.#wasDeferrable = true;
    this.#deferrals += 1;
    this.#database.exec(`PRAGMA defer_foreign_keys = ${isOn ? "ON" : "OFF"}`);
  }

  /** Whether SQLite's keys are on, but no ON DELETE or ON UPDATE may change a row, because those of the caller may be off. */
  forbidsActions(keys: ConnectionKeys): boolean {
    if (keys !== "unknown" || this.user === null || !this.areOn) return false;
    return this.#settings.current.libsqlKeysOff?.includes(this.user) === true;
  }

  /**
   * Whether the request must be executed again with foreign keys off. `where`: the pragmas are its only statement, some of
   * several, or in a transaction.
   *
   * @throws BalsaError REFUSED, with an alternative, for a pragma that cannot take effect
   */
  mustSuspend(
    switches: readonly RequestedSwitch[],
    where: "alone" | "request" | "transaction",
  ): boolean {
    let isOff = false;
    for (const requested of switches) {
      const { name, value } = requested;
      if (name === "defer_foreign_keys") continue;
      if (name === "foreign_keys") {
        // In a transaction it has no effect, as in SQLite.
        if (where === "transaction" || this.#settings.areKeysSuspended) continue;
        isOff ||= where === "request" && value === "off";
        if (isOff) continue;
      }
      if (value !== this.#current(name)) throw clusterWide(requested);
    }
    return isOff && this.areOn;
  }

  #current(name: string): string {
    return this.#database.pragma(name, { simple: true }) ? "on" : "off";
  }

  /**
   * At the end of a transaction, before its COMMIT. `deferrable`: the schema has deferrable keys.
   *
   * @throws SqlError if a key is violated that SQLite has not checked yet.
   */
  check(deferrable: boolean): void {
    // Only where needed: the probe changes the schema, which is slow.
    if (deferrable || this.#wasDeferrable) this.#checkDeferred();
    const before = this.#violationsBefore;
    if (before !== null) demandNoMore(before, countViolations(this.#database));
  }

  #checkDeferred(): void {
    this.#database.exec(PROBE);
    const before = this.#totalChanges.get();
    this.#database.exec("DROP TABLE temp.balsa_child");
    const after = this.#totalChanges.get();
    this.#database.exec("ROLLBACK TO balsa_probe; RELEASE balsa_probe");
    if (this.#hasUncounted && this.#hasWritten) this.#checkUncounted(after !== before);
    else if (after !== before) {
      throw new SqlError("SQLITE_CONSTRAINT_FOREIGNKEY", "FOREIGN KEY constraint failed");
    }
  }

  /** SQLite's count may be wrong, so the rows decide. But SQLite commits only if the count is 0. */
  #checkUncounted(isCounted: boolean): void {
    const advice =
      "drop or rebuild the table in a transaction of its own, or in one script with PRAGMA foreign_keys = OFF";
    const violations = [...countViolations(this.#database, HAS_PARENT_TABLE)];
    const [table] = violations.find(([, count]) => count > 0) ?? [];
    if (table !== undefined) {
      const message = `FOREIGN KEY constraint failed: rows of ${table} have no parent; if that is intended, ${advice}`;
      throw new SqlError("SQLITE_CONSTRAINT_FOREIGNKEY", message);
    }
    if (!isCounted) return;
    const why = "a deferred foreign key was violated in a transaction that drops a parent table";
    throw new BalsaError("REFUSED", `${why}, so it cannot be checked: ${advice}`);
  }
}

const HAS_PARENT_TABLE = "parent COLLATE NOCASE IN (SELECT name FROM main.sqlite_schema)";

/** Rows without a parent, by table. */
type Violations = ReadonlyMap<string, number>;

/** A table whose key does not fit its parent's columns counts as one row: SQLite cannot check it. */
function countViolations(database: Database, where = "1"): Violations {
  const tables = database
    .prepare<unknown[], string>(
      "SELECT DISTINCT s.name FROM sqlite_schema s, pragma_foreign_key_list(s.name) WHERE s.type = 'table'",
    )
    .pluck(true);
  const count = database
    .prepare<unknown[], number>(`SELECT count(*) FROM pragma_foreign_key_check(?) WHERE ${where}`)
    .pluck(true)
    .safeIntegers(false);
  const countIn = (table: string): number => {
    try {
      return count.get(table) ?? 0;
    } catch {
      return 1;
    }
  };
  return new Map(tables.all().map((table) => [table, countIn(table)]));
}

/** Compares the sums, because a request may rename tables. */
function demandNoMore(before: Violations, after: Violations): void {
  const sum = (violations: Violations) =>
    [...violations.values()].reduce((all, one) => all + one, 0);
  if (sum(after) <= sum(before)) return;
  const [table] = [...after].find(([name, count]) => count > (before.get(name) ?? 0)) ?? [""];
  throw new SqlError(
    "SQLITE_CONSTRAINT_FOREIGNKEY",
    `FOREIGN KEY constraint failed: at the end of the request, more rows of ${table} have no parent than before; ` +
      "add the parents in the same request",
  );
}

export function clusterWide({ name, value, statementIndex }: RequestedSwitch): BalsaError {
  const advice = name === "foreign_keys" && value === "off" ? `, or ${FOR_A_REQUEST}` : "";
  const message =
    `PRAGMA ${name} = ${value.toUpperCase()} would apply to the whole cluster: ` +
    `use balsa setting ${name} ${value}${advice}`;
  return new BalsaError("REFUSED", message, { statementIndex });
}

/** For a statement that must run with foreign keys off, in a request that needs them on for another. */
export function keysNeededOff(): BalsaError {
  const message =
    "this statement needs PRAGMA foreign_keys = OFF, but others of its script or batch run with the keys on, and one request " +
    "cannot have both: send the statements between OFF and ON as a request of their own";
  return new BalsaError("REFUSED", message);
}

/** For a statement whose foreign key actions have changed rows, where `forbidsActions`. */
export function actionForbidden(): BalsaError {
  const message =
    "ON DELETE or ON UPDATE would change rows, but a libSQL client of this user has sent PRAGMA foreign_keys = OFF on another " +
    "stream, and it is not known whether that was meant for this statement: send PRAGMA foreign_keys = ON first, or send " +
    "the pragma together with the statement, as executeMultiple() and migrate() do";
  return new BalsaError("REFUSED", message);
}
