/** Dumps the content of a database as text, so that a cluster can be compared with a plain file. */

/** Either a cluster client or a better-sqlite3 database. */
interface Readable {
  prepare(sql: string): { all(): unknown };
}

/**
 * Returns each table's sorted rows as SQL literals, which reveal each value's type. `schema` holds
 * the CREATE statements.
 *
 * Only the type is listed for a column if `varying` matches `table.column`, and the `ignored`
 * tables are left out.
 */
export async function storedRows(
  db: Readable,
  varying?: RegExp,
  ignored: readonly string[] = [],
): Promise<Record<string, string[]>> {
  const texts = async (sql: string) => {
    const rows = (await db.prepare(sql).all()) as { readonly text: string }[];
    return rows.map(({ text }) => text).sort();
  };
  const own = `FROM sqlite_schema WHERE name NOT LIKE 'sqlite%' AND tbl_name NOT IN ('${ignored.join("', '")}')`;
  const content: Record<string, string[]> = { schema: await texts(`SELECT sql AS text ${own}`) };
  for (const table of await texts(`SELECT name AS text ${own} AND type = 'table'`)) {
    const columns = await texts(`SELECT name AS text FROM pragma_table_info('${table}')`);
    const values = columns.map(
      (name) =>
        `'${name}=' || ${varying?.test(`${table}.${name}`) ? "typeof" : "quote"}("${name}")`,
    );
    content[table] = await texts(`SELECT concat_ws(' ', ${values}) AS text FROM "${table}"`);
  }
  return content;
}
