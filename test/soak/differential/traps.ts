/**
 * Generates tables with one column for each kind of constraint, along with valid and invalid
 * values. This lets a statement fail on any row for any reason.
 */

import type { BindValue } from "../../../src/model/value.ts";
import type { RandomChoices } from "../determinism/random-choices.ts";
import type { Schema } from "../determinism/schemas.ts";

const MIN_INTEGER = -(2n ** 63n);

/** A value that is used either as an SQL literal or as a parameter. */
export type Cell = BindValue;

export interface TrapColumn {
  readonly name: string;
  readonly type: string;
  /** Returns a valid value. `unique` is different for each row. */
  readonly fits: (unique: number) => Cell;
  /** The invalid values. `same` stands for the value in the previous row. */
  readonly fails: readonly (Cell | "same")[];
}

export interface TrapTable {
  readonly name: string;
  readonly columns: readonly TrapColumn[];
  readonly rowid: boolean;
}

interface Design extends TrapColumn {
  readonly constraint: string;
  /** Returns any additional statements that the table needs. */
  readonly after?: (table: string) => string[];
}

const CLAUSES = ["", " ON CONFLICT FAIL", " ON CONFLICT IGNORE", " ON CONFLICT REPLACE"];
const ACTIONS = ["CASCADE", "CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"];
export const PARENTS = 6;
const raise = (table: string, event: string, row: string): string =>
  `CREATE TRIGGER ${table}_${event} ${event === "DELETE" ? "AFTER" : "BEFORE"} ${event} ON ${table} BEGIN
     SELECT CASE ${row}.m WHEN 'abort' THEN RAISE(ABORT, 'trap') WHEN 'fail' THEN RAISE(FAIL, 'trap')
       WHEN 'ignore' THEN RAISE(IGNORE) WHEN 'rollback' THEN RAISE(ROLLBACK, 'trap') END;
   END`;

/** Returns a column for each way in which a write can fail. */
function designs(random: RandomChoices): Design[] {
  const hasClauses = random.chance(0.2);
  const clause = () => (hasClauses ? random.pick(CLAUSES) : "");
  const jsonKind = random.pick(["STORED", "VIRTUAL"]);
  const deferred = random.chance(0.3) ? " DEFERRABLE INITIALLY DEFERRED" : "";
  const reference = `REFERENCES hp(id) ON DELETE ${random.pick(ACTIONS)} ON UPDATE ${random.pick(ACTIONS)}${deferred}`;
  const event = random.pick(["INSERT", "UPDATE", "DELETE"]);
  return [
    {
      name: "u",
      type: "INTEGER",
      constraint: `UNIQUE${clause()}`,
      fits: (unique) => unique,
      fails: ["same", 1, 2],
    },
    {
      name: "n",
      type: "TEXT",
      constraint: `NOT NULL${clause()}`,
      fits: (unique) => `n${unique % 5}`,
      fails: [null],
    },
    {
      name: "k",
      type: "INTEGER",
      constraint: "CHECK (k <> 13)",
      fits: (unique) => unique % 9,
      fails: [13],
    },
    {
      name: "o",
      type: "INTEGER",
      constraint: "CHECK (abs(o) >= 0)",
      fits: (unique) => unique % 4,
      fails: [MIN_INTEGER],
    },
    {
      name: "p",
      type: "INTEGER",
      constraint: reference,
      fits: (unique) => (unique % 3 === 0 ? null : 1 + (unique % PARENTS)),
      fails: [999],
    },
    { name: "s", type: "INTEGER", constraint: "", fits: (unique) => unique, fails: ["many", "x"] },
    {
      name: "j",
      type: "TEXT",
      constraint: "",
      fits: (unique) => `{"a":${unique % 4}}`,
      fails: ["{bad"],
      after: (table) => [
        random.chance(0.5)
          ? `CREATE INDEX ${table}_j ON ${table}(json_extract(j, '$.a'))`
          : `ALTER TABLE ${table} ADD COLUMN jg AS (json_extract(j, '$.a')) VIRTUAL`,
        ...(jsonKind === "STORED" ? [`CREATE INDEX ${table}_jv ON ${table}(json_valid(j))`] : []),
      ],
    },
    {
      name: "x",
      type: "INTEGER",
      constraint: "",
      fits: (unique) => unique % 7,
      fails: [MIN_INTEGER],
      after: (table) => {
        const unique = random.chance(0.2) ? "UNIQUE " : "";
        const where = random.chance(0.3) ? " WHERE x <> 3" : "";
        return [`CREATE ${unique}INDEX ${table}_x ON ${table}(abs(x))${where}`];
      },
    },
    {
      name: "m",
      type: "TEXT",
      constraint: "",
      fits: (unique) => `m${unique % 3}`,
      fails: ["abort", "abort", "fail", "ignore", "rollback"],
      after: (table) => [raise(table, event, event === "DELETE" ? "old" : "new")],
    },
  ];
}

