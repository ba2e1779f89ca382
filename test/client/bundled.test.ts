/** Tests that the client works when esbuild bundles it into an app, without its .proto files and package.json. */

import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { build } from "esbuild";
import { afterEach, beforeEach, expect, test } from "vitest";
import { FakeCluster } from "./fake-cluster.ts";

const ROOT = new URL("../..", import.meta.url).pathname;
const APP = `
  import { connect } from "./dist/client/index.js";
  const db = connect({ endpoints: process.argv.slice(2) });
  db.prepare("SELECT 1 AS a").get().then(async (row) => {
    const { leader } = await db.status();
    console.log(JSON.stringify({ row, leader: leader?.id }));
    await db.close();
  });`;
/** gRPC is CommonJS and needs `require`, which ES modules lack. This banner is documented in docs/API.md. */
const BANNER =
  'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);';

let directory: string;
let cluster: FakeCluster;

beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), "balsa-bundled-"));
  cluster = new FakeCluster();
  await cluster.start(3);
  cluster.columns = ["a"];
  cluster.rows = [[1n]];
});

afterEach(() => {
  cluster.stop();
  rmSync(directory, { recursive: true });
});

test.each([
  ["cjs", "app.cjs", {}],
  ["esm", "app.mjs", { banner: { js: BANNER } }],
] as const)(
  "a client bundled as %s can read a row and the cluster status",
  async (format, name, more) => {
    const outfile = join(directory, name);
    const stdin = { contents: APP, resolveDir: ROOT };
    const options = { bundle: true, platform: "node", format, outfile, stdin, ...more } as const;
    expect((await build(options)).warnings).toEqual([]);
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [
      outfile,
      ...cluster.endpoints,
    ]);
    expect(stderr).toBe("");
    expect(JSON.parse(stdout)).toEqual({ row: { a: 1 }, leader: cluster.leader?.id });
  },
);

test("docs/API.md documents the banner that an ESM bundle needs", () => {
  expect(readFileSync(join(ROOT, "docs/API.md"), "utf8")).toContain(BANNER);
});
