/**
 * The tables that Balsa stores beside the user's. Schema queries, content digests and exports leave
 * them out.
 */

/** The tables of a database that has a change feed. */
export const FEED_TABLES = ["balsa_feed", "balsa_change", "balsa_touched"];
/** The tables that a database's file can have. */
export const FILE_TABLES = ["balsa_meta", "balsa_session", ...FEED_TABLES];
/** All of them. Only catalog.db has the others. */
export const OWN_TABLES = [
  ...FILE_TABLES,
  "balsa_database",
  "balsa_quarantine",
  "balsa_saved_entry",
  "balsa_token",
  "balsa_move",
  "balsa_limit",
  "balsa_image",
];
/** The same as an SQL list. */
export const OWN_TABLES_SQL = `(${OWN_TABLES.map((name) => `'${name}'`).join(", ")})`;
