/**
 * Compares a folder with a database's history. It finds every reason to refuse before any write.
 */

import { BalsaError } from "../../model/errors.ts";
import { statementTexts } from "../../model/tokenizer.ts";
import { conflictOf } from "./conflicts.ts";
import { haveSameNumber, isLater, isMisordered, labelOf } from "./file-names.ts";
import {
  type History,
  isOwnTable,
  type MigrationRecord,
  matchToolRows,
  recordStatement,
  renameStatement,
  type ToolRow,
  toolStatements,
} from "./history.ts";
import { checksumsOfParts, type Migration, type MigrationFolder } from "./migration-files.ts";
import { isSafeToRepeat } from "./repeats.ts";
import { Schema } from "./statements.ts";

/** The baseline of a database that has none of the migrations. */
const NONE = "none";
/** A comment, so that it can be added to an applied file, and also holds for a new database. */
const REPEAT = /^\s*--\s*balsa:repeat\b/m;

/**
 * What the caller has said about migrations that the history leaves in doubt; see `MigrateOptions`.
 */
interface Choices {
  readonly baseline?: string | undefined;
  readonly assumeNew?: string | undefined;
}

export class Plan {
  readonly history: History;
  /** The record of each applied migration, which has the former name of a renamed one. */
  readonly records = new Map<Migration, MigrationRecord>();
  readonly #migrations: readonly Migration[];
  readonly #toolRows: ReadonlyMap<Migration, ToolRow>;
  /** The migrations that only Drizzle or Prisma has recorded. */
  readonly #adopted = new Set<Migration>();
  /** Files that are either renamed, or new and identical to a deleted one, with that one's name. */
  readonly #ambiguous = new Map<Migration, string>();
  /** The records that have no file. */
  readonly #missing: readonly MigrationRecord[];
  /** The pending migrations that are to be recorded without running them. */
  #skipped: readonly Migration[] = [];

  constructor({ migrations, ignored }: MigrationFolder, history: History) {
    this.history = history;
    this.#migrations = migrations;
    this.#toolRows = matchToolRows(migrations, history.toolRows);
    const unclaimed = new Map(history.applied.map((record) => [record.name, record]));
    for (const name of ignored) unclaimed.delete(name);
    for (const migration of migrations) {
      const record = history.applied.find(({ name }) => name === migration.name);
      if (record !== undefined) this.records.set(migration, record);
      unclaimed.delete(migration.name);
    }
    for (const migration of this.pending) this.#findRecord(migration, unclaimed);
    this.#missing = [...unclaimed.values()];
  }

  /** Looks for a migration's record under another name, and then in its tool's history. */
  #findRecord(migration: Migration, unclaimed: Map<string, MigrationRecord>): void {
    const { name, checksums } = migration;
    const same = [...unclaimed.values()].filter(({ checksum }) => checksums.includes(checksum));
    const former =
      same.find((record) => labelOf(record.name) === labelOf(name)) ??
      same.find((record) => this.#keepsOrder(migration, record));
    const row = this.#toolRows.get(migration);
    if (former !== undefined) {
      unclaimed.delete(former.name);
      this.records.set(migration, former);
    } else if (same[0] !== undefined && row?.name !== name) {
      this.#ambiguous.set(migration, same[0].name);
    } else if (row !== undefined) {
      this.#adopted.add(migration);
      this.records.set(migration, { name, checksum: checksums[0] ?? "", appliedAt: timeOf(row) });
    }
  }

