/** Tells from their statements whether migrations may run in another order. */

import { nameAt, tokensOf, wordOf } from "../../model/tokenizer.ts";
import { type Head, statementsOf } from "./statements.ts";

/** What a statement does with a name. To `extend` a table is to add a column. */
type Use = "define" | "write" | "extend" | "read" | "refer";

const BEFORE_TABLE = ["from", "join", "into", "update", "references"];
const AFTER_FROM = /^(?:select|where|group|order|limit|window|returning|set|values)$/;

/** Returns a name that both migrations use in such a way that their order matters. */
export function conflictOf(one: string, other: string): string | null {
  const others = usesOf(other);
  for (const [name, uses] of usesOf(one))
    for (const second of others.get(name) ?? [])
      if ([...uses].some((first) => !commute(first, second))) return name;
  return null;
}

function commute(one: Use, other: Use): boolean {
  if (one === "define" || other === "define") return false;
  return one === "refer" || other === "refer" || (one === other && one !== "write");
}

function usesOf(sql: string): Map<string, Set<Use>> {
  const uses = new Map<string, Set<Use>>();
  const add = (name: string, use: Use) => uses.set(name, (uses.get(name) ?? new Set()).add(use));
  for (const { head, write, text } of statementsOf(sql)) {
    if (write !== null) add(write.table, "write");
    if (head !== null) for (const [name, use] of usesOfHead(head)) add(name, use);
    for (const [name, use] of tablesIn(text)) add(name, use);
  }
  return uses;
}

function usesOfHead({ verb, type, name, table, newName, isUnique, rest }: Head): [string, Use][] {
  if (verb === "alter" && rest[0] === "add") return [[name, "extend"]];
  const uses: [string, Use][] = [[name, "define"]];
  if (newName !== null) uses.push([newName, "define"]);
  // A trigger or a unique index changes the result of a write, as if it read the rows.
  if (table !== name) uses.push([table, type === "trigger" || isUnique ? "read" : "refer"]);
  return uses;
}

/** Lists the names that stand where a table does, and therefore no columns. */
function* tablesIn(text: string): Generator<[string, Use]> {
  /** Whether each open parenthesis is in a FROM clause. */
  const isInFrom = [false];
  let before = "";
  for (const token of tokensOf(text)) {
    const word = wordOf(text, token) ?? text.slice(token.start, token.end);
    const isTable = BEFORE_TABLE.includes(before);
    const name = isTable ? nameAt(text, token) : null;
    if (isTable && (name === "main" || word === ".")) continue;
    if (name !== null) yield [name, before === "references" ? "refer" : "read"];
    if (word === "(") isInFrom.push(isTable);
    else if (word === ")") isInFrom.pop();
    else if (word === "from" || AFTER_FROM.test(word)) isInFrom.splice(-1, 1, word === "from");
    before = (word === "," || word === "(") && isInFrom.at(-1) ? "from" : word;
  }
}
