/**
 * Properties of a statement that affect how it is executed, derived from its tokens and the schema.
 */

import type { ClassifiedStatement, PreparedStatement } from "./prepared-statement.ts";
import type { SchemaFacts } from "./schema-facts.ts";
import { COUNTED_VERBS } from "./statement-shape.ts";

const STATE_FUNCTIONS = ["last_insert_rowid", "changes"];

/** Whether the statement processes every table in the schema. */
export function walksSchema({ shape }: ClassifiedStatement): boolean {
  return shape.verb === "analyze" || shape.verb === "reindex";
}

export function changesSchema({ shape }: ClassifiedStatement): boolean {
  return shape.changesSchema;
}

/** Whether the statement creates or drops an object without depending on the rest of the schema. */
export function onlyDefines({ shape: { verb, names, explain } }: ClassifiedStatement): boolean {
  if ((verb !== "create" && verb !== "drop") || explain) return false;
  const hasQuery = names.has("select") || (names.has("as") && names.has("values"));
  return !hasQuery && !names.has("virtual");
}

/**
 * Whether the statement may send a full-text command, such as a merge setting, whose effect
 * survives a rollback.
 */
export function sendsFtsCommand(
  { shape, class: sort }: PreparedStatement,
  facts: SchemaFacts,
): boolean {
  return sort === "replicated" && (shape.sendsFtsCommand || facts.sendsFtsCommand);
}

export function usesConnectionState({ shape }: ClassifiedStatement): boolean {
  return STATE_FUNCTIONS.some((name) => shape.functions.has(name));
}

/** Whether the statement sets changes(). */
export function countsChanges({ shape, class: sort }: PreparedStatement): boolean {
  return sort === "replicated" && (COUNTED_VERBS.has(shape.verb) || shape.verb === "with");
}

/** Whether the statement is accepted but not executed. */
export function isWithoutEffect({ policy }: ClassifiedStatement): boolean {
  return policy === "ignored" || policy === "switch";
}

/**
 * Marks an informational pragma as ignored, for a script that writes. Its rows may differ between
 * nodes, and migrations contain such pragmas.
 */
export function withoutRows(classified: ClassifiedStatement): ClassifiedStatement {
  const isShown = classified.policy === "inspection" && classified.shape.pragma !== null;
  return isShown ? { ...classified, policy: "ignored" } : classified;
}

/**
 * Whether the statement is guaranteed to be read-only. WITH does not qualify, because it can also
 * start a write.
 */
export function isRead(classified: ClassifiedStatement): boolean {
  const { verb, explain } = classified.shape;
  return isWithoutEffect(classified) || explain || verb === "select" || verb === "values";
}

/**
 * Whether the statement only reads or removes data, apart from its triggers. Such statements may
 * run on a full disk.
 */
export function addsNoData(classified: ClassifiedStatement): boolean {
  const { verb, target } = classified.shape;
  if (verb === "delete" || verb === "drop" || verb === "pragma") return true;
  return isRead(classified) || (verb === "with" && target === null);
}

/**
 * Whether the statement deletes rows, drops an object, or is a command such as 'delete' or
 * 'optimize' to a full-text table.
 */
export function removesData(classified: ClassifiedStatement, { fts5Tables }: SchemaFacts): boolean {
  const { verb, insertTarget, sendsFtsCommand, strings, names } = classified.shape;
  if (insertTarget !== null)
    return fts5Tables.includes(insertTarget) && (sendsFtsCommand || strings.has("delete"));
  return verb === "delete" || verb === "drop" || (verb === "with" && names.has("delete"));
}

/**
 * Whether the statement is a write that needs no checks apart from those of its rowid. `isAtomic`
 * in bytecode.ts also rules out triggers and foreign key actions.
 */
export function isPlainWrite(prepared: PreparedStatement, facts: SchemaFacts): boolean {
  const { shape } = prepared;
  const { plain } = shape.parameters;
  const isCounted = COUNTED_VERBS.has(shape.verb) && !shape.explain;
  if (prepared.class !== "replicated" || !isCounted || !plain) return false;
  if (facts.needsSavepoint || facts.deferrable || prepared.mayReadOldBlobData) return false;
  if (sendsFtsCommand(prepared, facts)) return false;
  if (facts.usesConnectionState || usesConnectionState(prepared)) return false;
  return rowidRule(prepared, facts) !== "ask";
}

/**
 * How a statement affects last_insert_rowid(). `keeps` leaves it unchanged, and `inserts` sets it
 * if any row changed. With `ask`, the executor must set the previous value before the statement and
 * read the new value from SQLite afterward.
 */
export type RowidRule = "keeps" | "inserts" | "ask";

export function rowidRule(
  { shape, class: sort }: PreparedStatement,
  facts: SchemaFacts,
): RowidRule {
  if (sort !== "replicated") return "keeps";
  const { verb, insertTarget, names } = shape;
  if (verb === "insert" || verb === "replace") {
    // An upsert may change a row without inserting one.
    const plain = insertTarget !== null && facts.rowidTables.has(insertTarget);
    return plain && !names.has("conflict") ? "inserts" : "ask";
  }
  if (verb === "create") return names.has("virtual") ? "ask" : "keeps";
  // Any change may cause a virtual table to insert into its shadow tables.
  if (facts.needsSavepoint && (COUNTED_VERBS.has(verb) || verb === "with")) return "ask";
  return verb === "with" && (names.has("insert") || names.has("replace")) ? "ask" : "keeps";
}
