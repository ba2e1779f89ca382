/**
 * Prints the API reference from the public declarations and their docstrings, one Markdown page per
 * entry point, and one for each class of the client.
 */

import { readdirSync, readFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { printOptions } from "./options-page.ts";
import { type Declaration, isHidden, type PublicApi, ROOT } from "./public-api.ts";

export const REFERENCE_DIR = join(ROOT, "docs/reference");

/** The client is too large for one page, so each of its classes has a page in this folder. */
const CLIENT = "balsa";
const SHARED_TYPES = `${CLIENT}/types.md`;

/** The groups of an entry point's exports, by rank. */
const KINDS = ["Functions", "Classes", "Types and constants"];

/**
 * Returns the pages by path. Each declaration belongs to the first entry point from which it can be
 * reached.
 */
export function printReference(api: PublicApi): Record<string, string> {
  const homes = new Map<Declaration, string>();
  for (const { specifier, exports } of api.entryPoints) {
    const exported = [...exports.values()].flat().sort((a, b) => rankOf(a) - rankOf(b));
    const own = reachedFrom(api, exported, (each) => !homes.has(each));
    const split = specifier === CLIENT ? splitClient(api, own) : null;
    for (const each of own) homes.set(each, split?.get(each) ?? pageOf(specifier));
  }
  const declaredOn = (page: string) => [...homes.keys()].filter((each) => homes.get(each) === page);
  const linkTo = (from: string, target: Declaration, name = target.name) => {
    const page = homes.get(target)!;
    const path = relative(dirname(from), page);
    if (page === pageOfClass(target)) return `[${name}](${path})`;
    // GitHub numbers the anchors of repeated headings.
    const repeats = declaredOn(page)
      .filter((each) => each.name === target.name)
      .indexOf(target);
    return `[${name}](${path}#${target.name.toLowerCase()}${repeats === 0 ? "" : `-${repeats}`})`;
  };
  const entryPoints = api.entryPoints.filter(({ exports }) => exports.size > 0);
  const paths = new Set([...entryPoints.map((one) => pageOf(one.specifier)), ...homes.values()]);
  const pages = [...paths].map((page) => {
    const toApi = relative(join("reference", dirname(page)), "API.md");
    const note = `Generated from the docstrings by \`make api\`. [API](${toApi}) explains the behaviour.`;
    const entryPoint = entryPoints.find(({ specifier }) => pageOf(specifier) === page);
    const exports = [...(entryPoint?.exports ?? [])];
    const index = KINDS.flatMap((kind, rank) => {
      const links = exports.flatMap(([name, [first]]) => {
        if ((first === undefined ? KINDS.length - 1 : rankOf(first)) !== rank) return [];
        return [first === undefined ? name : linkTo(page, first, name)];
      });
      return links.length === 0 ? [] : [`${kind}: ${links.join(", ")}`];
    });
    const sections = declaredOn(page).flatMap((each) => {
      const used = api.dependenciesOf(each).filter((other) => other !== each);
      const seeAlso = [...new Set(used.map((other) => linkTo(page, other)))].join(", ");
      const types = seeAlso && `Types: ${seeAlso}`;
      if (page !== pageOfClass(each)) {
        return [`## ${each.name}`, ...printDeclaration(api, each, "###"), types];
      }
      return [`# ${each.name}`, note, ...printDeclaration(api, each, "##"), types];
    });
    const title = entryPoint?.specifier ?? (page === SHARED_TYPES ? "Shared types" : null);
    const paragraphs = [...(title === null ? [] : [`# ${title}`, note]), ...index, ...sections];
    return [page, `${paragraphs.filter((text) => text !== "").join("\n\n")}\n`];
  });
  return { ...Object.fromEntries(pages), "options.md": printOptions() };
}

/** Returns the pages that are in the repository, by path. */
export function readReference(): Record<string, string> {
  const names = readdirSync(REFERENCE_DIR, { recursive: true, encoding: "utf8" });
  const pages = names.filter((name) => name.endsWith(".md"));
  return Object.fromEntries(
    pages.map((name) => [name, readFileSync(join(REFERENCE_DIR, name), "utf8")]),
  );
}

function pageOf(specifier: string): string {
  return `${specifier.replace("balsa/", "")}.md`;
}

function pageOfClass({ name }: Declaration): string {
  return `${CLIENT}/${name.replaceAll(/(?<=.)[A-Z]/g, "-$&").toLowerCase()}.md`;
}

/** Returns those of the roots and their dependencies that pass the filter, breadth first. */
function reachedFrom(
  api: PublicApi,
  roots: readonly Declaration[],
  passes: (declaration: Declaration) => boolean,
): Declaration[] {
  // A set also iterates over the values that are added on the way.
  const reached = new Set(roots.filter(passes));
  for (const each of reached) {
    for (const used of api.dependenciesOf(each).filter(passes)) reached.add(used);
  }
  return [...reached];
}

/**
 * Assigns the client's declarations to pages. A type is on the page of the only class that uses it,
 * or with the functions if only they use it, and otherwise among the shared types.
 */
function splitClient(api: PublicApi, all: readonly Declaration[]): Map<Declaration, string> {
  const pages = new Map<Declaration, string>();
  const isType = (each: Declaration) => rankOf(each) === 2;
  for (const owner of all.filter((each) => !isType(each))) {
    const page = rankOf(owner) === 0 ? pageOf(CLIENT) : pageOfClass(owner);
    pages.set(owner, page);
    for (const type of reachedFrom(api, api.dependenciesOf(owner), isType)) {
      pages.set(type, (pages.get(type) ?? page) === page ? page : SHARED_TYPES);
    }
  }
  return new Map(all.map((each) => [each, pages.get(each) ?? SHARED_TYPES]));
}

/** Sorts functions first, then classes, then types. */
function rankOf({ node }: Declaration): number {
  return { TSDeclareFunction: 0, ClassDeclaration: 1 }[node.type] ?? 2;
}

/**
 * A class has a heading for each member. Other types keep their members' docstrings in the code
 * block.
 */
function printDeclaration(api: PublicApi, declaration: Declaration, level: string): string[] {
  const { text, docstring } = declaration;
  const members = api.membersOf(declaration);
  const head = members.length === 0 ? text : text.slice(0, text.indexOf(" {\n"));
  const signature = head.replaceAll(/^declare |import\("\.[^"]*"\)\./g, "");
  const shown = members.filter((member) => !isHidden(member));
  const source = readFileSync(join(ROOT, api.sourceOf(declaration.file)), "utf8");
  const describesFile = source.startsWith(docstring);
  return [
    codeBlock(signature),
    ...(describesFile ? [] : printDocstring(docstring)),
    ...shown.flatMap((member) => [
      `${level} ${member.name}`,
      ...printDeclaration(api, member, level),
    ]),
  ];
}

function printDocstring(docstring: string): string[] {
  const text = docstring.slice(3, -2).replaceAll(/^ *\* ?/gm, "");
  const parts = text.trim().split(/^(?=@\w)/m);
  return parts.map((part) => {
    if (part.startsWith("@example")) return codeBlock(part.replace("@example", "").trim());
    return part
      .replace(/^@param (\w+)/, "`$1`:")
      .replace(/^@(\w)(\w+)/, (_, first, rest) => `**${first.toUpperCase()}${rest}**`)
      .trim();
  });
}

function codeBlock(code: string): string {
  return `\`\`\`ts\n${code}\n\`\`\``;
}
