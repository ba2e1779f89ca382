/**
 * The tables that Balsa stores beside the user's. Schema queries, content digests and exports leave
 * them out.
 */

/** The tables in every database file. */
export const FILE_TABLES = ["balsa_meta", "balsa_session"];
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
