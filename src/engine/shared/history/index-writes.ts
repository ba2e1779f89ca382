/**
 * Records the statements that write a virtual table themselves, rather than through a trigger, and
 * what they may have taken their text from (docs/decisions/undo.md#full-text-indexes).
 */

import type { StatementShape } from "../statement/statement-shape.ts";
import { isVirtual, type Layout, type Lineage } from "./lineage.ts";
import { partsOf, writeOf } from "./probe.ts";

/** Stands for text that the app has supplied, which it may have read from any table. */
export const ANY_TABLE = "\0any";

export interface DirectWrites {
  /** The origins of the tables that the mistake's statements have read, or `ANY_TABLE`. */
  readonly mistaken: Set<string>;
  /** The same for the later statements. */
  readonly later: Set<string>;
}

export interface IndexWriteState {
  /** By the present name of the virtual table. */
  readonly byIndex: ReadonlyMap<string, DirectWrites>;
  /** The origins of the tables that statements have deleted from, as from a queue. */
  readonly drained: ReadonlySet<string>;
}

export class IndexWrites {
  readonly state = { byIndex: new Map<string, DirectWrites>(), drained: new Set<string>() };
  readonly #targets = new WeakMap<StatementShape, string | undefined>();

  /** @param words those of the statement's `Reach` */
  noteWrite(
    shape: StatementShape,
    words: ReadonlySet<string>,
    { lineage, layout }: { readonly lineage: Lineage; readonly layout: Layout },
    time: keyof DirectWrites,
  ): void {
    const { names, strings, parameters } = shape;
    if (shape.target === null && !this.#targets.has(shape))
      this.#targets.set(shape, writeOf(partsOf(shape.text, () => false))?.table);
    const target = shape.target ?? this.#targets.get(shape) ?? "";
    const originOf = (table: string) =>
      lineage.find(({ name, exists }) => exists && name === table)?.origin ?? ANY_TABLE;
    if (!isVirtual(layout.get(target) ?? { sql: "" })) {
      if (shape.target === null) this.state.drained.add(originOf(target));
      return;
    }
    // A command such as 'optimize' changes no entry, and 'rebuild' selects none.
    if (shape.sendsFtsCommand && strings.size > 0 && !strings.has("delete-all")) return;
    const read = [...words].filter((one) => one !== target && layout.has(one));
    const isCopy = names.has("select") && parameters.count === 0 && read.length > 0;
    for (const source of isCopy ? read.map(originOf) : [ANY_TABLE])
      this.#writesOf(target)[time].add(source);
  }

  noteSchemaChange(earlier: Layout, layout: Layout): void {
    const added = [...layout].find(([name, table]) => !earlier.has(name) && isVirtual(table));
    for (const [name, writes] of [...this.state.byIndex]) {
      if (added === undefined || !earlier.has(name) || layout.has(name)) continue;
      for (const time of ["mistaken", "later"] as const)
        for (const source of writes[time]) this.#writesOf(added[0])[time].add(source);
    }
  }

  #writesOf(index: string): DirectWrites {
    const writes = this.state.byIndex.get(index) ?? { mistaken: new Set(), later: new Set() };
    this.state.byIndex.set(index, writes);
    return writes;
  }
}
