/** A statement under construction, with its parameters and covered features. */

import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { BindValue } from "../../../src/model/value.ts";
import type { Scope } from "./expressions.ts";
import type { Position } from "./plan.ts";

export interface Made {
  readonly statement: StatementWithArgs;
  readonly covers: readonly string[];
}

export class Draft {
  readonly args: BindValue[] = [];
  readonly covers: string[] = [];

  scope(position: Position, columns: readonly string[]): Scope {
    return { position, columns, args: this.args, covers: this.covers };
  }

  done(sql: string, ...covers: readonly string[]): Made {
    return { statement: { sql, args: this.args }, covers: [...covers, ...this.covers] };
  }
}

/** Returns a statement without parameters. */
export function made(sql: string, ...covers: readonly string[]): Made {
  return { statement: { sql }, covers };
}
