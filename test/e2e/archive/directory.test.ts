/** Tests a real cluster that archives to a directory, and the commands that read the archive. */

import { existsSync, mkdirSync, mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Database as Client } from "../../../src/client/index.ts";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { hashToken } from "../../../src/tls/token.ts";
import { balsa } from "../../cli/in-process.ts";
import { RICH_ROWS, RICH_SCHEMA } from "../../support/data/rich-database.ts";

let home = "";
let url = "";
let cluster: TestCluster;
let db: Client;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-backup-"));
  mkdirSync(join(home, "backup"));
  url = `file://${home}/backup`;
  // The nodes compare their content every five seconds.
  const flags = ["--archive-interval-ms", "500", "--content-check-hours", "0.0014"];
  cluster = await TestCluster.start({
    args: ["--archive", url, ...flags],
    directConnections: true,
  });
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec(RICH_SCHEMA);
  await db.exec(RICH_ROWS);
  await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a)");
  await db.archived(1);
});

afterAll(async () => {
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

test("an accidental DELETE is undone by restoring the entry before it", async () => {
  const { index } = await db.prepare("INSERT INTO t (a) VALUES (random())").run();
  const path = join(home, "expected.db");
  expect(await balsa("export", path, "--endpoints", cluster.endpoints.join(","))).toMatchObject({
    code: 0,
  });
  const mistake = await db.prepare("DELETE FROM t").run();
  await db.archived(mistake.index);

  const out = join(home, "out.db");
  const restored = await balsa("restore", url, out, "--index", `${index}`);
  expect(restored.out).toMatch(
    new RegExp(`as of entry ${index},.*\nstored values (verified )?as of`),
  );
  expect(restored.code).toBe(0);
  expect(readFileContent(out)).toEqual(readFileContent(path));
  const file = new Database(out, { readonly: true });
  const own = file.prepare("SELECT name FROM sqlite_schema WHERE name LIKE 'balsa%'").all();
  file.close();
  expect(own).toEqual([]);
  expect(existsSync(`${out}-wal`)).toBe(false);
});

test("archiving continues without a gap after the leader is killed", async () => {
  const dead = await cluster.killLeader();
  await cluster.ready();
  const { index } = await db.prepare("INSERT INTO t (a) VALUES ('after the election')").run();
  await db.archived(index);
  dead.start();
  await cluster.caughtUp();
  const last = await db.prepare("INSERT INTO t (a) VALUES ('after the restart')").run();
  await db.archived(last.index);
  expect(await balsa("archive", "verify", url)).toMatchObject({
    code: 0,
    out: expect.stringContaining("all objects are intact"),
  });
  const out = join(home, "latest.db");
  expect(await balsa("restore", url, out, "--latest", "--json")).toMatchObject({ code: 0 });
  const path = join(home, "now.db");
  await balsa("export", path, "--endpoints", cluster.endpoints.join(","));
  expect(readFileContent(out)).toEqual(readFileContent(path));
});

test("a restore checks the entire database against the digest that the cluster logged", async () => {
  await cluster.until("no content was compared", 60_000, async () => {
    const { out } = await balsa(
      "restore",
      url,
      join(home, "checked.db"),
      "--latest",
      "--json",
      "--force",
    );
    const result = JSON.parse(out) as { index: number; applied: number; verifiedIndex: number };
    return result.verifiedIndex > result.index - result.applied || null;
  });
});

test("a restore explains what to do when the target is missing or older than the archive", async () => {
  const run = (...options: string[]) => balsa("restore", url, join(home, "no.db"), ...options);
  expect(await run()).toMatchObject({ code: 2, err: expect.stringContaining("--at TIME") });
  expect(await run("--at", "2026-12-18 14:05")).toMatchObject({
    code: 2,
    err: expect.stringContaining("with a time zone"),
  });
  expect(await run("--at", "2001-01-01T00:00:00Z")).toMatchObject({
    code: 2,
    err: expect.stringContaining("the archive begins later"),
  });
  expect(existsSync(join(home, "no.db"))).toBe(false);
  expect(await balsa("archive", "status", "file:///does/not/exist")).toMatchObject({
    code: 1,
    err: expect.stringContaining("does not exist: create it, or mount its disk"),
  });
});

test("a restore gives up on an entry that never reaches the archive", async () => {
  const file = join(home, "no.db");
  expect(await balsa("restore", url, file, "--index", "999999999")).toMatchObject({
    code: 2,
    err: expect.stringContaining("if there were none, use --index"),
  });
  expect(existsSync(file)).toBe(false);
});

test("a new cluster starts from a restored point and leaves the old archive untouched", async () => {
  await db.exec("DELETE FROM t");
  // A cluster accepts this view, but balsa import does not.
  await db.exec('CREATE VIEW forgotten AS SELECT * FROM t WHERE a = "text"');
  for (const user of ["leaked", "leaving"]) await cluster.admin.addUser(user, "write");
  const tokenId = hashToken(await cluster.admin.addToken("leaked")).slice(0, 12);
  const { index } = await db.prepare("INSERT INTO t (a) VALUES ('to keep')").run();
  await cluster.admin.removeUser("leaked");
  const mistake = await db.prepare("DELETE FROM t").run();
  await db.archived(mistake.index);
  const data = join(home, "data");
  const places = ["--node", `1=${data}/node1`];
  mkdirSync(join(data, "node1", "lost+found"), { recursive: true });
  const { mtimeMs } = statSync(data);
  const restored = await balsa("restore", url, "--index", `${index}`, ...places);
  expect(statSync(data).mtimeMs, "nothing is written beside the directory").toBe(mtimeMs);
  expect(restored, restored.err).toMatchObject({
    code: 0,
    out: expect.stringMatching(new RegExp(`new cluster .* as of entry ${index},`)),
  });
  expect(restored.out).toContain(`  user leaked (write)\n  token ${tokenId} of user leaked\n`);
  const again = await balsa("restore", url, "--index", `${index}`, ...places);
  expect(again).toMatchObject({ code: 1, err: expect.stringContaining("is not empty") });

  const other = await TestCluster.start({ nodes: 1, dir: data, args: ["--archive", url] });
  try {
    const client = other.connect({ deadlineMs: 60_000 });
    expect(await client.prepare("SELECT a FROM t").all()).toEqual([{ a: "to keep" }]);
    await other.admin.removeUser("leaving");
    const written = await client.prepare("INSERT INTO t (a) VALUES ('new')").run();
    // Clients of the old cluster may ask for this index.
    expect(written.index).toBeGreaterThan(mistake.index);
    await client.archived(written.index);
    const { out } = await balsa("archive", "list", url, "--json");
    const copies = JSON.parse(out) as { cluster: string }[];
    expect(new Set(copies.map(({ cluster: id }) => id)).size).toBe(2);
    expect(await balsa("restore", url, join(home, "which.db"), "--latest")).toMatchObject({
      code: 2,
      err: expect.stringMatching(/several clusters: choose one of .* with --cluster/),
    });
    const first = ["--cluster", `${(await db.status()).nodes[0]?.status?.clusterId}`];
    const point = ["--index", `${index}`, "--node", `1=${data}-second`];
    const second = await balsa("restore", url, ...first, ...point);
    expect(second.out, "the rebuilt cluster's revocations count too").toContain("user leaving (");
  } finally {
    await other.stop();
  }
});
