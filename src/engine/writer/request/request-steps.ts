/**
 * Checks all statements of a request before any of them runs, so that rejecting the request does
 * not require a rollback.
 */

import type { ConnectionKeys } from "../../../model/connection.ts";
import { transactionMarks } from "../../../model/control-statement.ts";
import { checkStatementCount, type Limits } from "../../../model/limits.ts";
import { scriptStatements } from "../../../model/tokenizer.ts";
import type { BoundArgs, BoundBatch } from "../../../wire/statement-codec.ts";
import type {
  ClassifiedStatement,
  StatementCache,
} from "../../shared/statement/prepared-statement.ts";
import { checkParameters } from "../../shared/statement/request-limits.ts";
import { isRead, withoutRows } from "../../shared/statement/statement-rules.ts";
import { shapeOf } from "../../shared/statement/statement-shape.ts";
import { dropsOf, NO_TEMPORARIES, withoutTemporary } from "./script.ts";

/** A statement that has been checked but not yet executed. */
export interface RequestStep {
  readonly text: string;
  readonly classified: ClassifiedStatement;
  readonly args: BoundArgs;
  /** Set if the step drops a temporary table at the end of a request. Such a step has no result. */
  readonly isCleanup?: true;
  /**
   * The foreign key mode that SQLite would use here. It is set only if the request switches a mode
   * that affects this step.
   */
  readonly keys?: ConnectionKeys;
  /** Set for a DROP TABLE that follows `PRAGMA foreign_keys` in its request. */
  readonly scriptKeys?: "on" | "off";
  /** Set for an ALTER TABLE under `PRAGMA legacy_alter_table = ON`. */
  readonly isLegacyAlter?: boolean;
}

export const NO_ARGS: BoundArgs = { kind: "positional", values: [] };

/**
 * @param checking receives the index of each statement before it is checked.
 * @throws BalsaError or SqlError
 */
export function stepsOf(
  { statements, script }: BoundBatch,
  limits: Limits,
  cache: Pick<StatementCache, "find" | "classify">,
  checking: (index: number) => void,
): RequestStep[] {
  const parts = script ? scriptStatements(statements[0]?.sql ?? "") : null;
  // A single statement could never use the temporary table that it creates, so it is refused.
  const isSeveral = (parts ?? statements).length > 1;
  const permanent = isSeveral
    ? withoutTemporary(script ? statements.slice(0, 1) : statements, NO_TEMPORARIES)
    : null;
  const drops = permanent === null ? [] : dropsOf(permanent.after);
  checkStatementCount((parts ?? statements).length + drops.length, limits.statements);
  let steps: RequestStep[];
  if (parts === null) {
    steps = statements.map(({ sql, args }, index) => {
      checking(index);
      const text = permanent?.texts[index] ?? sql;
      const classified = cache.find(text);
      checkParameters(classified.shape.parameters.count, limits);
      return { text, classified, args };
    });
  } else {
    const own = permanent === null ? parts : scriptStatements(permanent.texts[0] ?? "");
    const marks = transactionMarks(own);
    steps = own.map((split, index) => {
      checking(index);
      const classified: ClassifiedStatement = marks.has(index)
        ? { shape: shapeOf(split), policy: "ignored" }
        : cache.classify(split);
      return { text: split.text, classified, args: NO_ARGS };
    });
    if (steps.some(mayWrite))
      steps = steps.map((step) => ({ ...step, classified: withoutRows(step.classified) }));
  }
  for (const text of drops)
    steps.push({ text, classified: cache.find(text), args: NO_ARGS, isCleanup: true });
  return steps;
}

export function needsKeysOn({ keys }: RequestStep): boolean {
  return keys !== undefined && keys !== "off";
}

function mayWrite({ classified }: RequestStep): boolean {
  const { policy } = classified;
  // A transaction logs `PRAGMA defer_foreign_keys`.
  if (policy === "switch") return true;
  return policy !== "inspection" && policy !== "readonly" && !isRead(classified);
}
