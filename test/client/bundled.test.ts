/**
 * Tests that the client works when esbuild bundles it into an app, without its .proto files and
 * package.json.
 */

import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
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
  ["cjs", "app.cjs"],
  ["esm", "app.mjs"],
] as const)(
  "a client bundled as %s can read a row and the cluster status",
  async (format, name) => {
    const outfile = join(directory, name);
    const stdin = { contents: APP, resolveDir: ROOT };
    const options = { bundle: true, platform: "node", format, outfile, stdin } as const;
    expect((await build(options)).warnings).toEqual([]);
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [
      outfile,
      ...cluster.endpoints,
    ]);
    expect(stderr).toBe("");
    expect(JSON.parse(stdout)).toEqual({ row: { a: 1 }, leader: cluster.leader?.id });
  },
);

test("bundling keeps the names of the exported classes", async () => {
  const exported: object = await import(join(ROOT, "dist/client/index.js"));
  const classes = Object.entries(exported).filter(([, value]) => /^class\b/.test(String(value)));
  expect(classes.map(([name]) => name)).toContain("Database");
  for (const [name, value] of classes) expect(value.name).toBe(name);
});
