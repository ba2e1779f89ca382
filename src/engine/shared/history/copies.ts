/**
 * Watches the tables that a migration fills before they replace a tracked one, and that therefore
 * have no triggers of the tracker (docs/decisions/undo.md#tables-and-columns).
 */

import type { StatementShape } from "../statement/statement-shape.ts";
import type { Layout, Lineage } from "./lineage.ts";
import { wordsOf } from "./reach.ts";

/** The columns that were copied from a tracked table under their own names. */
interface Copy {
  readonly origin: string;
  readonly columns: readonly string[];
}

/** The words of `INSERT INTO a (x, y) SELECT x, y FROM b`, joined by NUL. */
const PLAIN_COPY =
  /^insert\0into\0[^\0]+\0(?:\(\0([^()]+)\0\)\0)?select\0(.+)\0from\0([^\0]+)(?:\0order\0by\0[^()]+?)?(?:\0;)?$/s;

/** Splits a list of such words at its own commas, and removes the table's name and the aliases. */
function itemsOf(list: string, table: string): string[] {
  const items: string[][] = [[]];
  let depth = 0;
  for (const word of list.split("\0")) {
    depth += Number(word === "(") - Number(word === ")");
    if (word === "," && depth === 0) items.push([]);
    else items.at(-1)?.push(word);
  }
  return items.map((item) => {
    const start = item[0] === table && item[1] === "." ? 2 : 0;
    return item.slice(start, item.at(-2) === "as" ? -2 : undefined).join("\0");
  });
}

export class Copies {
  /** The tables that may have values which a write has assigned unseen. */
  readonly #edited = new Set<string>();
  readonly #copies = new Map<string, Copy>();

  isEdited(table: string): boolean {
    return this.#edited.has(table);
  }

  isCopiedByName(table: string, origin: string, column: string): boolean {
    const copy = this.#copies.get(table);
    return copy?.origin === origin && copy.columns.includes(column);
  }

  /** @param words those of the statement's `Reach` */
  noteWrite(shape: StatementShape, words: ReadonlySet<string>, lineage: Lineage, layout: Layout) {
    const tracked = (table: string) => lineage.find(({ name, exists }) => exists && name === table);
    const tables = [...words].filter((one) => layout.has(one));
    if (["update", "delete", "replace"].some((one) => words.has(one)))
      for (const table of tables) if (tracked(table) === undefined) this.#edited.add(table);
    const target = shape.insertTarget;
    if (target === null) return;
    if (tables.some((one) => this.#edited.has(one))) this.#edited.add(target);
    this.#copies.delete(target);
    if (!shape.names.has("select")) return;
    const [, into, selected, source = ""] = PLAIN_COPY.exec(wordsOf(shape.text).join("\0")) ?? [];
    const listOf = (list: string | undefined, table: string) =>
      itemsOf(list ?? "*", table).flatMap((one) =>
        one === "*" ? (layout.get(table)?.columns ?? []) : one,
      );
    const [to, from] = [listOf(into, target), listOf(selected, source)];
    const earlier = this.#copies.get(source);
    const origin = tracked(source)?.origin ?? earlier?.origin;
    if (origin === undefined || to.length !== from.length) return;
    const isOriginal = (name: string) => tracked(source) || earlier?.columns.includes(name);
    const columns = to.filter((name, at) => name === from[at] && isOriginal(name));
    this.#copies.set(target, { origin, columns });
  }

  noteSchemaChange({ verb, names, strings }: StatementShape, earlier: Layout, layout: Layout) {
    const added = [...layout.keys()].find((one) => !earlier.has(one));
    if (added === undefined) {
      // A column may have got another name.
      if (verb === "alter") this.#copies.clear();
      return;
    }
    if ([...names, ...strings].some((one) => this.#edited.has(one))) this.#edited.add(added);
    const copy = this.#copies.get([...earlier.keys()].find((one) => !layout.has(one)) ?? "");
    if (copy === undefined) this.#copies.delete(added);
    else this.#copies.set(added, copy);
  }
}