/**
 * Adds two or three of these tables to the schema, along with their parent and a table of partly
 * malformed JSON. The number is kept small because a trigger on one table changes how Balsa
 * executes writes to the others.
 */
export function addTraps(random: RandomChoices, schema: Schema): TrapTable[] {
  schema.ddl.push(
    "CREATE TABLE hp(id INTEGER PRIMARY KEY, v)",
    `INSERT INTO hp VALUES ${random.list(PARENTS, (i) => `(${i + 1}, ${i})`).join(", ")}`,
    "CREATE TABLE hj(id INTEGER PRIMARY KEY, v)",
    `INSERT INTO hj(v) VALUES ('[1]'), ('[2, 3]'), ('{bad'), ('[4]')`,
  );
  schema.tables.push({ ...plain("hp", ["id", "v"]), keys: ["id"] });
  const names = designs(random).map(({ name }) => name);
  const chosen = random.chance(0.3)
    ? [random.pick(names)]
    : random.some(names, random.pick([0.3, 0.6]));
  return random.list(random.between(2, 3), (i) => addTable(random, schema, `h${i}`, chosen));
}

function addTable(
  random: RandomChoices,
  schema: Schema,
  name: string,
  names: readonly string[],
): TrapTable {
  const rowid = random.chance(0.8);
  const options = [...(rowid ? [] : ["WITHOUT ROWID"]), ...(random.chance(0.4) ? ["STRICT"] : [])];
  const key = random.weighted([
    [5, "INTEGER PRIMARY KEY"],
    [rowid ? 2 : 0, "INTEGER PRIMARY KEY AUTOINCREMENT"],
    [1, "TEXT PRIMARY KEY"],
  ]);
  const id: TrapColumn = {
    name: "id",
    type: key.split(" ")[0] ?? "",
    fits: (unique) => (key.startsWith("TEXT") ? `i${unique}` : unique),
    fails: ["x", "same", 1, ...(rowid ? [] : [null])],
  };
  const known = designs(random).filter((design) => names.includes(design.name));
  const chosen = known.filter(() => known.length === 1 || random.chance(0.7));
  const parts = chosen.map((column) => `${column.name} ${column.type} ${column.constraint}`.trim());
  const filler = "v ANY";
  const list = [`id ${key}`, ...parts, filler].join(", ");
  schema.ddl.push(`CREATE TABLE ${name}(${list}) ${options.join(", ")}`.trim());
  schema.ddl.push(...chosen.flatMap(({ after }) => after?.(name) ?? []));
  const columns = [id, ...chosen, value];
  schema.tables.push({
    name,
    columns: columns.map((column) => ({ name: column.name, type: column.type, generated: false })),
    keys: ["id"],
    rowid,
  });
  return { name, columns, rowid };
}

const value: TrapColumn = { name: "v", type: "ANY", fits: (unique) => unique, fails: [] };

function plain(name: string, columns: readonly string[]) {
  const described = columns.map((column) => ({ name: column, type: "", generated: false }));
  return { name, columns: described, keys: [], rowid: true };
}
