/** The content of a database as text, to compare a cluster with a plain file. */

/** A client of a cluster, or a database of better-sqlite3. */
interface Readable {
  prepare(sql: string): { all(): unknown };
}

/**
 * The sorted rows of each table as SQL literals, which show the type of each value; under `schema` the CREATE statements.
 *
 * @param varying columns of which only the type is listed. @param ignored a table to leave out
 */
export async function storedRows(
  db: Readable,
  varying?: RegExp,
  ignored = "",
): Promise<Record<string, string[]>> {
  const texts = async (sql: string) => {
    const rows = (await db.prepare(sql).all()) as { readonly text: string }[];
    return rows.map(({ text }) => text).sort();
  };
  const own = `FROM sqlite_schema WHERE name NOT LIKE 'sqlite%' AND tbl_name <> '${ignored}'`;
  const content: Record<string, string[]> = { schema: await texts(`SELECT sql AS text ${own}`) };
  for (const table of await texts(`SELECT name AS text ${own} AND type = 'table'`)) {
    const columns = await texts(`SELECT name AS text FROM pragma_table_info('${table}')`);
    const values = columns.map(
      (name) => `'${name}=' || ${varying?.test(name) ? "typeof" : "quote"}("${name}")`,
    );
    content[table] = await texts(`SELECT concat_ws(' ', ${values}) AS text FROM "${table}"`);
  }
  return content;
}
