/**
 * Reads the public API: the declarations that can be reached from the `exports` of package.json.
 */

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import manifest from "../../package.json" with { type: "json" };
import {
  childrenOf,
  type SyntaxNode,
  sourceFile,
} from "../../test/support/documents/source-file.ts";

export const ROOT = new URL("../..", import.meta.url).pathname;
export const TSC = join(ROOT, "node_modules/.bin/tsc");

/** A top-level statement of a declaration file, or a member of a class. */
export interface Declaration {
  readonly name: string;
  /** Path of the declaration file. */
  readonly file: string;
  readonly node: SyntaxNode;
  readonly text: string;
  readonly docstring: string;
}

export interface EntryPoint {
  /** The import specifier, such as `balsa/testing`. */
  readonly specifier: string;
  /** Path of the declaration file. */
  readonly file: string;
  /** An exported name has several declarations if it is overloaded. */
  readonly exports: ReadonlyMap<string, readonly Declaration[]>;
}

/** A name in another module or, without `from`, in the same module. */
interface Reference {
  readonly name: string;
  readonly from?: string | undefined;
}

interface Module {
  readonly declarations: Declaration[];
  readonly imports: Map<string, Reference>;
  readonly exports: Map<string, Reference>;
}

/** The property that holds the referenced name, by node type. */
const REFERENCE_PROPERTIES: { readonly [type: string]: string } = {
  ClassDeclaration: "superClass",
  TSClassImplements: "expression",
  TSImportType: "qualifier",
  TSInterfaceHeritage: "expression",
  TSTypeQuery: "exprName",
  TSTypeReference: "typeName",
};

const INTERNAL = /@(internal|hidden)\b/;

export class PublicApi {
  readonly dir: string;
  readonly entryPoints: readonly EntryPoint[];
  readonly #modules = new Map<string, Module>();

  /**
   * Emits the declarations of src/ into `dir`, so that the result does not depend on the age of
   * dist/.
   */
  constructor(dir: string) {
    this.dir = dir;
    const flags = ["--emitDeclarationOnly", "--noCheck", "--outDir", dir];
    execFileSync(TSC, ["-p", ROOT, ...flags], { stdio: "inherit" });
    this.entryPoints = Object.entries(manifest.exports).flatMap(([subpath, target]) => {
      if (typeof target === "string") return [];
      const file = join(dir, relative("dist", target.types));
      const names = this.exportedNames(file);
      const exports = new Map(names.map((name) => [name, this.#exported(file, name)]));
      return [{ specifier: join(manifest.name, subpath), file, exports }];
    });
  }

  exportedNames(file: string): string[] {
    return [...this.#module(file).exports.keys()].sort();
  }

  /** The path of a declaration file's source, relative to the repository. */
  sourceOf(file: string): string {
    return join("src", relative(this.dir, file)).replace(/\.d\.ts$/, ".ts");
  }

  /**
   * The members of a class, including private and `@internal` ones. Empty for other declarations.
   */
  membersOf({ name, file, node }: Declaration): Declaration[] {
    if (node.type !== "ClassDeclaration") return [];
    const text = readFileSync(file, "utf8");
    return childrenOf(node["body"] as SyntaxNode).map((member) => {
      return declarationOf(`${name}.${nameOf(member["key"])}`, file, text, member);
    });
  }

  /**
   * The declarations that this one refers to. Internal ones are skipped, and so are constructors,
   * because most take internal classes.
   */
  dependenciesOf(declaration: Declaration): Declaration[] {
    const hidden = this.membersOf(declaration).filter(isHidden);
    const found: Declaration[] = [];
    const visit = (node: SyntaxNode): void => {
      if (node["kind"] === "constructor" || hidden.some((member) => member.node === node)) return;
      const name = nameOf(node[REFERENCE_PROPERTIES[node.type] ?? ""]);
      const from = node.type === "TSImportType" ? nameOf(node["source"]) : undefined;
      if (name !== undefined) found.push(...this.#resolve(declaration.file, { name, from }));
      for (const child of childrenOf(node)) visit(child);
    };
    visit(declaration.node);
    return found.filter(({ docstring }) => !INTERNAL.test(docstring));
  }

  #exported(file: string, name: string): Declaration[] {
    const reference = this.#module(file).exports.get(name);
    if (reference === undefined) throw new Error(`${file} does not export ${name}`);
    return this.#resolve(file, reference);
  }

  /** Empty for globals, type parameters and the types of other packages. */
  #resolve(file: string, { name, from }: Reference): Declaration[] {
    if (from !== undefined) {
      if (!from.startsWith(".")) return [];
      return this.#exported(join(dirname(file), from.replace(/\.[jt]s$/, ".d.ts")), name);
    }
    const { imports, declarations } = this.#module(file);
    const [first = "", member = ""] = name.split(".");
    const imported = imports.get(first);
    if (imported === undefined) return declarations.filter((each) => each.name === first);
    return this.#resolve(file, imported.name === "*" ? { ...imported, name: member } : imported);
  }

  #module(file: string): Module {
    const module = this.#modules.get(file) ?? readModule(file);
    this.#modules.set(file, module);
    return module;
  }
}

/** Whether applications cannot or must not use this member of a class. */
export function isHidden({ node, docstring }: Declaration): boolean {
  const isPrivate = (node["key"] as SyntaxNode | undefined)?.type === "PrivateIdentifier";
  return isPrivate || node["accessibility"] === "private" || INTERNAL.test(docstring);
}

function readModule(file: string): Module {
  const text = readFileSync(file, "utf8");
  const module: Module = { declarations: [], imports: new Map(), exports: new Map() };
  for (const statement of childrenOf(sourceFile(file, text).program)) {
    const from = nameOf(statement["source"]);
    if (statement.type === "ExportAllDeclaration") throw new Error(`${file}: name each export`);
    if (statement.type === "ExportDefaultDeclaration") {
      module.exports.set("default", { name: nameOf(statement["declaration"])! });
      continue;
    }
    for (const { local, imported, exported } of (statement["specifiers"] ?? []) as SyntaxNode[]) {
      if (exported) module.exports.set(nameOf(exported)!, { name: nameOf(local)!, from });
      else module.imports.set(nameOf(local)!, { name: nameOf(imported) ?? "*", from });
    }
    const node = (statement["declaration"] ?? statement) as SyntaxNode;
    const [variable] = (node["declarations"] ?? []) as SyntaxNode[];
    const name = nameOf((variable ?? node)["id"]);
    if (name === undefined) continue;
    module.declarations.push(declarationOf(name, file, text, node, statement.start));
    if (node !== statement) module.exports.set(name, { name });
  }
  return module;
}

/** @param start where the statement begins, including `export` */
function declarationOf(
  name: string,
  file: string,
  fileText: string,
  node: SyntaxNode,
  start = node.start,
): Declaration {
  const before = fileText.slice(0, start).trimEnd();
  const docstring = before.endsWith("*/") ? before.slice(before.lastIndexOf("/**")) : "";
  return { name, file, node, text: fileText.slice(node.start, node.end), docstring };
}

/** The text of an identifier, a string literal, or a qualified name such as `a.b`. */
function nameOf(value: unknown): string | undefined {
  if (value === undefined || value === null) return undefined;
  const node = value as SyntaxNode;
  const parts = () => childrenOf(node).map(nameOf).join(".");
  return (node["name"] ?? node["value"] ?? parts()) as string;
}
