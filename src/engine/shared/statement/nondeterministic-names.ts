/**
 * Rejects writes that use functions, collations or virtual tables from extensions that are not
 * declared deterministic.
 *
 * A writer also checks the whole schema on startup, because the schema may predate the current
 * declaration.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import type { KnownExtension } from "../../../model/extension.ts";
import { splitStatements } from "../../../model/tokenizer.ts";
import { EngineFault } from "../sqlite/engine-fault.ts";
import { type StatementShape, shapeOf } from "./statement-shape.ts";

/** Maps each lowercase name to the extension that defines it. */
export interface UndeclaredNames {
  readonly functions: ReadonlyMap<string, string>;
  readonly collations: ReadonlyMap<string, string>;
  readonly modules: ReadonlyMap<string, string>;
}

/** Functions that SQLite calls to implement the operators of the same name. */
const OPERATORS = ["like", "glob", "regexp", "match"];

/**
 * Collects the names from extensions that are not declared deterministic. Returns null if there are
 * no such extensions.
 */
export function undeclaredNames(extensions: readonly KnownExtension[]): UndeclaredNames | null {
  const undeclared = extensions.filter(({ deterministic }) => !deterministic);
  if (undeclared.length === 0) return null;
  const namesOf = (kind: "functions" | "collations" | "modules") =>
    new Map(
      undeclared.flatMap(({ name, [kind]: names }) => names.map((one) => [one, name] as const)),
    );
  return {
    functions: namesOf("functions"),
    collations: namesOf("collations"),
    modules: namesOf("modules"),
  };
}

/** @throws BalsaError REFUSED if the statement uses an undeclared name */
export function refuseUndeclared(shape: StatementShape, undeclared: UndeclaredNames): void {
  const found = findUndeclared(shape, undeclared);
  if (found === null) return;
  throw new BalsaError(
    "REFUSED",
    `${found} is not allowed in a write: the extension is not declared deterministic, so it may differ ` +
      "between nodes; read it first and pass what you need as parameters, or start all nodes with " +
      "--extension PATH#deterministic if its results are the same everywhere",
  );
}

/**
 * Checks the schema when a writer starts.
 * @throws EngineFault if an object uses an undeclared name
 */
export function checkSchemaDeclared(database: Database, undeclared: UndeclaredNames): void {
  const objects = database
    .prepare<unknown[], { type: string; name: string; sql: string }>(
      "SELECT type, name, sql FROM main.sqlite_schema WHERE sql IS NOT NULL",
    )
    .all();
  for (const { type, name, sql } of objects) {
    for (const statement of splitStatements(sql)) {
      const found = findUndeclared(shapeOf(statement), undeclared);
      if (found === null) continue;
      throw new EngineFault(
        `${type} ${name} uses ${found}, which is not declared deterministic; start all nodes with ` +
          "--extension PATH#deterministic as before, and drop this object before removing the declaration",
      );
    }
  }
}

function findUndeclared(shape: StatementShape, undeclared: UndeclaredNames): string | null {
  for (const [name, extension] of undeclared.functions) {
    const isOperator = OPERATORS.includes(name) && shape.names.has(name);
    if (isOperator || shape.functions.has(name)) return `${name}() from the extension ${extension}`;
  }
  for (const [name, extension] of undeclared.collations) {
    if (shape.collations.has(name)) return `the collation ${name} from the extension ${extension}`;
  }
  for (const [name, extension] of undeclared.modules) {
    // SQLite also accepts a string as a table name.
    if (!shape.names.has(name) && !shape.strings.has(name)) continue;
    return `the virtual table ${name} from the extension ${extension}`;
  }
  const tokenizer = foreignTokenizer(shape);
  if (tokenizer === null) return null;
  return `a tokenizer that is not SQLite's own (${tokenizer}) and may come from an extension`;
}

/** SQLite's built-in tokenizers. There is no way to list the tokenizers that extensions add. */
const TOKENIZERS = new Set(["ascii", "porter", "simple", "trigram", "unicode61"]);
const TOKENIZE = /\btokenize\s*=\s*["'`[]*(\w+)(?:\s+(\w+))?/gi;

function foreignTokenizer({ verb, names, text }: StatementShape): string | null {
  if (verb !== "create" || !names.has("virtual") || !names.has("tokenize")) return null;
  const found = [...text.matchAll(TOKENIZE)];
  if (found.length === 0) return "tokenize";
  for (const [, first = "", second] of found) {
    // Porter stems the words of the tokenizer that follows.
    const named = first.toLowerCase() === "porter" && second !== undefined ? second : first;
    if (!TOKENIZERS.has(named.toLowerCase())) return named;
  }
  return null;
}
