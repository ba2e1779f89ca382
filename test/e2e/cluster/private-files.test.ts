/**
 * Tests that only the owner can read Balsa's files under the usual umask, and that copies of the
 * data contain no tokens.
 */

import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";

const home = mkdtempSync(join(tmpdir(), "balsa-private-"));
const at = (name: string) => join(home, name);
const hashes: string[] = [];
let cluster: TestCluster;

async function run(...argv: string[]): Promise<void> {
  expect(await balsa(...argv)).toMatchObject({ code: 0 });
}

beforeAll(async () => {
  process.umask(0o022);
  // Create the directories in advance, as an operator would.
  for (const name of ["archive", "data", "data/node1", "imported"]) mkdirSync(at(name));
  const archive = `file://${at("archive")}`;
  cluster = await TestCluster.start({
    dir: at("data"),
    args: ["--archive", archive],
    directConnections: true,
  });
  await cluster.ready();
  const db = cluster.connect();
  await db.exec("CREATE TABLE t (a)");
  await cluster.admin.addUser("app", "write");
  for (let count = 0; count < 70; count += 1) {
    const token = await cluster.admin.addToken("app");
    hashes.push(createHash("sha256").update(token).digest("hex"));
    // This write reuses pages that the token list has freed.
    if (count % 10 === 0) await db.exec("INSERT INTO t VALUES (zeroblob(3000))");
  }
  await db.archived((await db.prepare("INSERT INTO t VALUES (1)").run()).index);
  // Force this node to fetch its database from another node.
  await cluster.node(3).kill();
  removeDirectory(cluster.node(3).dir);
  cluster.node(3).start();
  await cluster.voter(3);
  await cluster.caughtUp();

  const endpoints = ["--endpoints", cluster.endpoints.join(",")];
  await run("vacuum", ...endpoints);
  await run("export", at("export.db"), ...endpoints);
  await run("restore", archive, at("restored.db"), "--latest");
  await run("restore", archive, "--latest", "--node", `1=${at("restored")}`);
  await run("import", at("export.db"), "--node", `1=${at("imported")}`);
  await cluster.node(2).stop();
  await run("export", at("stopped.db"), "--dir", cluster.node(2).dir);
}, 120_000);

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

test("other users cannot read any non-empty file that Balsa writes", () => {
  const paths = readdirSync(home, { recursive: true, encoding: "utf8" });
  const readable = paths.filter((path) => {
    const found = statSync(at(path), { throwIfNoEntry: false });
    return found?.isFile() && found.size > 0 && (found.mode & 0o077) !== 0;
  });
  expect(paths).toContain("data/node3/databases/1.db-wal");
  expect(paths).toContain("data/node3/catalog.db-wal");
  expect(readable).toEqual([]);
  expect(statSync(cluster.node(2).dir).mode & 0o777).toBe(0o700);
});

test.each(["export.db", "stopped.db", "restored.db"])("%s contains no token hash", (name) => {
  const count = (path: string) => hashes.filter((hash) => readFileSync(path).includes(hash)).length;
  expect(count(at("data/node2/catalog.db"))).toBeGreaterThan(60);
  expect(count(at("data/node2/main.db"))).toBe(0);
  expect(count(at(name))).toBe(0);
});
