/** Uses what the rehearsal has published, starting from empty projects. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { serve } from "@hono/node-server";
import { serveStatic } from "@hono/node-server/serve-static";
import { Hono } from "hono";
import manifest from "../../package.json" with { type: "json" };
import { freePorts } from "../../src/testing/free-ports.ts";
import { until } from "../cli/command.ts";
import type { Sandbox } from "../containers/sandbox.ts";
import { blocksRunBy } from "../support/documents/guide-blocks.ts";
import type { Step } from "../support/runner/steps.ts";
import { Command, environment, type NodeVersion, run } from "./shell.ts";

const { version } = manifest;
const [SQLITE_12, SQLITE_13] = manifest.dependencies["better-sqlite3"].split(" || ");
const [PIN = "", PNPM_SETTINGS = "", PNPM_ON_NODE_20 = ""] = blocksRunBy(
  "docs/PLATFORMS.md",
  import.meta.url,
).map(({ text }) => text);

const APP = `import { connect } from "balsa-client";
const db = connect(process.argv[2]);
await db.sql\`CREATE TABLE IF NOT EXISTS visit (id INTEGER PRIMARY KEY)\`;
await db.sql\`INSERT INTO visit DEFAULT VALUES\`;
console.log("visits:", (await db.sql\`SELECT * FROM visit\`).length);
await db.close();`;

class Project {
  readonly dir: string;
  readonly #env: NodeJS.ProcessEnv;

  constructor(dir: string, env: NodeJS.ProcessEnv) {
    this.dir = dir;
    this.#env = env;
    mkdirSync(dir);
    writeFileSync(join(dir, "package.json"), "{}");
  }

  run(script: string): Promise<string> {
    return run(this.dir, script, this.#env);
  }

  /** Runs `use` while `balsa cluster` is running. */
  async withCluster(port: number, use: (cluster: Command, url: string) => Promise<unknown>) {
    const script = `exec node_modules/.bin/balsa cluster --dir data --port ${port} --no-console`;
    const cluster = await new Command(this.dir, script, this.#env).prints("the cluster is ready");
    await use(cluster, `${/balsa:\/\/\S+/.exec(cluster.output)}`);
    await cluster.stop();
  }
}

/** Tries both packages with each Node and package manager, and returns a project that has both. */
export async function usePackages(dir: string, registry: string, step: Step): Promise<string> {
  writeFileSync(join(dir, ".npmrc"), `registry=${registry}\naudit=false\n`);
  const port = await freePorts(3);
  const create = async (name: string, node: NodeVersion) =>
    new Project(join(dir, name), await environment(node, dir));

  for (const node of [24, 20] as const) {
    for (const tool of ["npm", "pnpm"]) {
      const title = `with ${tool} on Node ${node}, an app with balsa-client uses a cluster of balsa`;
      await step(title, async () => {
        const app = await create(`app-${tool}-${node}`, node);
        const nodes = await create(`nodes-${tool}-${node}`, node);
        if (tool === "pnpm") {
          for (const project of [app, nodes])
            writeFileSync(join(project.dir, "pnpm-workspace.yaml"), PNPM_SETTINGS);
          const settings = PNPM_SETTINGS + (node === 20 ? `\n${PNPM_ON_NODE_20}` : "");
          writeFileSync(join(nodes.dir, "pnpm-workspace.yaml"), settings);
        }
        await app.run(`${tool} add balsa-client`);
        assert.equal(await app.run("find . -name '*.node' -o -name '*.so'"), "");
        writeFileSync(join(app.dir, "app.mjs"), APP);
        await nodes.run(`${tool} add balsa`);
        assert(existsSync(join(nodes.dir, "node_modules/balsa/dist/hooks/other-platform.so")));
        for (const path of [
          `${app.dir}/node_modules/balsa-client`,
          `${nodes.dir}/node_modules/balsa`,
        ])
          assert(JSON.parse(readFileSync(`${path}/package.json`, "utf8")).repository.url, path);
        await nodes.withCluster(port, async (_, url) => {
          assert.match(
            await app.run(`node -v; node app.mjs ${url}`),
            RegExp(`^v${node}.*\nvisits: 1\n$`),
          );
          const status = await nodes.run(
            `${tool} exec ${tool === "npm" ? "--" : ""} balsa status --url ${url}`,
          );
          assert(status.includes(`better-sqlite3 ${node === 20 ? SQLITE_12 : SQLITE_13},`), status);
        });
      });
    }
  }

  const nodes = await create("codegen", 24);
  await step(
    "after kysely-codegen has replaced SQLite, a node prints a fix that lasts",
    async () => {
      await nodes.run("npm add balsa balsa-client");
      writeFileSync(join(nodes.dir, "app.mjs"), APP);
      await nodes.withCluster(port, (_, url) => nodes.run(`node app.mjs ${url}`));
      await nodes.run("npm add kysely-codegen@0.20");
      // npm 12 does not build the older version unless the user allows it.
      const start = `timeout 120 npx balsa cluster --dir data --port ${port} --no-console`;
      await assert.rejects(nodes.run(start), (error) => `${error}`.includes(PIN.trim()));
      await nodes.run("npm install-scripts approve better-sqlite3; npm rebuild better-sqlite3");
      await nodes.withCluster(port, (cluster) => cluster.prints(PIN.trim()));
      await nodes.run(`npm remove kysely-codegen; ${PIN}`);
      await assert.rejects(nodes.run("npm add kysely-codegen@0.20"), /ERESOLVE/);
      await nodes.withCluster(port, async (_, url) => {
        assert.equal(await nodes.run(`node app.mjs ${url}`), "visits: 2\n");
      });
    },
  );
  return nodes.dir;
}

