/**
 * Ghost, on Knex and better-sqlite3. Each write publishes a post with two tags. Its importer then
 * stores 500 posts in one transaction, which is too large for one log entry.
 */

import { ok, strictEqual } from "node:assert";
import { execFile } from "node:child_process";
import { cpSync, mkdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { cachedPackages, compileAddon } from "../../support/programs/npm-packages.ts";
import { ADMIN, type Instance, type WholeApplication } from "./instance.ts";

const VERSION = "6.65.0";
const API = "/ghost/api/admin";
const IMPORTED_POSTS = 500;
/** About 10 KB, which Ghost stores in three formats. */
const TEXT = "A post from the old blog. ".repeat(400);

interface PostList {
  readonly posts: readonly { readonly title: string }[];
  readonly meta: { readonly pagination: { readonly total: number } };
}

/**
 * Unpacks Ghost, and installs the dependencies in its lockfile. npm cannot install it as a
 * dependency, because it depends on archives inside its own package.
 */
async function unpack(dir: string, node: string): Promise<void> {
  const cwd = join(dir, "node_modules/ghost");
  const run = (program: string, ...args: string[]) => promisify(execFile)(program, args, { cwd });
  mkdirSync(cwd, { recursive: true });
  await run("npm", "pack", "--silent", `ghost@${VERSION}`);
  await run("tar", "-xzf", `ghost-${VERSION}.tgz`, "--strip-components=1");
  await run(node, "../pnpm/bin/pnpm.mjs", "install", "--prod", "--ignore-scripts");
  await compileAddon(join(cwd, "node_modules/better-sqlite3"), "build-release", node);
}

function postOf(title: string, text: string) {
  const paragraph = { type: "paragraph", children: [{ type: "text", text }] };
  const lexical = JSON.stringify({ root: { type: "root", children: [paragraph] } });
  return { title, slug: title, status: "published", lexical };
}

async function importPosts(app: Instance): Promise<void> {
  const posts = Array.from({ length: IMPORTED_POSTS }, (_, n) => postOf(`imported-${n}`, TEXT));
  const content = JSON.stringify({ meta: { version: VERSION }, data: { posts } });
  const form = new FormData();
  form.set("importfile", new Blob([content], { type: "application/json" }), "export.json");
  await app.request(`POST ${API}/db/`, form);
  await app.until("the import ended", () => /content-import (completed|failed)/.test(app.log));
  ok(app.log.includes("content-import completed"), "the import failed");
  const { meta } = await app.request<PostList>(`GET ${API}/posts/?filter=slug:~'imported-'`);
  strictEqual(meta.pagination.total, IMPORTED_POSTS);
}

export const GHOST: WholeApplication = {
  name: "Ghost",
  packages: (node) =>
    cachedPackages(`ghost-${VERSION}`, ["pnpm@12.4.2"], {
      afterInstall: (dir) => unpack(dir, node),
    }),
  file: "content/data/ghost.db",
  varying: /_at(_ts)?$|\.(password|secret|session_(id|data)|firstRequest|lastRequest|lifetime)$/,
  // Ids and secrets, RSA keys, and the time in the tag of the import.
  random: /\b[\da-f]{24,}\b|-----BEGIN[^']+|(#Import |hash-import-)[^']+/g,
  // Ghost fills this table after a random number of days, which is zero in one start of four.
  timed: ["milestones"],
  async start(app) {
    const { modules, dir, port } = app.options;
    // This is the layout that Ghost's installer creates.
    symlinkSync(join(modules, "ghost"), join(dir, "current"));
    cpSync(join(modules, "ghost/content"), join(dir, "content"), { recursive: true });
    app.write("config.production.json", {
      url: app.url,
      server: { host: "127.0.0.1", port },
      database: { client: "better-sqlite3", connection: { filename: join(dir, GHOST.file) } },
      paths: { contentPath: join(dir, "content") },
      logging: { transports: ["stdout"] },
      // These settings keep Ghost from sending mail and statistics.
      mail: { transport: "stub" },
      security: { staffDeviceVerification: false },
      privacy: { useTinfoil: true },
      explore: { update_url: null },
    });
    app.spawn("ghost/index.js", {});
    await app.logged("Ghost booted");
    app.headers["origin"] = app.url;
    await app.request(`POST ${API}/authentication/setup/`, {
      setup: [{ ...ADMIN, name: "Ada", blogTitle: "Blog" }],
    });
    await app.request(`POST ${API}/session/`, { username: ADMIN.email, password: ADMIN.password });
    return {
      add: (name) =>
        app.request(`POST ${API}/posts/`, { posts: [{ ...postOf(name, name), tags: ["a", "b"] }] }),
      async list() {
        const { posts } = await app.request<PostList>(`GET ${API}/posts/?filter=tag:'a'&limit=100`);
        return posts.map(({ title }) => title);
      },
      finish: () => importPosts(app),
    };
  },
};