  /** Whether no file before this migration has kept its name and was applied after the record. */
  #keepsOrder(migration: Migration, record: MigrationRecord): boolean {
    const { applied } = this.history;
    const later = applied.slice(applied.indexOf(record)).map(({ name }) => name);
    const earlier = this.#migrations.slice(0, this.#migrations.indexOf(migration));
    return !earlier.some(({ name }) => later.includes(name));
  }

  /** The migrations to run, in order. */
  get pending(): Migration[] {
    return this.#migrations.filter(
      (each) => !this.records.has(each) && !this.#skipped.includes(each),
    );
  }

  /** Returns the migration of which a pending one seems to be a copy, with the same statements. */
  originalOf(migration: Migration): Migration | null {
    const { name, checksums, tool, sql } = migration;
    if (tool?.kind === "drizzle-journal" || REPEAT.test(sql)) return null;
    const all = this.#migrations;
    const at = all.indexOf(migration);
    const twins = all.filter(
      (other, index) =>
        other.checksums[0] === checksums[0] && (index < at || this.records.has(other)),
    );
    const last = twins.at(-1);
    if (last === undefined || statementTexts(sql).length === 0) return null;
    const between = all.slice(all.indexOf(last) + 1, at).map((each) => each.sql);
    const sameNumber = twins.find((other) => haveSameNumber(name, other.name));
    return sameNumber ?? (isSafeToRepeat(sql, between) ? null : last);
  }

  /** The number of rows in Balsa's table after the statements of `updates`. */
  get rowCount(): number {
    return this.history.applied.length + this.#adopted.size + this.#skipped.length;
  }

  /** Builds the statements that add what is already applied to each history that lacks it. */
  updates(): string[] {
    const statements = this.#migrations.flatMap((migration) => {
      const record = this.records.get(migration);
      if (record === undefined && !this.#skipped.includes(migration)) return [];
      const row = this.#toolRows.get(migration);
      // 0.2.0 recorded the folders of Drizzle 1.0 in Prisma's table.
      const isMisplaced = migration.tool?.kind === "drizzle-folder" && row?.time === null;
      const isShared = (row !== undefined && !isMisplaced) || migration.checksums.length === 0;
      const shared = isShared ? [] : toolStatements(migration, this.history);
      if (record === undefined || this.#adopted.has(migration))
        return [recordStatement(migration, record?.appliedAt), ...shared];
      if (record.name === migration.name) return shared;
      return [renameStatement(record.name, migration.name), ...shared];
    });
    return [...new Set(statements)];
  }

  /** Whether the statements of an applied migration have been edited. */
  isChanged(migration: Migration): boolean {
    const checksum = this.records.get(migration)?.checksum;
    const { checksums } = migration;
    return Boolean(checksum) && checksums.length > 0 && !checksums.includes(checksum ?? "");
  }

  /**
   * Prepares to run the pending migrations. The baseline is used only if the history does not show
   * which ones the database has.
   * @throws BalsaError INVALID_ARGUMENT if running them would be a guess
   */
  toRun(choices: Choices): this {
    this.#chooseSkipped(choices);
    let isOrderAccepted = false;
    for (const migration of this.pending) {
      const { name, path } = migration;
      const isNamed = name === nameOf(choices.assumeNew);
      const run = `pass --assume-new ${name} or the option assumeNew`;
      const original = isNamed ? null : this.originalOf(migration);
      if (original !== null) {
        throw invalid(
          `${path} seems to be a copy of ${original.name}, which has the same statements: delete it; ` +
            "to run them again, add the line -- balsa:repeat to it",
        );
      }
      // The late files of one branch are accepted together, by naming the first.
      isOrderAccepted ||= isNamed;
      const conflict = isOrderAccepted ? null : this.#conflictWithLater(migration);
      if (conflict === null) continue;
      throw invalid(
        `${path} comes before ${conflict}, so their order may matter: ` +
          `check that it suits the present schema and rows, then renumber it to come last, or ${run}`,
      );
    }
    return this;
  }

  /** Describes an applied migration that comes after a pending one and uses the same table. */
  #conflictWithLater(migration: Migration): string | null {
    for (const later of this.#migrations.slice(this.#migrations.indexOf(migration))) {
      const table = this.records.has(later) ? conflictOf(migration.sql, later.sql) : null;
      if (table !== null) return `${later.name}, which is applied and also uses ${table}`;
    }
    return null;
  }

  #chooseSkipped({ baseline, assumeNew }: Choices): void {
    this.#checkFiles();
    for (const [{ path, name }, former] of this.#ambiguous) {
      throw invalid(
        `${path} has the same statements as ${former}, which is applied and no longer in the folder: ` +
          `if it is new, restore ${former}; if it was renamed, run balsa migrate up --record-only --baseline ${name}`,
      );
    }
    const { applied } = this.history;
    const doubt = this.#doubtAboutAll() ?? this.#doubt(assumeNew);
    // A baseline may be left over in the code. It must not skip what another instance is about to
    // run.
    const isIncomplete =
      this.#missing.length > 0 || (applied.length === 0 && this.#adopted.size > 0);
    const namesPending = this.pending.some(({ name }) => name === nameOf(baseline));
    const isAnswer = applied.length === 0 && doubt !== null;
    if (
      baseline !== undefined &&
      (isAnswer || (namesPending && (isIncomplete || doubt !== null)))
    ) {
      this.#skipped = this.#pendingThrough(baseline);
      this.#checkSkipped(baseline);
      if (isAnswer) return;
    } else if (doubt === null) return;
    const left = this.#doubtAboutAll() ?? this.#doubt(assumeNew);
    if (left !== null) throw invalid(left);
  }

  /**
   * Prepares to record the pending migrations, or those up to the baseline, and returns them.
   * @throws BalsaError INVALID_ARGUMENT if a file is refused
   */
  toRecord(baseline: string | undefined): readonly Migration[] {
    if (baseline !== undefined) this.#skipped = this.#pendingThrough(baseline);
    this.#checkFiles();
    if (baseline === undefined) this.#skipped = this.pending;
    return this.#skipped;
  }

  #pendingThrough(baseline: string): Migration[] {
    const names = this.#migrations.map(({ name }) => name);
    const last = names.indexOf(nameOf(baseline));
    if (last < 0 && baseline !== NONE) {
      const example = `use a name that balsa migrate status lists, such as ${names.at(-1)}`;
      throw invalid(`the baseline "${baseline}" is not in the folder: ${example}`);
    }
    return this.#migrations.slice(0, last + 1).filter((each) => !this.records.has(each));
  }

  /** Checks that the database has the schema objects that the migrations so far would leave. */
  #checkSkipped(baseline: string): void {
    if (this.#skipped.length === 0) return;
    const { pending } = this;
    const expected = new Schema();
    for (const migration of this.#migrations)
      if (!pending.includes(migration)) expected.apply(migration.sql);
    const { tables } = new Schema().apply(this.history.schema);
    for (const [table, parts] of expected.tables) {
      const found = tables.get(table);
      const part = [...parts].find((each) => found?.has(each) === false);
      if (!isOwnTable(table) || (found !== undefined && part === undefined)) continue;
      throw invalid(
        `the database lacks ${part === undefined ? "" : `the ${part} of `}the table ${table}, ` +
          `which it would have after the baseline ${baseline}: ` +
          `apply the migrations that it lacks, or insist with balsa migrate up --record-only --baseline ${baseline}`,
      );
    }
  }

  /** Returns the deleted migrations that were applied where this pending one is in the folder. */
  #missingAt(migration: Migration): MigrationRecord[] {
    if (this.#missing.length === 0) return [];
    const { applied } = this.history;
    const before = this.#migrations.slice(0, this.#migrations.indexOf(migration));
    // These are about to be recorded, after all others.
    if (before.some((each) => this.#adopted.has(each) || this.#skipped.includes(each))) return [];
    const positions = before.map((each) =>
      applied.indexOf(this.records.get(each) as MigrationRecord),
    );
    const last = Math.max(-1, ...positions);
    return this.#missing.filter((record) => applied.indexOf(record) > last);
  }

  get #recordHint(): string {
    const { applied, tables } = this.history;
    if (applied.length > 0 || tables.length === 0) return "";
    return ". If the database already has it, run balsa migrate up --record-only --baseline NAME";
  }

  #checkFiles(): void {
    for (const migration of this.#migrations) {
      const { path, refusal } = migration;
      const record = this.records.get(migration);
      const isPending = record === undefined && !this.#skipped.includes(migration);
      if (isPending && refusal !== null) throw invalid(`${path} ${refusal}${this.#recordHint}`);
      if (!this.isChanged(migration)) continue;
      throw invalid(
        `${path} has changed since it was applied at ${record?.appliedAt}: ` +
          "restore it, and put the change in a new migration",
      );
    }
    if (this.pending.length === 0) return;
    const byName = this.#migrations.filter(({ tool }) => tool?.kind !== "drizzle-journal");
    // Applied files that are already out of order must not block the next one.
    const isTolerated = misorderedPair(byName.filter((each) => this.records.has(each))) !== null;
    const pair = misorderedPair(byName.filter((each) => !(isTolerated && this.records.has(each))));
    if (pair === null) return;
    throw invalid(
      `${pair[0].path} sorts before ${pair[1].name}, which has a lower number: ` +
        "give all numbers the same length, with leading zeros and with parts such as .0; " +
        "renaming an applied file does not run it again",
    );
  }

  /** Returns the error if the database may already have a pending migration before `assumeNew`. */
  #doubt(assumeNew: string | undefined): string | null {
    const times = [...this.#adopted].map((each) => this.#toolRows.get(each)?.time ?? 0);
    for (const migration of this.pending) {
      const { name } = migration;
      if (name === nameOf(assumeNew)) return null;
      const reason = this.#doubtAbout(migration, Math.max(...times));
      if (reason === null) continue;
      return (
        `${reason}: if the database has it, pass --baseline ${name} or the option baseline; ` +
        `to run it, pass --assume-new ${name} or the option assumeNew`
      );
    }
    return null;
  }

  /** @param newest the time of the newest migration that only Drizzle has recorded */
  #doubtAbout(migration: Migration, newest: number): string | null {
    const { name, path, tool } = migration;
    if (this.history.toolRows.some((row) => row.name === name))
      return `Prisma began ${path}, and may have applied part of it`;
    if (tool?.kind === "drizzle-journal" && tool.time <= newest)
      return `Drizzle skips ${path}, because it has applied a newer migration`;
    const gone = this.#missingAt(migration);
    const parts = this.#missing.length > 0 ? checksumsOfParts(migration) : null;
    const hasLabel = (record: MigrationRecord) => record.name.includes(labelOf(name) || name);
    // Deleting the newest migration and adding another is common. A record without a checksum is of
    // a refused file, which may have been converted.
    const former =
      gone.findLast((each) => gone.length > 1 || !isLater(name, each.name) || !each.checksum) ??
      gone.find((each) => labelOf(name) !== "" && labelOf(each.name) === labelOf(name)) ??
      this.#missing.find((each) => (each.checksum ? parts?.has(each.checksum) : hasLabel(each)));
    if (former === undefined) return null;
    return `${path} may replace ${former.name}, which is applied and no longer in the folder`;
  }

  /** Returns the error if the history does not account for the database's tables. */
  #doubtAboutAll(): string | null {
    const { applied, toolRows, tables } = this.history;
    if (applied.length > 0 || tables.length === 0 || this.pending.length === 0) return null;
    const advice =
      "name the last migration that the database already has with --baseline NAME or the option baseline, " +
      `or pass "${NONE}" to run all pending migrations`;
    if (toolRows.filter(({ at }) => at !== null).length > this.#toolRows.size)
      return `Drizzle or Prisma has applied migrations that are not in the folder: ${advice}`;
    if (this.#adopted.size > 0) return null;
    const shown = tables.slice(0, 3).join(", ") + (tables.length > 3 ? ", …" : "");
    return `the database has tables (${shown}), but no migration history that Balsa can read: ${advice}`;
  }
}

function nameOf(given = ""): string {
  return given.replace(/\.sql$/i, "");
}

function misorderedPair(sorted: readonly Migration[]): [Migration, Migration] | null {
  for (const [at, later] of sorted.entries()) {
    const earlier = sorted[at - 1];
    if (earlier !== undefined && isMisordered(earlier.name, later.name)) return [earlier, later];
  }
  return null;
}

function timeOf({ at }: ToolRow): string {
  // An invalid date becomes null.
  const time: string | null = new Date(typeof at === "bigint" ? Number(at) : (at ?? "")).toJSON();
  return (time ?? new Date().toJSON()).replace(/\.\d+/, "");
}

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message);
}
