/**
 * Selects the files of the site, and derives its navigation and llms.txt from docs/README.md.
 *
 * The site has the repository's layout, so a path in an error message is also a path on the site.
 */

import { readFileSync, statSync } from "node:fs";
import { join, posix } from "node:path";
import { fileURLToPath } from "node:url";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));

const INDEX = "docs/README.md";
const RELATIVE_LINK = /(?<=\]\()(?!\w+:)[^)#\s]+/g;
const LINK = /\[([^\]]+)\]\(([^)]+)\)/g;

export interface MenuItem {
  readonly text: string;
  readonly link?: string;
  readonly items?: MenuItem[];
  readonly collapsed?: boolean;
}

const read = (path: string): string => readFileSync(join(ROOT, path), "utf8");

export const isImage = (path: string): boolean => /\.(png|svg)$/.test(path);

/** Returns the README, the index, and every file that their links lead to. */
export function siteFiles(): string[] {
  const files = new Set(["README.md", INDEX]);
  // A set also iterates over the values that are added on the way.
  for (const file of files) {
    if (!file.endsWith(".md")) continue;
    for (const link of read(file).match(RELATIVE_LINK) ?? []) {
      const path = posix.join(posix.dirname(file), link);
      if (!statSync(join(ROOT, path), { throwIfNoEntry: false })?.isFile()) {
        throw new Error(`${file} links to ${link}, but the site can show only files that exist`);
      }
      files.add(path);
    }
  }
  return [...files];
}

/** Returns the name of a file's page. VitePress would skip a folder that begins with a dot. */
export function pageName(file: string): string {
  const name = file.replace(/(^|\/)\./g, "$1").replace(/(^|\/)README\.md$/, "$1index.md");
  return name.endsWith(".md") ? name : `${name}.md`;
}

/** Returns the Markdown of a file's page. A file that is not Markdown becomes a code block. */
export function pageOf(file: string): string {
  if (!file.endsWith(".md")) {
    const language = posix.extname(file).slice(1).replace("service", "ini").replace("mjs", "js");
    const fence = "`".repeat(5);
    return `---\nsearch: false\n---\n# ${file}\n\n${fence}${language}\n${read(file)}\n${fence}\n`;
  }
  return read(file).replace(RELATIVE_LINK, (link) => {
    const path = posix.join(posix.dirname(file), link);
    return `/${isImage(path) ? path : pageName(path)}`;
  });
}

/** Turns the headings of the index into groups, and the links of its lists into their items. */
export function sidebar(index = pageOf(INDEX)): MenuItem[] {
  const groups: MenuItem[] = [];
  let items: MenuItem[] = [];
  for (const line of index.split("\n")) {
    const [, level, heading] = /^(#{2,3}) (.*)/.exec(line) ?? [];
    if (heading !== undefined) {
      items = [];
      const isTop = level === "##";
      (isTop ? groups : groups.at(-1)?.items)?.push({ text: heading, items, collapsed: !isTop });
    }
    if (!line.startsWith("- ")) continue;
    const links = [...line.matchAll(LINK)].map(([, text = "", link = ""]) => {
      return { text: text.replaceAll("`", ""), link: link.replace(/(?<=\/)index\.md$|\.md$/, "") };
    });
    const label = /^- ([^[]+): \[/.exec(line)?.[1];
    if (label === undefined) items.push(...links);
    else items.push({ text: label, items: links, collapsed: true });
  }
  return groups;
}

/** Returns the index in the format of llms.txt, which has one link on each line. */
export function llmsText(summary: string, base: string, index = read(INDEX)): string {
  const lines = index.split("\n").flatMap((line) => {
    if (/^#{2,3} /.test(line)) return [`\n${line.replace("###", "##")}\n`];
    if (!line.startsWith("- ")) return [];
    const links = [...line.matchAll(LINK)];
    const note =
      links.length === 1 && line.startsWith("- [") ? line.replace(LINK, "").slice(2) : "";
    return links.map(([, text, link = ""]) => {
      return `- [${text}](${posix.join(base, "docs", link)})${note.replace(/^,/, ":")}`;
    });
  });
  const readme = `- [README](${base}README.md): what Balsa is, and how to install it`;
  const text = ["# Balsa\n", `> ${summary}\n`, "## Start\n", readme, ...lines].join("\n");
  // A heading that has only subheadings would be an empty section.
  return `${text.replace(/^## .*\n+(?=## )/gm, "")}\n`;
}
