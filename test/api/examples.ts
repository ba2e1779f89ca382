/** Type-checks the `@example` blocks of docstrings, and finds public functions without one. */

import { spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { blocksOf } from "../support/guide-blocks.ts";
import { type Declaration, isHidden, type PublicApi, ROOT, TSC } from "./public-api.ts";

const SCOPE = join(ROOT, "test/api/example-scope.ts");
const API_PAGE = "docs/API.md";
const IMPORT = /^import\s[^;]*;/gm;

export interface Example {
  /** The source file, relative to the repository. */
  readonly path: string;
  /** The line at which `code` begins. */
  readonly line: number;
  readonly code: string;
}

/** An example ends at the next tag, or with its docstring. */
export function examplesIn(path: string, text: string): Example[] {
  return [...text.matchAll(/\* @example\b(.*?)(?=^\s*\* @|\*\/)/gms)].map((match) => ({
    path,
    line: text.slice(0, match.index).split("\n").length,
    code: match[1]!.replaceAll(/^ *\* ?/gm, ""),
  }));
}

/** Returns the examples of the docstrings, and the code blocks of docs/API.md. */
export function readExamples(): Example[] {
  const names = readdirSync(join(ROOT, "src"), { recursive: true, encoding: "utf8" });
  const paths = names.filter((name) => name.endsWith(".ts")).map((name) => join("src", name));
  const blocks = blocksOf(API_PAGE).filter(({ kind }) => kind === "program");
  return [
    ...paths.flatMap((path) => examplesIn(path, readFileSync(join(ROOT, path), "utf8"))),
    ...blocks.map(({ place, text }) => {
      return { path: API_PAGE, line: Number(place.split(":")[1]) + 1, code: text };
    }),
  ];
}

/**
 * Checks all examples in one run of tsc.
 * @returns the errors, each with the position in its source file
 */
export function checkExamples(api: PublicApi, examples: readonly Example[]): string[] {
  const dir = join(api.dir, "examples");
  mkdirSync(dir);
  for (const [at, example] of examples.entries()) {
    writeFileSync(join(dir, `${at}.mts`), programOf(api, example));
  }
  const compilerOptions = {
    strict: true,
    noEmit: true,
    skipLibCheck: true,
    allowImportingTsExtensions: true,
    module: "nodenext",
    target: "esnext",
    lib: ["esnext"],
    types: ["node"],
    paths: Object.fromEntries(api.entryPoints.map(({ specifier, file }) => [specifier, [file]])),
  };
  writeFileSync(join(dir, "tsconfig.json"), JSON.stringify({ compilerOptions }));
  const tsc = spawnSync(TSC, ["--pretty", "false"], { cwd: dir, encoding: "utf8" });
  if (tsc.status === 0) return [];
  const output = `${tsc.stdout}${tsc.stderr}`.trim() || `tsc failed: ${tsc.error ?? tsc.signal}`;
  return output.split(/\n(?=\S)/).map((error) => {
    return error.replace(/^(\d+)\.mts\((\d+),\d+\)/, (_, at, line) => {
      const example = examples[Number(at)]!;
      return `${example.path}:${example.line + Number(line) - 1}`;
    });
  });
}

/**
 * Wraps an example in a module, without moving its lines. A name refers to the first of these that
 * has it: the example's own declarations and imports, the entry point in whose folder it is,
 * example-scope.ts, and the other entry points.
 */
function programOf(api: PublicApi, { path, code }: Example): string {
  const ownImports = (code.match(IMPORT) ?? []).join(" ").replaceAll("\n", " ");
  const taken = new Set([
    "default",
    ...(ownImports.replaceAll(/"[^"]*"/g, "").match(/\w+/g) ?? []),
  ]);
  const used = new Set(code.match(/\w+/g));
  const own = api.entryPoints.filter(({ file }) => {
    return path.startsWith(`${dirname(api.sourceOf(file))}/`);
  });
  const imports = [...own, { file: SCOPE, specifier: SCOPE }, ...api.entryPoints].map(
    ({ file, specifier }) => {
      const names = api.exportedNames(file).filter((name) => used.has(name) && !taken.has(name));
      for (const name of names) taken.add(name);
      return names.length === 0 ? "" : `import { ${names} } from "${specifier}";`;
    },
  );
  const body = code.replaceAll(IMPORT, (text) => text.replaceAll(/[^\n]/g, ""));
  return `${imports.join("")}${ownImports} export async function example() {${body}\n}\n`;
}

/**
 * Lists the exported functions and classes, and the public methods of these classes, whose
 * docstring lacks the tag.
 * A method is exempt if it is `@internal`, and a class if its constructor is.
 */
export function functionsWithout(api: PublicApi, tag: "@example" | "@throws"): string[] {
  const exported = new Set(api.entryPoints.flatMap(({ exports }) => [...exports.values()].flat()));
  const all = [...exported].flatMap((declaration) => [declaration, ...api.membersOf(declaration)]);
  const functions = all.filter((each) => {
    return isFunction(each) || (tag === "@example" && isConstructible(api, each));
  });
  const labelOf = ({ file, name }: Declaration) => `${api.sourceOf(file)}: ${name}`;
  // One overload with the tag is enough.
  const complete = functions.filter((each) => each.docstring.includes(tag) || isHidden(each));
  const labels = new Set(functions.map(labelOf));
  for (const declaration of complete) labels.delete(labelOf(declaration));
  return [...labels].sort();
}

function isConstructible(api: PublicApi, declaration: Declaration): boolean {
  const constructors = api
    .membersOf(declaration)
    .filter(({ node }) => node["kind"] === "constructor");
  return declaration.node.type === "ClassDeclaration" && !constructors.some(isHidden);
}

/**
 * Constructors are covered by their class. Methods such as `[Symbol.asyncDispose]` are called by
 * the language.
 */
function isFunction({ node, text }: Declaration): boolean {
  if (node.type === "TSDeclareFunction") return true;
  if (node.type === "MethodDefinition") return node["kind"] === "method" && !node["computed"];
  const isVariable = node.type === "PropertyDefinition" || node.type === "VariableDeclaration";
  return isVariable && /^[\w ]+: [(<].*=>/s.test(text);
}