export async function useChartAndImage(
  docker: Sandbox,
  project: string,
  registry: string,
  step: Step,
): Promise<void> {
  const image = `${registry}/balsa:${version}`;
  await step("the published chart and the package's chart name the published image", async () => {
    await docker.run(project, "npx balsa init db-1 db-2 db-3 --kubernetes shop --no-archive");
    const published = `oci://${registry}/charts/balsa --version ${version}`;
    for (const chart of [published, "node_modules/balsa/cluster/deploy/kubernetes"]) {
      const flags = "--namespace shop --set-file folder=production/helm.json";
      const rendered = await docker.run(project, `helm template balsa ${chart} ${flags}`);
      assert.deepEqual([...new Set(rendered.match(/image: .*/g))], [`image: "${image}"`]);
    }
  });

  await step("Docker pulls the image, and the app uses its cluster", async () => {
    const remove = `docker images --quiet ${registry}/balsa | sort -u | xargs docker rmi --force`;
    await docker.run(project, remove);
    const ports = "127.0.0.1:4000-4003:4000-4003";
    const id = await docker.run(
      project,
      `docker run --detach --rm -p ${ports} ${image} cluster --insecure`,
    );
    let log = "";
    const isReady = async () => {
      log = await docker.run(project, `docker logs 2>&1 ${id}`);
      return log.includes("the cluster is ready");
    };
    await until(isReady, () => log);
    const url = /balsa:\/\/\S+/.exec(log);
    assert.equal(await docker.run(project, `node app.mjs ${url}`), "visits: 1\n");
    await docker.run(project, `docker stop ${id}`);
  });
}

/** Serves the site below `base`, as GitHub Pages does, and returns its URL. */
export async function useSite(root: string, base: string, step: Step): Promise<string> {
  const rewriteRequestPath = (path: string) => {
    const file = path.slice(base.length - 1);
    return existsSync(join(root, `${file}.html`)) ? `${file}.html` : file;
  };
  const app = new Hono().use(`${base}*`, serveStatic({ root, rewriteRequestPath }));
  const server = serve({ fetch: app.fetch, hostname: "127.0.0.1", port: 0 });
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}${base}`;
  await step("the site serves llms.txt and all that its first page refers to", async () => {
    const page = await (await fetch(url)).text();
    const links = [...page.matchAll(/(?:href|src)="(?!\w+:|#)([^"]+)"/g)].map(([, to = ""]) => to);
    assert.match(page, /href="https:\/\/example.com\/Owner\/balsa"/);
    assert(
      links.some((link) => link.endsWith(".js")),
      page,
    );
    for (const link of ["llms.txt", ...links])
      assert.equal((await fetch(new URL(link, url), { method: "HEAD" })).status, 200, link);
  });
  await step("the site says how to install the published packages", async () => {
    assert.match(await (await fetch(new URL("README.md", url))).text(), /^ +npm install balsa$/m);
    const stale = "grep -rlE 'not on npm|PATH/TO/balsa|(No|no) image has been|docker pull IMAGE' .";
    assert.equal(await run(root, `${stale} || true`, process.env), "");
  });
  return url;
}
