/**
 * Disables or defers foreign keys when a request or transaction asks for it, and checks them at the
 * end.
 *
 * `PRAGMA foreign_keys = OFF` in a script or batch applies only to that request, which must not
 * orphan any rows. If a connection has disabled foreign keys, its requests carry a flag, and
 * nothing is checked (docs/decisions/clients.md#foreign-keys).
 */

import type { Database, Statement } from "better-sqlite3";
import type { ConnectionKeys, ConnectionState } from "../../../model/connection.ts";
import { BalsaError, type Failure, SqlError } from "../../../model/errors.ts";
import type { ClusterSettings, Setting } from "../../../model/settings.ts";
import { columnChangeOf } from "../../shared/statement/alter-column.ts";
import { settingOf } from "../../shared/statement/pragmas.ts";
import type {
  ClassifiedStatement,
  PreparedStatement,
} from "../../shared/statement/prepared-statement.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";
import { COUNTED_VERBS } from "../../shared/statement/statement-shape.ts";
import type { WithCommitted } from "./carried-rows.ts";
import { KeyChanges } from "./key-changes.ts";
import { Orphans } from "./orphans.ts";

const FOR_A_REQUEST =
  "send it in one script or batch with the statements that need it, which defers the checks to the end of that " +
  "request";

const REBUILD_ALONE =
  "drop or rebuild the table in a transaction of its own, or in one script with PRAGMA foreign_keys = OFF";

/**
 * SQLite counts deferred foreign key violations, but hides a negative count. If the count is
 * nonzero, dropping a table with a deferred key first deletes its rows, which total_changes()
 * reveals.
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

/** A setting that a pragma in the request changes. */
interface RequestedSwitch extends Setting {
  readonly statementIndex: number;
}

/** The settings of the writer's connection. */
export interface KeySettings {
  readonly current: ClusterSettings;
  /** Whether the current request runs in its own transaction with foreign keys off. */
  readonly areKeysSuspended: boolean;
  /** Incremented by each pragma that affects how SQLite compiles statements. */
  readonly epoch: number;
}

export class ForeignKeys {
  /** The name of the database for error messages, or null for main. */
  databaseName: string | null = null;
  readonly #database: Database;
  readonly #settings: KeySettings;
  readonly #totalChanges: Statement<unknown[], bigint>;
  #isDeferring = false;
  #deferrals = 0;
  /**
   * Whether any foreign key has been deferrable. Its violations may persist until COMMIT, even if
   * it is no longer deferred.
   */
  #wasDeferrable = false;
  #hasUncounted = false;
  #hasWritten = false;
  /** The remaining fields are used only on the leader. */
  readonly #withCommitted: WithCommitted;
  #forbidsOrphans = false;
  /** Whether a table was dropped for a caller that expects foreign keys to be enforced. */
  #checksDrops = false;
  /** The new orphans that the last `checkStage` has found. */
  #reportedOrphans = 0;
  #changes: KeyChanges | null = null;

  constructor(database: Database, settings: KeySettings, withCommitted: WithCommitted) {
    this.#database = database;
    this.#withCommitted = withCommitted;
    this.#settings = settings;
    this.#totalChanges = database.prepare<unknown[], bigint>("SELECT total_changes()").pluck(true);
  }

  /** Whether SQLite is currently enforcing foreign keys. */
  get areOn(): boolean {
    return this.#settings.current.foreignKeys && !this.#settings.areKeysSuspended;
  }

  /** Whether the current request runs in its own transaction with foreign keys off. */
  get areSuspended(): boolean {
    return this.#settings.areKeysSuspended;
  }

  /** Whether SQLite's count of deferred violations may be nonzero in the current transaction. */
  get wasDeferrable(): boolean {
    return this.#wasDeferrable;
  }

  get isDeferring(): boolean {
    return this.#isDeferring;
  }

  /** Changes whenever SQLite may compile a statement differently for the same schema. */
  get epoch(): number {
    return this.#settings.epoch + this.#deferrals;
  }

  /**
   * Call this at the start of a request or transaction, and call `check` and `defer(false)` at the
   * end.
   */
  begin(): void {
    this.#wasDeferrable = false;
    this.#hasUncounted = false;
    this.#hasWritten = false;
    this.#forbidsOrphans = false;
    this.#reportedOrphans = 0;
    this.#changes = null;
    this.#checksDrops = false;
  }

