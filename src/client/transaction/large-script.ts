/**
 * Runs a script that is too large for one request as the steps of a transaction, so that `exec` and
 * migrations stay atomic. See docs/decisions/operations.md#files. A script that writes and has a
 * pragma such as `foreign_key_check` runs the same way, because only a step can return its rows,
 * unless steps would change what its other pragmas mean.
 */

import { mayHaveCheck, NO_EFFECT, skippedChecks } from "../../model/check-pragmas.ts";
import {
  controlOf,
  pragmaSwitchOf,
  ScriptKeys,
  transactionMarks,
} from "../../model/control-statement.ts";
import { BalsaError, SqlError, toError, toFailure, withSql } from "../../model/errors.ts";
import { checkStatementText, type Limits, PART_BYTES } from "../../model/limits.ts";
import { CHECK_ORPHANS, LEGACY_ALTER } from "../../model/pragma.ts";
import type { ExecResult } from "../../model/result.ts";
import {
  HEAD_TOKENS,
  placedStatements,
  type SplitStatement,
  tokensOf,
  wordOf,
} from "../../model/tokenizer.ts";
import type { TransactionOptions } from "../options/options.ts";

interface OpenTransaction {
  exec(sql: string): Promise<ExecResult>;
}

interface TransactionSource extends OpenTransaction {
  readonly seenIndex: number;
  transaction<T>(run: (tx: OpenTransaction) => Promise<T>, options: TransactionOptions): Promise<T>;
}

/** Room for the other fields of a request. */
const OVERHEAD_BYTES = 64;
/** It starts on a new line, in case a statement ends with a line comment. */
const SEPARATOR = "\n;";
/** A large transaction is not replayed after a failover, but a script can simply run again. */
const RETRIES = 3;
/** The script never waits between its steps, so only the nodes' time limits apply. */
const TIME_MS = 3_600_000;
/**
 * A transaction would execute these if they were alone in a step. After an empty statement they
 * reach the node, which refuses them as in any other script.
 */
const SAVEPOINT = /^(?=(?:savepoint|release|rollback)\b)/i;
const WRITE = /^(insert|update|delete|replace|with)\b/i;
/** With the writes, the statements that let a request end with foreign keys off. */
const USES_OFF = /^(begin|alter|drop\s+table)\b/i;
const RENAME = /^alter\b.*\brename\s+to\b/is;
/** The writes that `migrate` adds to a script. They change no row to which a foreign key refers. */
const MIGRATE_WRITE =
  /^(INSERT INTO|UPDATE|DELETE FROM) (db_migration|(_prisma|__drizzle)_migrations|sqlite_sequence) /;
/** Whether a conflict clause or a trigger may change the parent of a key that has an action. */
const INSERT_MAY_FIRE_ACTION = `SELECT EXISTS (
  SELECT 1 FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS k, sqlite_schema AS s
  WHERE child.type = 'table'
    AND (on_delete NOT IN ('NO ACTION', 'RESTRICT') OR on_update NOT IN ('NO ACTION', 'RESTRICT'))
    AND iif(s.type = 'trigger', s.sql LIKE '%begin%' || k."table" || '%',
      s.name = k."table" COLLATE NOCASE AND s.sql LIKE '%conflict%replace%'))`;

export class LargeScript {
  readonly #texts: readonly string[];
  /** The indexes of BEGIN and COMMIT. */
  readonly #marks: ReadonlySet<number>;
  /** The indexes of the statements that are a step of their own. */
  readonly #checks: readonly number[];
  readonly #limits: Limits;
  /** Whether it is sent as one request, and its checks afterwards. */
  readonly #staysWhole: boolean;

