/**
 * The checks that only the leader makes, on a request that is not yet in the log.
 *
 * Other nodes and restores execute an entry without a validator. A refusal that is added here, or
 * to `refuseStatement` in statement-policy.ts, therefore never stops an existing log from being
 * applied. Compiling a query fills some of SQLite's caches on
 * the leader alone (see view-cache-reset.ts); a check must change nothing else.
 */

import type { Database } from "better-sqlite3";
import { isCheckPragma } from "../../../model/check-pragmas.ts";
import type { ConnectionState } from "../../../model/connection.ts";
import { BalsaError } from "../../../model/errors.ts";
import {
  checkAlteredTable,
  readsRandomName,
  refuseRandomName,
  refuseRebinding,
  refuseStoredRaise,
} from "../../shared/hazards/column-names.ts";
import {
  cursorIdRefused,
  refuseCursorIdAsContent,
  usesCursorId,
} from "../../shared/hazards/fts5-cursor-id.ts";
import {
  readsFts5Index,
  refuseOverFts5Index,
  refuseUnsafeSecureDelete,
  unsafeSecureDeletes,
} from "../../shared/hazards/fts5-index.ts";
import { candidateIndexes, refuseSubtypeIndexes } from "../../shared/hazards/index-functions.ts";
import { refuseOldBlobData } from "../../shared/hazards/old-blob-data.ts";
import { beforeRename } from "../../shared/hazards/stale-counters.ts";
import { refuseOverShadowTable } from "../../shared/hazards/virtual-tables.ts";
import { connectionUseOf } from "../../shared/statement/bytecode.ts";
import { refuseChangedMeaning } from "../../shared/statement/own-data.ts";
import { pragmaText } from "../../shared/statement/pragmas.ts";
import type { PreparedStatement } from "../../shared/statement/prepared-statement.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";
import {
  changesSchema,
  countsChanges,
  onlyDefines,
  sendsFtsCommand,
  usesConnectionState,
} from "../../shared/statement/statement-rules.ts";
import type { StatementShape } from "../../shared/statement/statement-shape.ts";
import type { ConnectionValues } from "../determinism/connection-values.ts";
import {
  type LocalRows,
  type RequestProgress,
  readsInternalRowid,
  readsLocalRows,
} from "../request/request-outcome.ts";
import type { RequestStep } from "../request/request-steps.ts";
import { actionForbidden, type ForeignKeys, keysNeededOff, showsKeys } from "./foreign-keys.ts";
import { refuseUnusedOff } from "./script-keys.ts";

/**
 * Checks a statement that has run, given the rows that it changed directly and the schema after it.
 */
export type AfterStatement = (changes: number, facts: SchemaFacts) => void;

export interface WriteValidatorParts {
  readonly database: Database;
  readonly keys: ForeignKeys;
  readonly values: Pick<ConnectionValues, "totalChanges">;
}

/** All methods throw BalsaError REFUSED or SQLite's error if the request must be rolled back. */
export class WriteValidator {
  /** The user who sent the request. */
  readonly user: string;
  readonly #parts: WriteValidatorParts;

  constructor(parts: WriteValidatorParts, user: string) {
    this.#parts = parts;
    this.user = user;
  }

  /**
   * Call this before each request or transaction step. `isMixed` is true if foreign keys are off
   * for only part of a script.
   */
  beforeStep(connection: ConnectionState | undefined, isMixed: boolean): void {
    this.#parts.keys.forbidNewOrphans(connection, isMixed);
  }

  /** Call this before a request that sets `PRAGMA foreign_keys`. */
  beforeKeySwitches(steps: readonly RequestStep[], connection: ConnectionState | undefined): void {
    const { keys } = this.#parts;
    // A libSQL stream keeps the value itself.
    if (steps.length > 1 && keys.areOn && (connection?.keys ?? "default") === "default")
      refuseUnusedOff(steps, keys.databaseName);
  }

