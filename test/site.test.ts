/** Tests the parts of the site that need no generator. `make site` checks the built pages. */

import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { deadLinks } from "../docs/.vitepress/dead-links.ts";
import { llmsText, pageName, pageOf, sidebar, siteFiles } from "../docs/.vitepress/pages.ts";
import { removeDirectory } from "../src/std/files.ts";

const INDEX = `# Documentation
## Guides
### Build
- [Jobs](guides/jobs.md): a queue
- ORMs: [Knex](guides/knex.md), [\`sqlite3\`](guides/sqlite3.md)
## Other
- [A cluster](../cluster/index.md), with three nodes
`;

test("the site has the files outside docs/ that its pages link to, each on a page of its own", () => {
  const files = siteFiles();
  expect(files).toEqual(expect.arrayContaining(["SECURITY.md", "cluster/deploy/compose.yaml"]));
  expect(new Set(files.map(pageName)).size).toBe(files.length);
  const guide = pageOf("docs/guides/docker.md");
  expect(guide).toContain("](/cluster/deploy/compose.yaml.md)");
  expect(pageOf("docs/README.md")).toContain("](/cluster/index.md)");
  expect(pageOf("cluster/deploy/compose.yaml")).toMatch(/^`+yaml\n.*^services:/ms);
});

test("the navigation follows the headings and lists of the index", () => {
  const orms = [
    { text: "Knex", link: "guides/knex" },
    { text: "sqlite3", link: "guides/sqlite3" },
  ];
  const build = [
    { text: "Jobs", link: "guides/jobs" },
    { text: "ORMs", items: orms },
  ];
  expect(sidebar(INDEX)).toMatchObject([
    { text: "Guides", items: [{ text: "Build", items: build }] },
    { text: "Other", items: [{ text: "A cluster", link: "../cluster/" }] },
  ]);
});

test("llms.txt has one link on each line, below the site's path", () => {
  expect(llmsText("A database", "/balsa/", INDEX).split(/\n+/).slice(4, -1)).toEqual([
    "## Build",
    "- [Jobs](/balsa/docs/guides/jobs.md): a queue",
    "- [Knex](/balsa/docs/guides/knex.md)",
    "- [`sqlite3`](/balsa/docs/guides/sqlite3.md)",
    "## Other",
    "- [A cluster](/balsa/cluster/index.md): with three nodes",
  ]);
});

test("a link is dead if its file or anchor is missing, or if it omits the site's path", () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-site-"));
  onTestFinished(() => removeDirectory(dir));
  const good = ["/balsa/", "docs/a.html#here", "https://www.sqlite.org/"];
  const dead = ["docs/b.html", "docs/a.html#there", "/docs/a.html", "#here"];
  const links = [...good, ...dead].map((link) => `<a class="link" href="${link}">a</a>`);
  mkdirSync(join(dir, "docs"));
  writeFileSync(join(dir, "docs/a.html"), '<h2 id="here">Here</h2>');
  writeFileSync(join(dir, "index.html"), links.join(""));
  writeFileSync(join(dir, "llms.txt"), "- [A](/balsa/docs/a.html)\n- [B](/balsa/b.md)");
  expect(deadLinks(dir, "/balsa/")).toEqual([
    ...dead.map((link) => `/balsa/index.html: ${link}`),
    "/balsa/llms.txt: /balsa/b.md",
  ]);
});