  /** What the request or transaction has changed. Only the leader records it. */
  get changes(): KeyChanges {
    this.#changes ??= new KeyChanges(this.#database);
    return this.#changes;
  }

  /**
   * Makes `check` count orphaned rows if this step runs without foreign keys, unless its connection
   * has turned them off.
   */
  forbidNewOrphans(connection: ConnectionState | undefined, isMixed: boolean): void {
    const { areKeysSuspended, current } = this.#settings;
    if (!(areKeysSuspended || isMixed) || !current.foreignKeys || connection?.keys === "off")
      return;
    this.#forbidsOrphans = true;
  }

  /**
   * Makes `check` count the rows that DROP TABLE leaves without a parent. Call the returned
   * function after the drop.
   *
   * @param isEnforced whether SQLite would have foreign keys on, so that the rows must also keep
   *   the parent that they had
   */
  checkDrop(table: string, isEnforced: boolean, facts: SchemaFacts): (() => void) | null {
    if (!this.#settings.current.foreignKeys) return null;
    this.#checksDrops = true;
    if (!isEnforced || facts.plain) return null;
    return this.changes.carried.beforeDrop(table, facts.deferrable || this.#isDeferring);
  }

  /** Records a statement that has run on the leader, if it follows a schema change. */
  trackRows({ shape }: PreparedStatement): void {
    this.#changes?.carried.note(shape);
  }

  /** Records an INSERT, UPDATE or DELETE on the leader, unless SQLite checks it immediately. */
  trackWrite(prepared: PreparedStatement): void {
    if (this.areOn ? this.#wasDeferrable : this.#forbidsOrphans)
      this.changes.write(prepared, !this.areOn);
  }

  /**
   * Records that DROP TABLE orphaned some rows. SQLite did not count these violations, but
   * decrements its count when they are fixed.
   */
  noteUncounted(): void {
    this.#hasUncounted = true;
  }

  /**
   * Call this for each INSERT, UPDATE or DELETE. Writes under a plain schema cannot affect a
   * foreign key, and are ignored.
   */
  noteWrite(facts: SchemaFacts): void {
    if (!facts.plain) this.#hasWritten = true;
  }

  /** Records that the schema has deferrable keys. */
  noteDeferrable(): void {
    this.#wasDeferrable = true;
  }

  /**
   * Sets `PRAGMA defer_foreign_keys`. OFF resets SQLite's violation count, so it must be set before
   * a rollback restores the count.
   */
  defer(isOn: boolean): void {
    if (isOn === this.#isDeferring) return;
    this.#isDeferring = isOn;
    this.#wasDeferrable = true;
    this.#deferrals += 1;
    this.#database.exec(`PRAGMA defer_foreign_keys = ${isOn ? "ON" : "OFF"}`);
  }

  /**
   * Whether ON DELETE and ON UPDATE actions must not change rows, because the caller may expect
   * foreign keys to be off.
   */
  forbidsActions(keys: ConnectionKeys, user: string): boolean {
    if (keys !== "unknown" || !this.areOn) return false;
    return this.#settings.current.libsqlKeysOff?.includes(user) === true;
  }

  /**
   * Whether the request must be retried with foreign keys off. `where` indicates whether the pragma
   * was sent alone, with other statements, or in a transaction.
   *
   * @throws BalsaError REFUSED, suggesting an alternative, if a pragma cannot take effect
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
        // As in SQLite, the pragma has no effect inside a transaction.
        if (where === "transaction" || this.#settings.areKeysSuspended) continue;
        isOff ||= where === "request" && value === "off";
        if (isOff) continue;
      }
      if (value !== this.#current(name)) throw clusterWide(requested, this.databaseName);
    }
    return isOff && this.areOn;
  }

  #current(name: string): string {
    return this.#database.pragma(name, { simple: true }) ? "on" : "off";
  }

  /**
   * Checks foreign keys at the end of a transaction, before COMMIT. `deferrable` is true if the
   * schema has deferrable keys.
   *
   * @throws SqlError if there is a violation that SQLite has not checked for yet.
   */
  check(deferrable: boolean): void {
    // Run the probe only when necessary, because it changes the schema, which is slow.
    const mayDefer = deferrable || this.#wasDeferrable;
    const isCounted = mayDefer && this.#hasDeferredViolations();
    const isUncounted = mayDefer && this.#hasUncounted && this.#hasWritten;
    if (isCounted && !isUncounted)
      throw new SqlError("SQLITE_CONSTRAINT_FOREIGNKEY", "FOREIGN KEY constraint failed");
    const isNeeded =
      this.#changes !== null && (isUncounted || this.#forbidsOrphans || this.#checksDrops);
    const orphans = isNeeded ? new Orphans(this.#database) : null;
    if (orphans !== null && isUncounted) this.#checkUncounted(orphans);
    // SQLite requires a count of 0 to commit, even if the count is wrong.
    if (isCounted) {
      const why = "a deferred foreign key was violated in a transaction that drops a parent table";
      throw new BalsaError("REFUSED", `${why}, so it cannot be checked: ${REBUILD_ALONE}`);
    }
    if (orphans === null) return;
    if (this.#forbidsOrphans) {
      const added = this.#newOrphans(orphans, this.areOn ? "schema" : "writes");
      if (added.count > 0) throw moreOrphans(added.table);
    } else if (this.#checksDrops) {
      const added = this.#newOrphans(orphans, "drops");
      if (added.count > 0) throw orphanedByDrop(added.table);
    }
    this.changes.carried.check(orphans, this.#withCommitted);
  }

  #hasDeferredViolations(): boolean {
    this.#database.exec(PROBE);
    const before = this.#totalChanges.get();
    this.#database.exec("DROP TABLE temp.balsa_child");
    const after = this.#totalChanges.get();
    this.#database.exec("ROLLBACK TO balsa_probe; RELEASE balsa_probe");
    return after !== before;
  }

  /** Checks the rows directly, because SQLite's count may be wrong. */
  #checkUncounted(orphans: Orphans): void {
    const keys = orphans.keys.filter(this.changes.suspects(true));
    const broken = keys.find((key) => orphans.hasTable(key.parent) && orphans.count(key) !== 0);
    if (broken === undefined) return;
    const message = `rows of ${broken.child} have no parent; if that is intended, ${REBUILD_ALONE}`;
    throw new SqlError("SQLITE_CONSTRAINT_FOREIGNKEY", `FOREIGN KEY constraint failed: ${message}`);
  }

  /** See `CHECK_ORPHANS`. @throws SqlError, or BalsaError REFUSED if rows have another parent */
  checkStage(): void {
    if (!this.#settings.current.foreignKeys) return;
    const orphans = new Orphans(this.#database);
    const { count, table } = this.#newOrphans(orphans, "writes");
    const reported = this.#reportedOrphans;
    this.#reportedOrphans = count;
    if (count > reported) throw moreOrphans(table);
    this.changes.carried.check(orphans, this.#withCommitted);
  }

  /**
   * Compares the violations with those at the last commit, which are counted only if there are any
   * now. Only totals are compared, because a request may move rows to another table.
   *
   * @param scope what to check: only the keys that refer to dropped tables, all schema changes,
   *   or also the writes, which SQLite has then not checked
   * @returns how many more violations there are, and one table that has more
   */
  #newOrphans(orphans: Orphans, scope: "drops" | "schema" | "writes"): typeof NO_ORPHANS {
    const violationsIn = (each: Orphans, isAtStart: boolean): Violations => {
      const mismatched = scope === "drops" ? [] : each.mismatched();
      const violations = new Map(mismatched.map((table) => [table, 1]));
      // The old orphans in a dropped table must not make up for new ones in its children.
      const suspects = this.changes.suspects(scope === "writes", isAtStart && scope !== "drops");
      for (const key of each.keys.filter(suspects)) {
        const count = each.count(key) ?? Number(scope === "drops" && each.isUsed(key));
        if (count > 0) violations.set(key.child, (violations.get(key.child) ?? 0) + count);
      }
      return violations;
    };
    const after = violationsIn(orphans, false);
    if (after.size === 0) return NO_ORPHANS;
    const before = this.#withCommitted((database) => violationsIn(new Orphans(database), true));
    const [table] = [...after].find(([name, count]) => count > (before.get(name) ?? 0)) ?? [""];
    return { count: Math.max(0, sum(after) - sum(before)), table };
  }
}

/** The orphaned rows of each table that has any. A table that cannot be checked counts as one. */
type Violations = ReadonlyMap<string, number>;

const NO_ORPHANS = { count: 0, table: "" };

function moreOrphans(table: string): SqlError {
  return new SqlError(
    "SQLITE_CONSTRAINT_FOREIGNKEY",
    `FOREIGN KEY constraint failed: at the end of the request, more rows of ${table} have no parent than before; ` +
      "add the parents in the same request",
  );
}

function orphanedByDrop(table: string): SqlError {
  return new SqlError(
    "SQLITE_CONSTRAINT_FOREIGNKEY",
    `FOREIGN KEY constraint failed: DROP TABLE would leave rows of ${table} without a parent. To rebuild a table, ` +
      "use a single transaction, or first send PRAGMA foreign_keys = OFF outside a transaction. To remove it, first " +
      "drop the tables that refer to it, or run DELETE FROM on it, which also deletes the rows with ON DELETE CASCADE",
  );
}

function sum(violations: Violations): number {
  return [...violations.values()].reduce((all, one) => all + one, 0);
}

export function clusterWide(
  { name, value, statementIndex }: RequestedSwitch,
  database: string | null,
): BalsaError {
  const flag = database === null ? "" : ` --database ${database}`;
  const advice = name === "foreign_keys" && value === "off" ? `, or ${FOR_A_REQUEST}` : "";
  const message =
    `PRAGMA ${name} = ${value.toUpperCase()} would apply to all clients: ` +
    `use balsa setting ${name} ${value}${flag}${advice}`;
  return new BalsaError("REFUSED", message, { statementIndex });
}

/**
 * Builds the error for a statement that needs foreign keys off while another statement in the
 * request needs them on.
 */
export function keysNeededOff(): BalsaError {
  const message =
    "this statement needs PRAGMA foreign_keys = OFF, but other statements in its script or batch need foreign keys on, and one " +
    "request cannot have both: send the statements between OFF and ON as a request of their own";
  return new BalsaError("REFUSED", message);
}

/**
 * Builds the error for a statement whose foreign key actions changed rows while `forbidsActions`
 * was true.
 */
export function actionForbidden(): BalsaError {
  const message =
    "ON DELETE or ON UPDATE would change rows, but a libSQL client of this user has sent PRAGMA foreign_keys = OFF on another " +
    "stream, and it is not known whether that was meant for this statement: send PRAGMA foreign_keys = ON first, or send " +
    "the pragma together with the statement, as executeMultiple() and migrate() do";
  return new BalsaError("REFUSED", message);
}

/** Returns the value of `PRAGMA defer_foreign_keys = …`, or null for any other statement. */
export function deferralOf({ policy, shape: { pragma } }: ClassifiedStatement): boolean | null {
  if (policy !== "switch" || pragma?.name !== "defer_foreign_keys") return null;
  return settingOf(pragma).value === "on";
}

export function showsKeys({ shape }: ClassifiedStatement): boolean {
  return shape.pragma?.name === "foreign_keys";
}

/** Whether `PRAGMA foreign_keys` can change the effect of a statement. */
export function dependsOnKeys(classified: ClassifiedStatement): boolean {
  const { shape, policy } = classified;
  if (showsKeys(classified)) return policy !== "switch";
  if (shape.verb === "alter" && shape.names.has("references")) return true;
  if (shape.verb === "with") return shape.target !== null || shape.names.has("delete");
  return COUNTED_VERBS.has(shape.verb) || columnChangeOf(shape) !== null;
}

/**
 * Whether foreign keys may have caused the error. SQLite adds the schema to a missing table's name
 * only for a key, trigger or view.
 */
export function isForeignKeyError(error: unknown): boolean {
  return (
    error instanceof Error &&
    /^(foreign key (constraint failed$|mismatch)|no such table: main\.)/i.test(error.message)
  );
}

/**
 * Whether a request might succeed with foreign keys off. No foreign key action has run, so none can
 * have caused a duplicate key.
 */
export function mayBeCausedByKeys({ code }: Failure): boolean {
  return code !== "SQLITE_CONSTRAINT_UNIQUE" && code !== "SQLITE_CONSTRAINT_PRIMARYKEY";
}
