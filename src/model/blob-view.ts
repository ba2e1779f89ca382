/** The view `db_blob_value`, which clients create, and nodes check for an outdated definition. */

export const BLOB_VIEW_NAME = "db_blob_value";

/**
 * The query is written so that older versions of SQLite can read the schema.
 * It is stored as one line, because drizzle-kit exits if it finds a view with more. It joins
 * the parts as text, which would corrupt them in UTF-16, so an invalid JSON path raises an error.
 */
export const BLOB_QUERY = `\
SELECT id, name, type, size, CASE WHEN length(CAST('a' AS BLOB)) = 1 THEN CAST(coalesce((\
SELECT group_concat(data, '') OVER (ORDER BY part ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) \
FROM db_blob_chunk AS k WHERE k.content = b.content LIMIT 1), '') AS BLOB) \
ELSE json_extract('{}', 'this database is UTF-16: read db_blob_chunk instead') END AS data \
FROM db_blob AS b`;

export const BLOB_VIEW = `CREATE VIEW IF NOT EXISTS ${BLOB_VIEW_NAME} AS\n${BLOB_QUERY}`;

/** Before 0.5.0, the view gave NULL for a blob above this size. */
export const OLD_BYTES_MAX = 6_291_456;
/** The text that identifies that definition. */
export const OLD_LIMIT = `CASE WHEN size <= ${OLD_BYTES_MAX} THEN`;

/** Selects the view, and any triggers that an application has put on it. */
export const VIEW_DEFINITIONS = `SELECT type, sql FROM sqlite_schema WHERE lower(tbl_name) = '${BLOB_VIEW_NAME}'`;

export interface ViewDefinition {
  readonly type: string;
  readonly sql: string;
}

/** Returns the script that replaces the old view, or null if the view is current or absent. */
export function viewReplacement(found: readonly ViewDefinition[]): string | null {
  if (!found.some(({ type, sql }) => type === "view" && sql.includes(OLD_LIMIT))) return null;
  const triggers = found.flatMap(({ type, sql }) => (type === "trigger" ? sql : []));
  return [`DROP VIEW ${BLOB_VIEW_NAME}`, BLOB_VIEW, ...triggers].join(";\n");
}
