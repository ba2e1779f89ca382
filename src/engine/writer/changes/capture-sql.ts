/**
 * Builds the temporary triggers of a followed table (docs/decisions/changes.md#capture).
 *
 * They note in `balsa_touched` each key whose row a statement may change, with the row as it was
 * before the statement. The first note of a key counts, and a needless one does no harm.
 */

import { FEED_REFUSAL } from "../../../model/changes.ts";
import {
  isOperator,
  quoteName,
  quoteText,
  type Token,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import {
  collateOf,
  type FeedTable,
  packedKey,
  packedRow,
  type UniqueIndex,
} from "../../shared/changes/followed-table.ts";
import { ROWID_NAMES } from "../../shared/sqlite/table-reader.ts";
import { CAPTURE_TRIGGER } from "../../shared/statement/bytecode.ts";

export const TRIGGER_EVENTS = [
  "BEFORE INSERT",
  "AFTER INSERT",
  "BEFORE UPDATE",
  "AFTER UPDATE",
  "BEFORE DELETE",
] as const;

type TriggerEvent = (typeof TRIGGER_EVENTS)[number];

/** A unique key as SQL. `where` is the condition of a partial index. */
interface UniqueKey {
  readonly parts: readonly { readonly value: string; readonly collation: string }[];
  readonly where: string;
}

export function triggerName(id: number, event: TriggerEvent): string {
  return `${CAPTURE_TRIGGER}${id}_${event.replace(" ", "_").toLowerCase()}`;
}

export class CaptureSql {
  readonly #id: number;
  readonly #table: FeedTable;
  /** The name under which statements refer to the table. `NEW` and `OLD` must stay free. */
  readonly #alias: string;
  readonly #from: string;
  readonly #uniques: readonly UniqueKey[];

  /** @param id a positive number that identifies the table in `balsa_touched` */
  constructor(id: number, table: FeedTable) {
    const name = table.heading.table;
    this.#id = id;
    this.#table = table;
    this.#alias = /^(new|old)$/i.test(name) ? "balsa_row" : quoteName(name);
    this.#from = `FROM main.${quoteName(name)} AS ${this.#alias}`;
    // A conflict in an index that contains the rowid is also one of the rowid.
    this.#uniques = table.uniques
      .filter(({ parts }) => parts.every((part) => part.name === null || part.name !== table.rowid))
      .map(uniqueKeyOf);
  }

  /**
   * `balsa_touch` returns whether the running statement or one of its triggers uses REPLACE, or
   * NULL for an insert that needs no notes.
   */
  get triggers(): string {
    const mayReplace = `max(balsa_touch(${this.#id}), ${Number(this.#table.replaces)})`;
    const [oldKey, newKey] = [packedKey(this.#table, "OLD."), packedKey(this.#table, "NEW.")];
    const isMoved = `${oldKey} <> ${newKey}`;
    const bodies: { [event in TriggerEvent]: string[] } = {
      "BEFORE INSERT": this.#noteConflicts("1"),
      "AFTER INSERT": [this.#note(newKey, "NULL", "WHERE 1"), ...this.#checks(mayReplace, true)],
      "BEFORE UPDATE": [
        ...this.#noteConflicts(mayReplace),
        this.#noteRows(this.#isRow("OLD.")),
        // A foreign key action can change the row under its new key before the AFTER trigger runs.
        this.#note(newKey, this.#rowAt(newKey), `WHERE ${isMoved}`),
      ],
      "AFTER UPDATE": [
        this.#note(newKey, "NULL", `WHERE ${isMoved}`),
        ...this.#checks(mayReplace, false),
      ],
      "BEFORE DELETE": [`SELECT ${mayReplace}`, this.#noteRows(this.#isRow("OLD."))],
    };
    const on = `ON main.${quoteName(this.#table.heading.table)}`;
    const conditions: { [event in TriggerEvent]?: string } = {
      "BEFORE INSERT": `WHEN ${mayReplace}`,
      "AFTER INSERT": `WHEN ${mayReplace} IS NOT NULL`,
    };
    return TRIGGER_EVENTS.map((event) => {
      const when = conditions[event] ?? "";
      const head = `CREATE TEMP TRIGGER ${triggerName(this.#id, event)} ${event} ${on} ${when}`;
      return `${head} BEGIN ${bodies[event].join(";\n")}; END;`;
    }).join("\n");
  }

  /** Selects the packed change of each noted key, after the given `balsa_order`. */
  get changes(): string {
    return `SELECT balsa_order, balsa_pack(balsa_old, ${this.#rowAt("balsa_key")})
      FROM main.balsa_touched WHERE +balsa_table = ${this.#id} AND balsa_order > ?
      ORDER BY balsa_order`;
  }

  /** Selects the packed change that has inserted the row with the given rowid. */
  get insertion(): string {
    const rowid = quoteName(this.#table.rowid ?? "");
    return `SELECT balsa_pack(NULL, ${packedRow(this.#table)}) ${this.#from} WHERE ${rowid} = ?`;
  }

  /** A query that compiles only if the triggers can evaluate the table's indexes. */
  get trial(): string {
    const row = `(${this.#namedColumns("NULL")}) AS ${this.#alias}`;
    const values = this.#uniques.flatMap(({ parts, where }) => [
      where,
      ...parts.map(({ value }) => value),
    ]);
    return `SELECT ${["1", ...values].join()} FROM ${row}`;
  }

  #note(key: string, old: string, source: string, id = this.#id): string {
    // An upsert's clause also holds if the outer statement has one such as OR REPLACE.
    return `INSERT INTO balsa_touched (balsa_table, balsa_key, balsa_old)
      SELECT ${id}, ${key}, ${old} ${source} ON CONFLICT DO NOTHING`;
  }

  #noteRows(condition: string): string {
    const table = this.#table;
    return this.#note(packedKey(table), packedRow(table), `${this.#from} WHERE ${condition}`);
  }

  /**
   * Notes the rows that the new row would replace, because REPLACE fires no trigger for them. The
   * values that were looked up are noted too, under the negative id.
   */
  #noteConflicts(condition: string): string[] {
    const { rowid } = this.#table;
    const newRow = `FROM (${this.#namedColumns()}) AS ${this.#alias}`;
    const statements = this.#uniques.flatMap(({ parts, where }, at) => {
      const matches = parts.map(
        ({ value, collation }) =>
          `${value} COLLATE ${collation} = (SELECT ${value} ${newRow} WHERE ${where})`,
      );
      return [
        this.#noteRows([condition, where, ...matches].join(" AND ")),
        this.#note(
          lookup(at, parts),
          "NULL",
          `${newRow} WHERE ${condition} AND ${where}`,
          -this.#id,
        ),
      ];
    });
    if (rowid === null) return statements;
    const looked = `balsa_pack(-1, NEW.${quoteName(rowid)})`;
    return [
      ...statements,
      this.#noteRows(`${condition} AND ${this.#isRow("NEW.")}`),
      this.#note(looked, "NULL", `WHERE ${condition}`, -this.#id),
    ];
  }

  /** Fails the statement if the stored row has a key that the BEFORE trigger has not looked up. */
  #checks(condition: string, isInsert: boolean): string[] {
    const { rowid, heading } = this.#table;
    const isUnknown = (...keys: string[]) =>
      `NOT EXISTS (SELECT 1 FROM main.balsa_touched
        WHERE balsa_table = ${-this.#id} AND balsa_key IN (${keys.join()}))`;
    const faults = this.#uniques.map(
      ({ parts, where }, at) => `${where} AND ${isUnknown(lookup(at, parts))}`,
    );
    // A BEFORE trigger sees -1 for a rowid that SQLite will choose.
    if (isInsert && rowid !== null)
      faults.push(isUnknown("balsa_pack(-1, -1)", `balsa_pack(-1, NEW.${quoteName(rowid)})`));
    const raise = `RAISE(ABORT, ${quoteText(FEED_REFUSAL + heading.table)})`;
    const where = `${condition} AND ${this.#isRow("NEW.")} AND (${faults.join(" OR ")})`;
    return faults.length === 0 ? [] : [`SELECT ${raise} ${this.#from} WHERE ${where}`];
  }

  /** Selects `NEW` with the table's column names, on which an index's expressions can run. */
  #namedColumns(value?: string): string {
    const { columns, rowid } = this.#table;
    const names = columns.map(({ name }) => name);
    const isFree = (alias: string) => !names.some((name) => name.toLowerCase() === alias);
    if (rowid !== null) names.push(...ROWID_NAMES.filter(isFree));
    return `SELECT ${names.map(quoteName).map((name) => `${value ?? `NEW.${name}`} AS ${name}`)}`;
  }

  #isRow(prefix: string): string {
    const { rowid, heading } = this.#table;
    if (rowid !== null) return `${quoteName(rowid)} = ${prefix}${quoteName(rowid)}`;
    return this.#hasKey((at) => prefix + quoteName(heading.key[at] ?? ""));
  }

  #hasKey(valueAt: (at: number) => string): string {
    const { heading } = this.#table;
    return heading.key
      .map((name, at) => `${quoteName(name)} ${collateOf(heading, at)} = ${valueAt(at)}`)
      .join(" AND ");
  }

  /** Returns the packed row that has exactly this packed key, or NULL. */
  #rowAt(key: string): string {
    const table = this.#table;
    const { heading, rowid } = table;
    const valueAt = (at: number) => `balsa_unpack(${key}, ${at})`;
    const find = (condition: string) =>
      `(SELECT ${packedRow(table)} ${this.#from} WHERE ${condition} AND ${packedKey(table)} = ${key})`;
    const byKey = find(this.#hasKey(valueAt));
    if (heading.isKeyNullable !== true) return byKey;
    return `ifnull(${byKey}, ${find(`${quoteName(rowid ?? "")} = ${valueAt(heading.key.length)}`)})`;
  }
}

