/** Measures the tables and indexes of a database with one ordinary read. */

import { invariant } from "../../std/invariant.ts";
import type { Database } from "./database.ts";

/** `internalBytes`, `freeBytes` and the `totalBytes` of all tables add up to `bytes`. */
export interface SpaceUsage {
  readonly bytes: number;
  /** Largest first. */
  readonly tables: TableSize[];
  /** The schema, the tables of SQLite and Balsa, and the pointer maps of `auto_vacuum`. */
  readonly internalBytes: number;
  readonly freeBytes: number;
}

interface TableSize extends ObjectSize {
  /** Includes the parts. */
  readonly totalBytes: number;
  /** Its indexes, or the shadow tables that store a virtual table. Largest first. */
  readonly parts: ObjectSize[];
}

interface ObjectSize {
  readonly name: string;
  readonly kind: "table" | "virtual" | "index" | "shadow";
  /** Null for a virtual table, because counting its rows could run any code. */
  readonly rows: number | null;
  readonly bytes: number;
}

interface Layout {
  readonly pageBytes: number;
  readonly pages: number;
  readonly freePages: number;
  readonly tables: { name: string; kind: "table" | "virtual" | "shadow" }[];
  readonly indexes: { name: string; table: string }[];
}

/**
 * Returns the `Layout` as JSON, and then one row for each page, all from one snapshot. The pages
 * are not summed in SQL, because the read deadline restarts only when rows are returned.
 *
 * The root page of a b-tree comes first, and carries its name. Each cell is a row, except in the
 * interior pages of a rowid table, which have no payload.
 */
const PAGES = `
SELECT json_object(
  'pageBytes', (SELECT page_size FROM pragma_page_size),
  'pages', (SELECT page_count FROM pragma_page_count),
  'freePages', (SELECT freelist_count FROM pragma_freelist_count),
  'tables', json((SELECT json_group_array(json_object('name', name, 'kind', type)) FROM pragma_table_list
    WHERE schema = 'main' AND type <> 'view' AND name NOT GLOB 'sqlite_*')),
  'indexes', json((SELECT json_group_array(json_object('name', name, 'table', tbl_name)) FROM sqlite_schema
    WHERE type = 'index'))
), NULL
UNION ALL SELECT iif(path = '/', name, NULL), iif(payload = 0, 0, ncell) FROM dbstat`;

type PageRow = [layout: string, rows: null] | [root: string | null, rows: number];

/** Reads every used page of one node's copy. */
export async function measureTables(db: Database): Promise<SpaceUsage> {
  const trees = new Map<string, { pages: number; rows: number }>();
  let tree = { pages: 0, rows: 0 };
  let layout: Layout | null = null;
  const source = db.with({ raw: true, integers: "auto" }).prepare<PageRow>(PAGES).iterate();
  for await (const [text, rows] of source) {
    if (rows === null) {
      layout = JSON.parse(text);
      continue;
    }
    if (text !== null) {
      tree = { pages: 0, rows: 0 };
      trees.set(text, tree);
    }
    tree.pages += 1;
    tree.rows += rows;
  }
  invariant(layout !== null, "the query returns the layout");
  const { pageBytes } = layout;
  const tables = groupByTable(layout, (name, kind) => {
    // A virtual table has no b-tree.
    const { pages = 0, rows = null } = trees.get(name) ?? {};
    return { name, kind, rows, bytes: pages * pageBytes };
  });
  const bytes = layout.pages * pageBytes;
  const freeBytes = layout.freePages * pageBytes;
  const internalBytes = tables.reduce((rest, one) => rest - one.totalBytes, bytes - freeBytes);
  return { bytes, tables, internalBytes, freeBytes };
}

function groupByTable(
  { tables, indexes }: Layout,
  sizeOf: (name: string, kind: ObjectSize["kind"]) => ObjectSize,
): TableSize[] {
  const virtual = tables
    .flatMap(({ name, kind }) => (kind === "virtual" ? name : []))
    .sort((one, other) => other.length - one.length);
  const groups: { table: ObjectSize; parts: ObjectSize[] }[] = [];
  const partsOf = new Map<string, ObjectSize[]>();
  for (const { name, kind } of tables.toSorted((a, b) => a.name.length - b.name.length)) {
    // The name of a shadow table extends that of its virtual table, which has thus been added.
    const owner = kind === "shadow" ? virtual.find((one) => name.startsWith(`${one}_`)) : undefined;
    const shared = owner === undefined ? undefined : partsOf.get(owner);
    const parts = shared ?? [];
    partsOf.set(name, parts);
    if (shared === undefined) groups.push({ table: sizeOf(name, kind), parts });
    else parts.push(sizeOf(name, kind));
  }
  for (const { name, table } of indexes) partsOf.get(table)?.push(sizeOf(name, "index"));
  return groups
    .map(({ table, parts }) => ({
      ...table,
      totalBytes: parts.reduce((sum, { bytes }) => sum + bytes, table.bytes),
      parts: parts.sort((one, other) => other.bytes - one.bytes || byName(one, other)),
    }))
    .sort((one, other) => other.totalBytes - one.totalBytes || byName(one, other));
}

function byName(one: ObjectSize, other: ObjectSize): number {
  return one.name < other.name ? -1 : 1;
}
