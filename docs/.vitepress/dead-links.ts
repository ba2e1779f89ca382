/** Checks the links of a built site, including their anchors, which VitePress does not check. */

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

const ORIGIN = "http://site.invalid";
const TARGETS = /<(?:a|img|link|script)\b[^>]*? (?:href|src)="([^"]*)"/g;

/** Returns each link of the pages and of llms.txt that leads nowhere if `dir` is served at `base`. */
export function deadLinks(dir: string, base: string): string[] {
  const names = readdirSync(dir, { recursive: true, encoding: "utf8" });
  const files = new Set(names.map((name) => base + name));
  const pages = new Map(
    names
      .filter((name) => name.endsWith(".html") || name === "llms.txt")
      .map((name) => [base + name, readFileSync(join(dir, name), "utf8")]),
  );
  return [...pages].flatMap(([page, text]) => {
    const found = text.matchAll(page.endsWith(".html") ? TARGETS : /\]\(([^)]+)\)/g);
    return [...new Set([...found].map(([, link = ""]) => link))].flatMap((link) => {
      const { origin, pathname, hash } = new URL(link, ORIGIN + page);
      if (origin !== ORIGIN) return [];
      const path = decodeURI(pathname).replace(/\/$/, "/index.html");
      const id = ` id="${decodeURI(hash.slice(1))}"`;
      const exists = hash === "" ? files.has(path) : pages.get(path)?.includes(id);
      return exists ? [] : [`${page}: ${link}`];
    });
  });
}