function lookup(index: number, parts: UniqueKey["parts"]): string {
  return `balsa_pack(${index}, ${parts.map(({ value }) => value)})`;
}

/** SQLite has the expressions and the condition of an index only as part of its text. */
function uniqueKeyOf({ sql, parts }: UniqueIndex): UniqueKey {
  const text = sql ?? "";
  const tokens = tokenize(text);
  const terms: Token[][] = [[]];
  let at = tokens.findIndex((token) => isOperator(text, token, "(")) + 1;
  for (let depth = 0; at < tokens.length; at += 1) {
    const token = tokens[at] as Token;
    if (isOperator(text, token, "(")) depth += 1;
    if (isOperator(text, token, ")") && depth-- === 0) break;
    if (depth === 0 && isOperator(text, token, ",")) terms.push([]);
    else terms.at(-1)?.push(token);
  }
  const textOf = (some: readonly Token[]) => `(${text.slice(some[0]?.start, some.at(-1)?.end)})`;
  const withoutOrder = (term: Token[] = []) =>
    /^(asc|desc)$/.test(wordOf(text, term.at(-1)) ?? "") ? term.slice(0, -1) : term;
  const condition = tokens.slice(at + 2);
  return {
    parts: parts.map(({ name, coll }, index) => ({
      value: name === null ? textOf(withoutOrder(terms[index])) : quoteName(name),
      collation: quoteName(coll),
    })),
    where: condition.length === 0 ? "1" : textOf(condition),
  };
}
