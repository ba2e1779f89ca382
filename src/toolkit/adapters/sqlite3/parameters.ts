/** Binds parameters following the rules of the `sqlite3` package. */

import { types } from "node:util";
import { splitStatements, type Token } from "../../../model/tokenizer.ts";
import { type Args, Real } from "../../../model/value.ts";
import { driverError } from "./errors.ts";

type Parameter = null | number | bigint | string | Real | Buffer;

/**
 * Parameter values, keyed by 1-based position or by prefixed name. `undefined` leaves the parameter
 * NULL.
 */
export type Bindings = readonly (readonly [key: number | string, value: Parameter | undefined])[];

/** Parses the arguments of a call: `(1, "a")`, `([1, "a"])` or `({ $id: 1, 2: "a" })`. */
export function bindingsOf(given: readonly unknown[]): Bindings {
  const [first] = given;
  if (typeof first === "object" && first !== null && !Array.isArray(first) && !isValue(first)) {
    return Object.entries(first).map(([key, value]) => {
      return [Number.isInteger(Number(key)) ? Number(key) : key, toParameter(value)];
    });
  }
  return Array.from(Array.isArray(first) ? first : given, (value, at) => [
    at + 1,
    toParameter(value),
  ]);
}

function isValue(value: object): boolean {
  return types.isDate(value) || types.isRegExp(value) || ArrayBuffer.isView(value);
}

function toParameter(value: unknown): Parameter | undefined {
  if (value === null || typeof value === "string" || typeof value === "bigint") return value;
  if (typeof value === "boolean") return Number(value);
  // Only 32-bit integers are bound as INTEGER.
  if (typeof value === "number") return (value | 0) === value ? value | 0 : new Real(value);
  if (types.isDate(value)) return new Real(value.getTime());
  if (types.isRegExp(value)) return String(value);
  // Copy the bytes, because the caller may reuse its buffer before the statement is sent.
  if (ArrayBuffer.isView(value)) {
    return Buffer.from(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
  }
  return typeof value === "object" || typeof value === "function" ? "[object Object]" : undefined;
}

/**
 * The first statement in a SQL string, with its parameters numbered as in SQLite. The package
 * ignores any further statements.
 */
export class ParsedStatement {
  readonly text: string;
  /** Each parameter in the text, with its 1-based position. */
  readonly #uses: { readonly token: Token; readonly position: number }[] = [];
  readonly #positions = new Map<string, number>();
  readonly #count: number = 0;

  constructor(sql: string) {
    const { text, tokens } = splitStatements(sql)[0] ?? { text: sql, tokens: [] };
    this.text = text;
    for (const token of tokens) {
      if (token.kind !== "parameter") continue;
      const name = text.slice(token.start, token.end);
      const fixed = /^\?\d/.test(name) ? Number(name.slice(1)) : this.#positions.get(name);
      const position = fixed ?? this.#count + 1;
      if (name !== "?") this.#positions.set(name, position);
      this.#count = Math.max(this.#count, position);
      this.#uses.push({ token, position });
    }
  }

  /**
   * Returns the value for each position.
   * @throws Error SQLITE_RANGE if a value has no matching parameter
   */
  values(bindings: Bindings): Parameter[] {
    const values = new Array<Parameter>(this.#count).fill(null);
    for (const [key, value] of bindings) {
      if (value === undefined) continue;
      const position = typeof key === "number" ? key : (this.#positions.get(key) ?? 0);
      if (position < 1 || position > this.#count) {
        throw driverError("RANGE", "column index out of range");
      }
      values[position - 1] = value;
    }
    return values;
  }

  /**
   * Builds the request. Column names derive from the SQL text, so it is only rewritten if it mixes
   * parameter styles.
   */
  request(values: readonly Parameter[]): { readonly sql: string; readonly args: Args } {
    const names = this.#uses.map(({ token }) => this.text.slice(token.start, token.end));
    if (names.every((name) => name === "?")) return { sql: this.text, args: values };
    const prefixes = new Set(names.map((name) => name.charAt(0)));
    if (prefixes.size > 1 || names.includes("?")) {
      return { sql: this.#replace((position) => `?${position}`), args: values };
    }
    if (prefixes.has("?")) return { sql: this.text, args: values };
    const named = [...this.#positions].map(([name, at]) => [name.slice(1), values[at - 1]]);
    return { sql: this.text, args: Object.fromEntries(named) };
  }

  /** Returns the SQL with the parameter values substituted, for the `trace` event. */
  expanded(values: readonly Parameter[]): string {
    return this.#replace((position) => {
      const value = values[position - 1] ?? null;
      if (typeof value === "string") return `'${value.replaceAll("'", "''")}'`;
      if (value instanceof Buffer) return `x'${value.toString("hex")}'`;
      return String(value instanceof Real ? value.value : (value ?? "NULL"));
    });
  }

  #replace(replacement: (position: number) => string): string {
    let [text, from] = ["", 0];
    for (const { token, position } of this.#uses) {
      text += this.text.slice(from, token.start) + replacement(position);
      from = token.end;
    }
    return text + this.text.slice(from);
  }
}
