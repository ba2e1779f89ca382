/** `balsa export` from a running cluster and from a stopped node. */

import { existsSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Database as Client } from "../../../src/client/index.ts";
import {
  type Content,
  readFileContent,
} from "../../../src/engine/shared/content/content-digest.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { killAll, RunningCommand, until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";
import { RICH_ROWS, RICH_SCHEMA } from "../../support/data/rich-database.ts";

let home = "";
let cluster: TestCluster;
let db: Client;
/** Returns the contents of a plain SQLite file after running the same statements. */
let expected: Content;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-export-"));
  const alone = join(home, "alone.db");
  const plain = new Database(alone);
  plain.exec(RICH_SCHEMA);
  plain.exec(RICH_ROWS);
  plain.close();
  expected = readFileContent(alone);
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  db = cluster.connect();
  await db.exec(RICH_SCHEMA);
  await db.exec(RICH_ROWS);
});

afterAll(async () => {
  killAll();
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

function endpoints(): string[] {
  return ["--endpoints", cluster.endpoints.join(",")];
}

function leftovers(): string[] {
  return readdirSync(home).filter((name) => /part|-journal|-wal|-shm/.test(name));
}

function namesIn(path: string): string[] {
  const file = new Database(path, { readonly: true });
  const names = file.prepare("SELECT name FROM sqlite_schema WHERE name LIKE 'balsa%'").pluck();
  const mode = file.pragma("journal_mode", { simple: true });
  const found = [...(names.all() as string[]), `${mode}`];
  file.close();
  return found;
}

describe("a running cluster", () => {
  test("balsa export copies all data into a plain file", async () => {
    const path = join(home, "out0.db");
    const done = await balsa("export", path, ...endpoints());
    expect(done).toMatchObject({ code: 0 });
    expect(done.out).toMatch(/copy of node \d at .* at log index \d+, \d+ bytes/);
    expect(done.err).toBe("");
    expect(namesIn(path)).toEqual(["delete"]);
    expect(readFileContent(path)).toEqual(expected);
    expect(leftovers()).toEqual([]);
  });

  test("balsa export copies from a follower, or from the node given by --node", async () => {
    const leader = (await cluster.leader()).id;
    const path = join(home, "from.db");
    const first = await balsa("export", path, "--json", ...endpoints());
    expect(JSON.parse(first.out).from).not.toMatch(new RegExp(`^node ${leader} `));
    const named = ["--force", "--json", "--node", `${leader}`];
    const second = await balsa("export", path, ...named, ...endpoints());
    expect(JSON.parse(second.out).from).toMatch(new RegExp(`^node ${leader} `));
  });

  test("balsa export from a follower includes every previously acknowledged write", async () => {
    const { index } = await db.prepare("INSERT INTO journal(what) VALUES ('newest')").run();
    const path = join(home, "newest.db");
    const done = await balsa("export", path, "--json", ...endpoints());
    expect(JSON.parse(done.out).index).toBeGreaterThanOrEqual(index);
    const file = new Database(path);
    const found = file.prepare("SELECT count(*) FROM journal WHERE what = 'newest'").pluck().get();
    file.close();
    expect(found).toBe(1);
    await db.exec("DELETE FROM journal WHERE what = 'newest'");
  });

  test("balsa export never includes a partial transaction during concurrent writes", async () => {
    await db.exec("CREATE TABLE left_side (n); CREATE TABLE right_side (n)");
    let isOver = false;
    let written = 0;
    const writing = (async () => {
      for (; !isOver; written += 1) {
        await db.batch([
          { sql: "INSERT INTO left_side VALUES (?)", args: [written] },
          { sql: "INSERT INTO right_side VALUES (?)", args: [written] },
        ]);
      }
    })();
    await until(
      () => written > 20,
      () => "no writes",
    );
    const before = written;
    const path = join(home, "meanwhile.db");
    const done = await balsa("export", path, ...endpoints());
    const during = written - before;
    isOver = true;
    await writing;
    expect(done).toMatchObject({ code: 0 });
    expect(during).toBeGreaterThan(0);
    const file = new Database(path);
    const sides = ["left_side", "right_side"].map((name) => {
      return file.prepare(`SELECT n FROM ${name} ORDER BY n`).pluck().all();
    });
    file.close();
    expect(sides[0]).toEqual(sides[1]);
    expect(sides[0]?.length).toBeGreaterThanOrEqual(before);
    expect(sides[0]).toEqual(sides[0]?.map((_, at) => at));
    await db.exec("DROP TABLE left_side; DROP TABLE right_side");
  });

  test("balsa export overwrites a file only with --force and leaves no file after a failure", async () => {
    const path = join(home, "kept.db");
    writeFileSync(path, "mine");
    const refused = await balsa("export", path, ...endpoints());
    expect(refused.code).toBe(1);
    expect(refused.err).toMatch(/already exists.*--force/);
    const forced = await balsa("export", path, "--force", ...endpoints());
    expect(forced.code).toBe(0);
    expect(readFileContent(path).digest).toBe(expected.digest);
    const failed = await balsa("export", join(home, "none.db"), "--endpoints", "127.0.0.1:1");
    expect(failed.code).toBe(3);
    expect(existsSync(join(home, "none.db"))).toBe(false);
    expect(leftovers()).toEqual([]);
  });

  test("an interrupted balsa export leaves no file", async () => {
    const path = join(home, "interrupted.db");
    const node = cluster.node(((await cluster.leader()).id % 3) + 1);
    const run = new RunningCommand(["export", path, "--node", `${node.id}`, ...endpoints()]);
    await until(
      () => leftovers().length > 0 || existsSync(path),
      () => `the export has not begun: ${run.err}`,
    );
    run.child.kill("SIGINT");
    await run.ended;
    // The export may finish before the signal arrives.
    expect(run.err).toBe(existsSync(path) ? "" : "balsa: interrupted; no file was written\n");
    expect(leftovers()).toEqual([]);
  });
});

describe("a stopped node", () => {
  test("balsa export --dir copies a stopped node without changing it and rejects a running node", async () => {
    const node = cluster.node(3);
    const dir = join(cluster.dir, "node3");
    await cluster.caughtUp();
    const path = join(home, "stopped.db");
    const busy = await balsa("export", path, "--dir", dir);
    expect(busy.code).toBe(1);
    expect(busy.err).toMatch(/in use by another process/);
    await node.kill();
    const files = () => readdirSync(dir).filter((name) => !name.startsWith("node.lock"));
    const before = files();
    const done = await balsa("export", path, "--dir", dir, "--json");
    expect(done).toMatchObject({ code: 0 });
    expect(JSON.parse(done.out).index).toBeGreaterThan(0);
    expect(readFileContent(path)).toEqual(expected);
    expect(files()).toEqual(before);
    node.start();
    await cluster.caughtUp();
    const none = await balsa("export", join(home, "x.db"), "--dir", home);
    expect(none.code).toBe(2);
  });
});
