/**
 * Represents the steps of a determinism run as data that can be stored, shrunk and reproduced. Also
 * lists the features that the runs must cover at least once.
 */

import type { Setting } from "../../../src/model/settings.ts";
import type { StatementWithArgs } from "../../../src/model/statement.ts";

/** A step of an interactive transaction. */
export type Part =
  | {
      readonly kind: "run";
      readonly statements: readonly StatementWithArgs[];
      readonly covers: readonly string[];
    }
  | { readonly kind: "savepoint" | "release" | "rollbackTo" };

export type Step =
  /** `dtMs` is how far the leader's clock moves before the request, and may be negative. */
  | {
      readonly kind: "request";
      readonly statements: readonly StatementWithArgs[];
      readonly session: boolean;
      /** Whether the batch continues after a failed statement. */
      readonly continuesOnError: boolean;
      readonly dtMs: number;
      /** The features that each statement covers. */
      readonly covers: readonly string[];
    }
  | { readonly kind: "script"; readonly sql: string; readonly covers: readonly string[] }
  | { readonly kind: "transaction"; readonly parts: readonly Part[]; readonly commits: boolean }
  /** SQLite commits what the leader executed. */
  | { readonly kind: "commit" }
  /** The leader is killed, and loses this fraction of its proposals since the last commit. */
  | { readonly kind: "lose"; readonly share: number }
  /** Another node, which has applied the log, becomes the leader. */
  | { readonly kind: "handover" }
  | ({ readonly kind: "setting" } & Setting);

export interface Plan {
  readonly seed: number;
  readonly steps: readonly Step[];
}

/** Counts how often each feature was covered. */
export class Coverage {
  readonly counts = new Map<string, number>();

  add(kind: string, count = 1): void {
    this.counts.set(kind, (this.counts.get(kind) ?? 0) + count);
  }

  merge(other: Iterable<readonly [string, number]>): void {
    for (const [kind, count] of other) this.add(kind, count);
  }

  /** Returns the required features that were never covered. */
  missing(): string[] {
    return REQUIRED.filter((kind) => (this.counts.get(kind) ?? 0) === 0);
  }

  lines(): string[] {
    const kinds = [...new Set([...REQUIRED, ...this.counts.keys()])].sort();
    return kinds.map((kind) => `${String(this.counts.get(kind) ?? 0).padStart(9)}  ${kind}`);
  }
}

export const CONFLICTS = ["ROLLBACK", "ABORT", "FAIL", "IGNORE", "REPLACE"] as const;

/** The places in a statement where an expression can appear. */
export const POSITIONS = [
  "values",
  "set",
  "where",
  "order by",
  "limit",
  "returning",
  "upsert",
  "select list",
  "cte",
  "join",
  "default",
  "trigger",
  "view",
  "check",
] as const;

export type Position = (typeof POSITIONS)[number];

const SCHEMA_KINDS = [
  "table",
  "WITHOUT ROWID",
  "STRICT",
  "AUTOINCREMENT",
  "generated stored column",
  "generated virtual column",
  "partial index",
  "expression index",
  "unique index",
  "trigger BEFORE",
  "trigger AFTER",
  "trigger INSTEAD OF",
  "view",
  "FTS5",
  "FTS5 external content",
  "R*Tree",
  "foreign key CASCADE",
  "foreign key SET NULL",
  "foreign key SET DEFAULT",
  "foreign key RESTRICT",
  "foreign key deferred",
  "CHECK",
  "COLLATE",
  ...CONFLICTS.map((clause) => `ON CONFLICT ${clause}`),
];

const STATEMENT_KINDS = [
  "INSERT VALUES",
  "INSERT many rows",
  "INSERT SELECT",
  "INSERT DEFAULT VALUES",
  "INSERT bulk",
  "INSERT explicit rowid",
  "REPLACE",
  "upsert DO UPDATE",
  "upsert DO NOTHING",
  "UPDATE",
  "UPDATE FROM",
  "UPDATE LIMIT",
  "UPDATE of a key",
  "DELETE",
  "DELETE LIMIT",
  "DELETE all",
  "RETURNING",
  "WITH INSERT",
  "WITH UPDATE",
  "WITH DELETE",
  "WITH RECURSIVE",
  "plan-dependent INSERT",
  "window function",
  "SELECT",
  "view INSERT",
  "FTS5 write",
  "FTS5 command",
  "FTS5 query",
  "fts5vocab",
  "rows and full text in one request",
  "deferred key violated and healed",
  "REPLACE with triggers",
  "blobs",
  "aggregate",
  "json_tree",
  "R*Tree write",
  "R*Tree query",
  "ANALYZE",
  "REINDEX",
  "CREATE INDEX",
  "DROP INDEX",
  "CREATE TABLE AS",
  "ALTER TABLE ADD",
  "ALTER TABLE RENAME",
  "ALTER TABLE RENAME COLUMN",
  "ALTER TABLE DROP COLUMN",
  "ALTER TABLE constraint",
  "DROP TABLE",
  "CREATE TRIGGER",
  "DROP TRIGGER",
  "CREATE VIEW",
  "DROP VIEW",
  "CREATE UNIQUE INDEX",
  "CREATE TABLE",
  "sqlite_sequence write",
  "EXPLAIN",
  "PRAGMA foreign_keys",
  "PRAGMA write",
  "PRAGMA incremental_vacuum",
  "PRAGMA read",
  "refused",
  ...CONFLICTS.map((clause) => `INSERT OR ${clause}`),
  ...CONFLICTS.map((clause) => `UPDATE OR ${clause}`),
];

const EVENT_KINDS = [
  "entry",
  "request of several statements",
  "script",
  "setting of the cluster",
  "request without foreign keys",
  "batch that continues",
  "failed statement of a batch that continues",
  "transaction committed",
  "transaction rolled back",
  "procedure committed",
  "procedure rolled back",
  "failed step of a transaction",
  "nested transaction released",
  "nested transaction rolled back",
  "answer without an entry",
  "failed request",
  "failed request, in the middle of a batch",
  "failed request in a session",
  "failed ANALYZE",
  "ANALYZE rolled back in a nested transaction",
  ...CONFLICTS.map((clause) => `failed OR ${clause}`),
  "writer given up",
  "failed with CONSTRAINT_UNIQUE",
  "failed with CONSTRAINT_CHECK",
  "failed with CONSTRAINT_FOREIGNKEY",
  "failed with CONSTRAINT_NOTNULL",
  "failed with CONSTRAINT_TRIGGER",
  "failed with CONSTRAINT_DATATYPE",
  "commit",
  "leadership lost",
  "entries thrown away",
  "handover",
  "clock ran back",
  "follower restart",
  "follower started again behind every entry",
  "follower re-seeded behind every entry",
  "leader with auto_vacuum",
  "follower re-seeded from a file",
  "follower re-seeded from a backup",
  "follower with one statement in its cache",
];

export const REQUIRED: readonly string[] = [
  ...SCHEMA_KINDS.map((kind) => `schema: ${kind}`),
  ...STATEMENT_KINDS,
  ...POSITIONS.map((position) => `date in ${position}`),
  ...POSITIONS.filter((position) => position !== "check").map((p) => `random in ${p}`),
  ...EVENT_KINDS.map((kind) => `event: ${kind}`),
];
