/**
 * Prints the API reference from the public declarations and their docstrings, one Markdown page per
 * entry point.
 */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { type Declaration, isHidden, type PublicApi, ROOT } from "./public-api.ts";

export const REFERENCE_DIR = join(ROOT, "docs/reference");

/**
 * Returns the pages by file name. Each declaration appears on the first page from which it can be
 * reached.
 */
export function printReference(api: PublicApi): Record<string, string> {
  const links = new Map<Declaration, string>();
  const pages = api.entryPoints.flatMap(({ specifier, exports }) => {
    if (exports.size === 0) return [];
    const page = `${specifier.replace("balsa/", "")}.md`;
    const exported = [...exports.values()].flat();
    // A set also iterates over the values that are added on the way.
    const reached = new Set(exported.sort((a, b) => rankOf(a) - rankOf(b)));
    for (const each of reached) for (const used of api.dependenciesOf(each)) reached.add(used);
    const own = [...reached].filter((each) => !links.has(each));
    const anchors = own.map(({ name }) => name.toLowerCase());
    for (const [at, each] of own.entries()) {
      // GitHub numbers the anchors of repeated headings.
      const repeats = anchors.slice(0, at).filter((anchor) => anchor === anchors[at]).length;
      links.set(each, `${page}#${anchors[at]}${repeats === 0 ? "" : `-${repeats}`}`);
    }
    const linkTo = (target: Declaration, name = target.name) => `[${name}](${links.get(target)})`;
    const index = [...exports].map(([name, [first]]) => (first ? linkTo(first, name) : name));
    const sections = own.flatMap((each) => {
      const used = api.dependenciesOf(each).filter((other) => other !== each);
      const seeAlso = [...new Set(used.map((other) => linkTo(other)))].join(", ");
      return [`## ${each.name}`, ...printDeclaration(api, each), seeAlso && `Types: ${seeAlso}`];
    });
    const paragraphs = [
      `# ${specifier}`,
      "Generated from the docstrings by `npm run api`. [API](../API.md) explains the behaviour.",
      `Exports: ${index.join(", ")}`,
      ...sections,
    ];
    return [[page, `${paragraphs.filter((text) => text !== "").join("\n\n")}\n`]];
  });
  return Object.fromEntries(pages);
}

/** Sorts functions first, then classes, then types. */
function rankOf({ node }: Declaration): number {
  return { TSDeclareFunction: 0, ClassDeclaration: 1 }[node.type] ?? 2;
}

/**
 * A class has a heading for each member. Other types keep their members' docstrings in the code
 * block.
 */
function printDeclaration(api: PublicApi, declaration: Declaration): string[] {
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
    ...shown.flatMap((member) => [`### ${member.name}`, ...printDeclaration(api, member)]),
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