  private constructor(statements: readonly SplitStatement[], limits: Limits, fits: boolean) {
    this.#texts = statements.map(({ text }) => text);
    for (const [at, text] of this.#texts.entries())
      checkStatementText(text, limits.statementBytes, at);
    this.#marks = transactionMarks(statements);
    this.#checks = skippedChecks(statements);
    this.#limits = limits;
    const { isMixed, isOffUnused } = keysOf(this.#texts);
    // The leader refuses an unused OFF only in a request of its own.
    this.#staysWhole = fits && (isMixed || isOffUnused || this.#texts.some(startsLegacy));
  }

  /**
   * Splits a script into its statements, or returns null if it is to be sent as one request.
   * @throws BalsaError LIMIT_EXCEEDED for a statement that is too large, or REFUSED if a BEGIN has
   *   no COMMIT
   */
  static of(sql: string, limits: Limits): LargeScript | null {
    if (typeof sql !== "string") return null;
    const fits = Buffer.byteLength(sql) <= bytesMaxOf(limits);
    const isSmall = fits && sql.split(";", limits.statements + 1).length <= limits.statements;
    if (isSmall && !mayHaveCheck(sql)) return null;
    const statements = [...placedStatements(sql, HEAD_TOKENS)];
    const isOneRequest = statements.length <= (fits ? limits.statements : 1);
    if (isOneRequest && skippedChecks(statements).length === 0) return null;
    return new LargeScript(statements, limits, isOneRequest);
  }

  /** Runs the script in a transaction of its own, with the foreign key mode that it asks for. */
  async commit(db: TransactionSource): Promise<ExecResult> {
    if (this.#staysWhole) return this.#runWhole(db, afterCommit);
    const { isOff, isMixed, unsafe, firstOff, needsOn, forbidsOrphans } = keysOf(this.#texts);
    if (isMixed && unsafe >= 0) throw needsBothModes(unsafe);
    const run = async (tx: OpenTransaction) => {
      const hasKeys = await isTrue(tx, "PRAGMA foreign_keys");
      if (needsOn && !hasKeys) {
        const message =
          "the script turns foreign keys on, but they are off for its connection or database: turn them on there first";
        throw new BalsaError("REFUSED", message);
      }
      const result = await this.run(tx);
      if (hasKeys && firstOff >= 0 && (await isTrue(tx, INSERT_MAY_FIRE_ACTION)))
        throw needsBothModes(firstOff);
      // With foreign keys off, the commit makes this check.
      if (hasKeys && forbidsOrphans) await tx.exec(`PRAGMA ${CHECK_ORPHANS}`);
      return result;
    };
    const result = await db.transaction(run, {
      foreignKeys: !isOff,
      locking: "database",
      retries: RETRIES,
      idleMs: TIME_MS,
      totalMs: TIME_MS,
    });
    return { ...result, index: db.seenIndex };
  }

  /** Runs the statements in an open transaction, which the caller must roll back after an error. */
  async run(tx: OpenTransaction): Promise<ExecResult> {
    if (this.#staysWhole) return this.#runWhole(tx, (error) => error);
    const texts = this.#texts.map((text, at) =>
      this.#marks.has(at) ? NO_EFFECT : text.replace(SAVEPOINT, ";"),
    );
    const done: ExecResult[] = [];
    for (let first = 0, end = 0; first < texts.length; first = end) {
      const check = this.#checks.find((at) => at >= first) ?? texts.length;
      end = Math.min(endOfStep(texts, first, this.#limits), Math.max(check, first + 1));
      try {
        done.push(await tx.exec(texts.slice(first, end).join(SEPARATOR)));
      } catch (error) {
        throw this.#placed(error, first);
      }
    }
    return {
      changes: done.reduce((sum, { changes }) => sum + changes, 0),
      lastInsertRowid: done.at(-1)?.lastInsertRowid ?? 0,
      index: 0,
      results: done.flatMap(({ results }) => results),
    };
  }

  /** @param explain converts the error of a check */
  async #runWhole(target: OpenTransaction, explain: (error: unknown) => unknown) {
    const texts = this.#texts.map((text, at) => (this.#checks.includes(at) ? NO_EFFECT : text));
    const whole = await target.exec(texts.join(SEPARATOR));
    const results = [...whole.results];
    for (const at of this.#checks) {
      try {
        results.splice(at, 1, ...(await target.exec(this.#texts[at] ?? "")).results);
      } catch (error) {
        throw explain(this.#placed(error, at));
      }
    }
    return { ...whole, results };
  }

  /** Moves the error of a step that begins at `first` to its place in the script. */
  #placed(error: unknown, first: number): unknown {
    if (!(error instanceof SqlError || error instanceof BalsaError)) return error;
    const statementIndex = first + error.statementIndex;
    return withSql(toError({ ...toFailure(error), statementIndex }), this.#texts[statementIndex]);
  }
}

async function isTrue(tx: OpenTransaction, sql: string): Promise<boolean> {
  const [row = {}] = (await tx.exec(sql)).results[0]?.rows ?? [];
  return Number(Object.values(row)[0]) === 1;
}

function needsBothModes(statementIndex: number): BalsaError {
  const message =
    "the script is larger than a request, and writes with foreign keys both off and on: " +
    "run the statements between OFF and ON as a script of their own";
  return new BalsaError("REFUSED", message, { statementIndex });
}

function afterCommit(cause: unknown): BalsaError {
  const code = cause instanceof BalsaError ? cause.code : "INVALID_ARGUMENT";
  const { message, statementIndex } = toFailure(cause);
  const text = `the script has taken effect, but its check failed: ${message}`;
  return new BalsaError(code, text, { outcome: "applied", statementIndex, cause });
}

function startsLegacy(text: string): boolean {
  return pragmaSwitchOf(text, LEGACY_ALTER) === true;
}

/** Returns the index after the last statement of the step that begins at `first`. */
function endOfStep(texts: readonly string[], first: number, limits: Limits): number {
  const end = Math.min(texts.length, first + limits.statements);
  let room = Math.min(PART_BYTES, bytesMaxOf(limits));
  for (let at = first; at < end; at += 1) {
    room -= Buffer.byteLength(texts[at] ?? "") + SEPARATOR.length;
    if (room < 0) return Math.max(at, first + 1);
  }
  return end;
}

function bytesMaxOf({ statementBytes, requestBytes }: Limits): number {
  return Math.min(statementBytes, requestBytes - OVERHEAD_BYTES);
}

/**
 * Chooses one foreign key mode for the whole transaction. If some writes need them on, they are on
 * for all, and a violation by the others is an error. `firstOff` is the first of those others, and
 * `unsafe` the first statement that could then fire an action or change a foreign key, or -1.
 */
function keysOf(texts: readonly string[]) {
  const keys = new ScriptKeys();
  let [hasOff, hasWritesWithKeys, needsOn, usesOff] = [false, false, false, false];
  let [unsafe, firstOff, isLegacy] = [-1, -1, false];
  for (const [at, text] of texts.entries()) {
    keys.note(controlOf(text));
    hasOff ||= keys.isOff === true;
    usesOff = keys.isOff === true && (usesOff || WRITE.test(text) || USES_OFF.test(text));
    isLegacy = pragmaSwitchOf(text, LEGACY_ALTER) ?? isLegacy;
    if (keys.isOff === true && unsafe < 0 && isLegacy && RENAME.test(text)) unsafe = at;
    if (!WRITE.test(text)) continue;
    hasWritesWithKeys ||= keys.isOff !== true;
    needsOn ||= keys.isOff === false;
    if (keys.isOff !== true || MIGRATE_WRITE.test(text)) continue;
    if (firstOff < 0) firstOff = at;
    if (unsafe < 0 && mayFireAction(text)) unsafe = at;
  }
  const isMixed = hasOff && hasWritesWithKeys;
  const [isOff, isOffUnused] = [hasOff && !isMixed, keys.isOff === true && !usesOff];
  return { isOff, isOffUnused, isMixed, unsafe, firstOff, needsOn, forbidsOrphans: hasOff };
}

function mayFireAction(text: string): boolean {
  for (const token of tokensOf(text))
    if (["update", "delete", "replace"].includes(wordOf(text, token) ?? "")) return true;
  return false;
}