  /** Also sets `progress.localRows` if the statement's rows may differ between nodes. */
  beforeStatement(
    prepared: PreparedStatement,
    facts: SchemaFacts,
    progress: RequestProgress,
  ): AfterStatement {
    const { database, keys } = this.#parts;
    const { shape } = prepared;
    refuseChangedMeaning(prepared.statement.database, prepared.shape);
    refuseOldBlobData(prepared);
    if (!onlyDefines(prepared)) refuseOverShadowTable(facts);
    const isSchemaChange = changesSchema(prepared);
    const isAlter = isSchemaChange && shape.verb === "alter";
    if (isAlter) refuseRebinding(database, shape);
    const checkCounters = isAlter && shape.names.has("rename") ? beforeRename(database) : null;
    progress.localRows = this.#localRows(prepared, facts) ?? progress.localRows;
    const mayReadRowid = facts.usesConnectionState || usesConnectionState(prepared);
    if (progress.isRowidInternal && mayReadRowid && connectionUseOf(database, prepared).rowid)
      throw readsInternalRowid();
    const checkKeyActions = this.#beforeKeyActions(prepared, facts, progress);
    const mayIndex = isSchemaChange && (shape.createsIndex || shape.names.has("unique"));
    const indexes = mayIndex ? candidateIndexes(database) : null;
    const unsafe = sendsFtsCommand(prepared, facts) ? unsafeSecureDeletes(database) : null;
    if (countsChanges(prepared)) keys.trackWrite(prepared);
    const trackSchema = isSchemaChange ? keys.changes.beforeSchemaChange(prepared) : null;
    return (changes, after) => {
      trackSchema?.();
      keys.trackRows(prepared);
      checkKeyActions?.(changes);
      if (unsafe !== null) refuseUnsafeSecureDelete(database, unsafe);
      if (!isSchemaChange) return;
      if (!onlyDefines(prepared)) {
        refuseOverFts5Index(after);
        if (shape.verb === "create") refuseRandomName(database, shape);
      }
      // Even a plain CREATE TABLE can make a view compile.
      if (!onlyDefines(prepared) || after.mayUseCursorId) refuseCursorIdAsContent(database, after);
      refuseStoredRaise(shape);
      if (isAlter) checkAlteredTable(database, shape);
      checkCounters?.();
      if (indexes !== null) refuseSubtypeIndexes(database, indexes);
    };
  }

  /**
   * Call this before a statement that is accepted but not executed, such as a check in a script
   * that writes. An empty result is right only for a `foreign_key_check` that finds nothing.
   */
  beforeSkipping({ pragma }: StatementShape): void {
    if (pragma === null || !isCheckPragma(pragma.name)) return;
    const isKeyCheck = pragma.name === "foreign_key_check";
    if (isKeyCheck && this.#parts.database.prepare(pragmaText(pragma)).get() === undefined) return;
    const problem = isKeyCheck ? "has found violations" : "has a result";
    throw new BalsaError(
      "REFUSED",
      `PRAGMA ${pragma.name} ${problem}, which a script that writes cannot return: send the ` +
        "check on its own, or as a step of a transaction, as the client does since Balsa 0.5.0",
    );
  }

  /** Call this before DROP TABLE, and the function that it returns afterward. */
  beforeDrop(
    table: string,
    { scriptKeys }: RequestStep,
    facts: SchemaFacts,
    { keys: mode, transaction }: RequestProgress,
  ): (() => void) | null {
    const { keys } = this.#parts;
    const mayBeOff = mode === "off" || keys.forbidsActions(mode, this.user);
    if (scriptKeys !== "on" && mayBeOff) return null;
    // A request may run without foreign keys because of a pragma that follows the drop.
    const isEnforced = transaction === null ? scriptKeys !== "off" : keys.areOn;
    return keys.checkDrop(table, isEnforced, facts);
  }

  /** Such a statement leaves the REFERENCES clauses unchanged only if foreign keys are off. */
  beforeLegacyRename(progress: RequestProgress): void {
    const { keys } = this.#parts;
    if (progress.keys === "off" && keys.areOn) throw keysNeededOff();
    if (keys.forbidsActions(progress.keys, this.user)) throw actionForbidden();
    if (!keys.areOn) keys.changes.renamesOrphan = true;
  }

  /** Call this after the last statement of a request or step that writes. */
  afterWrite(facts: SchemaFacts, { localRows }: RequestProgress): void {
    refuseOverShadowTable(facts);
    if (localRows !== null) throw readsLocalRows(localRows);
  }

  /** Whether a query's rows may differ between nodes. A write that reads such values is refused. */
  #localRows(prepared: PreparedStatement, facts: SchemaFacts): LocalRows | null {
    const { database } = this.#parts;
    if (prepared.class === "inspection" || readsFts5Index(database, prepared, facts))
      return "nodeState";
    if (onlyDefines(prepared)) return null;
    prepared.usesCursorId ??= usesCursorId(
      database,
      prepared.shape,
      prepared.statement.source,
      facts,
    );
    if (prepared.usesCursorId && prepared.class === "replicated") throw cursorIdRefused();
    if (prepared.usesCursorId) return "nodeState";
    return readsRandomName(database, prepared, facts) ? "randomName" : null;
  }

  /** Refuses foreign key actions where the caller has turned foreign keys off, or may have. */
  #beforeKeyActions(
    prepared: PreparedStatement,
    facts: SchemaFacts,
    progress: RequestProgress,
  ): ((changes: number) => void) | null {
    const { keys, values } = this.#parts;
    const usesKeys = !facts.plain && countsChanges(prepared);
    const hasActions = () => connectionUseOf(this.#parts.database, prepared).keyActions;
    // An action can do more than change rows: it can fail, or fire a trigger that ends the
    // transaction.
    if (progress.keys === "off" && keys.areOn && (usesKeys ? hasActions() : showsKeys(prepared)))
      throw keysNeededOff();
    if (!usesKeys || !keys.forbidsActions(progress.keys, this.user)) return null;
    const before = values.totalChanges;
    return (changes) => {
      // Triggers can also change additional rows, so this check may reject more than necessary.
      if (values.totalChanges - before > changes && hasActions()) throw actionForbidden();
    };
  }
}
