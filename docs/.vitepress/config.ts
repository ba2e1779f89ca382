/** Builds the manual's site into build/site/ with VitePress. CONTRIBUTING.md describes it. */

import { cpSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join, posix } from "node:path";
import { slug } from "github-slugger";
import { defineConfig } from "vitepress";
import manifest from "../../package.json" with { type: "json" };
import { deadLinks } from "./dead-links.ts";
import { isImage, llmsText, pageName, pageOf, ROOT, sidebar, siteFiles } from "./pages.ts";

const SOURCE = join(ROOT, "build/site-source");
const SITE = join(ROOT, "build/site");
const base = posix.join("/", process.env["SITE_BASE"] ?? "", "/");
const files = siteFiles();
/** Only a release knows this. */
const repository = process.env["REPOSITORY_URL"];

// VitePress reads one folder, so the pages are collected there.
rmSync(SOURCE, { recursive: true, force: true });
for (const file of files) {
  // The files are also served unchanged, for llms.txt.
  cpSync(join(ROOT, file), join(SOURCE, "public", file));
  if (isImage(file)) continue;
  const page = join(SOURCE, pageName(file));
  mkdirSync(dirname(page), { recursive: true });
  writeFileSync(page, pageOf(file));
}
// A page is compiled to a module that imports Vue.
symlinkSync(join(ROOT, "docs/.vitepress/node_modules"), join(SOURCE, "node_modules"));
cpSync(join(ROOT, "src/console/web/icon.svg"), join(SOURCE, "public/icon.svg"));
writeFileSync(join(SOURCE, "public/llms.txt"), llmsText(manifest.description, base));

export default defineConfig({
  title: "Balsa",
  description: manifest.description,
  base,
  srcDir: SOURCE,
  srcExclude: ["public/**"],
  outDir: SITE,
  head: [["link", { rel: "icon", href: `${base}icon.svg` }]],
  // The guides link to a local cluster.
  ignoreDeadLinks: "localhostLinks",
  markdown: {
    // Links must find the same anchors as in the repository.
    anchor: { slugify: slug },
    attrs: { disable: true },
    languageAlias: { haproxy: "ini" },
    config(markdown) {
      // Vue would evaluate double braces.
      markdown.renderer.rules["code_inline"] = (tokens, at) =>
        `<code v-pre>${markdown.utils.escapeHtml(tokens[at].content)}</code>`;
      const fence = markdown.renderer.rules["fence"];
      markdown.renderer.rules["fence"] = (tokens, at, ...rest) =>
        tokens[at].info === "mermaid"
          ? `<Diagram text="${markdown.utils.escapeHtml(tokens[at].content)}" />`
          : fence(tokens, at, ...rest);
    },
  },
  vite: {
    // The search index is one large chunk, which is loaded at the first search.
    build: { chunkSizeWarningLimit: 2000 },
  },
  themeConfig: {
    logo: "/icon.svg",
    nav: [
      { text: "Manual", link: "/docs/" },
      { text: "API", link: "/docs/API" },
      { text: "Runbooks", link: "/docs/operating/runbooks" },
      { text: `Changes in ${manifest.version}`, link: "/docs/CHANGELOG" },
      ...(repository ? [{ text: "Source", link: repository }] : []),
    ],
    sidebar: [{ text: "Overview", link: "/" }, ...sidebar()],
    outline: [2, 3],
    search: {
      provider: "local",
      options: {
        detailedView: true,
        miniSearch: {
          searchOptions: {
            combineWith: "AND",
            // Most readers want a guide, rather than a signature, or a feature's design or history.
            boostDocument: (page) =>
              /decisions|SPEC|CHANGELOG|\/(src|test|docs\/reference)\//.test(page) ? 0.3 : 1,
          },
        },
      },
    },
  },
  buildEnd() {
    const dead = deadLinks(SITE, base);
    if (dead.length > 0) throw new Error(`the site has dead links:\n${dead.join("\n")}`);
  },
});
