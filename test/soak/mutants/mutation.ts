/**
 * A mutant specifies which function it changes, how it changes it, and which tests must fail as a
 * result.
 */

import {
  childrenOf,
  isNode,
  type SourceFile,
  type SyntaxNode,
} from "../../support/documents/source-file.ts";

export interface Mutant {
  /** The rows of docs/SPEC.md whose guard the mutant removes. */
  readonly guards: readonly string[];
  /** What the program does without the guard. */
  readonly effect: string;
  /**
   * `name`, `Class.method`, `Class.#method` or `object.property`. Prefix it with `file.ts ` if the
   * name is ambiguous.
   */
  readonly function: string;
  readonly change: Change;
  /**
   * Test files under test/, written as `raft/paper` or `raft/paper: words of a title`. One test
   * must fail in each.
   */
  readonly killedBy: readonly string[];
}

/**
 * `begin` is code that runs at the start of the function, and may use its parameters or return.
 * `call` names a function or method whose calls are removed, or replaced with the expression
 * `becomes`.
 */
export type Change =
  | { readonly begin: string }
  | { readonly call: string; readonly becomes?: string };

interface Edit {
  readonly start: number;
  readonly end: number;
  readonly text: string;
}

/** Returns the mutated file. Throws if the function, or the call in it, is missing or ambiguous. */
export function mutate(
  files: readonly SourceFile[],
  { function: place, change }: Mutant,
): { readonly path: string; readonly text: string } {
  const [name = "", fileName = ""] = place.split(" ").reverse();
  const candidates = files.filter(({ path }) => path.endsWith(fileName));
  const found = candidates.flatMap((file) => {
    const body = functionsOf(file).get(name);
    return body === undefined ? [] : [{ file, body }];
  });
  const [target] = found;
  if (target === undefined) throw new Error(`a mutant changes ${place}, which does not exist`);
  if (found.length > 1) {
    const paths = found.map(({ file }) => file.path).join(" and ");
    throw new Error(`a mutant changes ${name}, which is in ${paths}: name the file as well`);
  }
  const { file, body } = target;
  const edits =
    "begin" in change ? [insertion(file, body, change.begin)] : replacements(body, change);
  if (edits.length === 0)
    throw new Error(`a mutant changes a call in ${place} that does not exist`);
  let text = file.text;
  for (const edit of edits.reverse()) {
    text = text.slice(0, edit.start) + edit.text + text.slice(edit.end);
  }
  return { path: file.path, text };
}

function insertion(file: SourceFile, { type, start, end }: SyntaxNode, code: string): Edit {
  if (type === "BlockStatement") return { start: start + 1, end: start + 1, text: ` ${code}` };
  return { start, end, text: `{ ${code} return (${file.text.slice(start, end)}); }` };
}

function replacements(
  node: SyntaxNode,
  change: { readonly call: string; readonly becomes?: string },
): Edit[] {
  const callee = node.type === "CallExpression" ? node["callee"] : null;
  if (isNode(callee) && nameOf(callee["property"] ?? callee) === change.call) {
    return [{ start: node.start, end: node.end, text: `(${change.becomes ?? "undefined"})` }];
  }
  return childrenOf(node).flatMap((child) => replacements(child, change));
}

const FUNCTIONS = new WeakMap<SourceFile, Map<string, SyntaxNode>>();

/** Returns the function bodies by name, excluding nested functions. */
function functionsOf(file: SourceFile): ReadonlyMap<string, SyntaxNode> {
  const known = FUNCTIONS.get(file);
  if (known !== undefined) return known;
  const bodies = new Map<string, SyntaxNode>();
  const visit = (node: SyntaxNode, owner: string): void => {
    const own = nameOf(node["id"] ?? node["key"]);
    const name = owner === "" || own === "" ? owner + own : `${owner}.${own}`;
    const value = node["value"] ?? node["init"] ?? node;
    const body = isNode(value) && value.type.includes("Function") ? value["body"] : null;
    if (isNode(body)) bodies.set(name, body);
    else for (const child of childrenOf(node)) visit(child, name);
  };
  visit(file.program, "");
  FUNCTIONS.set(file, bodies);
  return bodies;
}

function nameOf(node: unknown): string {
  if (!isNode(node) || typeof node["name"] !== "string") return "";
  return node.type === "PrivateIdentifier" ? `#${node["name"]}` : node["name"];
}
