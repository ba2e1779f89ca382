/**
 * Runs every `balsa` command and subcommand against real nodes. Most tests share one TLS cluster
 * and run in order.
 */

import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from "vitest";
import { runProgram } from "../../src/cli/program.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { removeDirectory } from "../../src/std/files.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { freePorts } from "../../src/testing/free-ports.ts";
import { certificateOf, tlsFlags } from "../../src/tls/certificate-files.ts";
import { Jobs } from "../../src/toolkit/jobs/index.ts";
import {
  balsa as asProcess,
  commandLines,
  isAlive,
  killAll,
  RunningCommand,
} from "../cli/command.ts";
import { balsa as inProcess } from "../cli/in-process.ts";
import { InstalledCluster } from "../support/clusters/installed-cluster.ts";
import { RICH_ROWS, RICH_SCHEMA } from "../support/data/rich-database.ts";

let home = "";
const inProcessLines: (readonly string[])[] = [];

/**
 * Starts a process for the first use of each top-level command. Later uses run in this process,
 * which is much faster.
 */
function balsa(...argv: string[]) {
  if (!commandLines.some(([command]) => command === argv[0])) return asProcess(...argv);
  inProcessLines.push(argv);
  return inProcess(...argv);
}

beforeAll(() => {
  home = mkdtempSync(join(tmpdir(), "balsa-smoke-"));
});

afterAll(() => {
  killAll();
  removeDirectory(home);
});

describe("one cluster", () => {
  let cluster: TestCluster;
  let endpoints: string[];
  let certificates = "";
  let archive = "";

  const run = (...argv: string[]) => balsa(...argv, ...endpoints);
  const sql = (text: string, ...more: string[]) => inProcess("sql", text, ...more, ...endpoints);
  const succeeds = async (out: string | RegExp, ...argv: string[]) => {
    const done = await run(...argv);
    expect(done).toMatchObject({ code: 0 });
    expect(done.out).toMatch(out);
  };

  beforeAll(async () => {
    const file = join(home, "file.db");
    const database = new Sqlite(file);
    database.exec(RICH_SCHEMA);
    database.exec(RICH_ROWS);
    database.close();
    const dir = join(home, "data");
    const nodes = [1, 2, 3].flatMap((id) => ["--node", `${id}=${join(dir, `node${id}`)}`]);
    expect(await balsa("import", file, ...nodes)).toMatchObject({ code: 0 });
    mkdirSync(join(home, "archive"));
    archive = `file://${join(home, "archive")}`;
    cluster = await TestCluster.start({
      dir,
      tls: true,
      args: ["--archive", archive],
      directConnections: true,
    });
    await cluster.ready();
    certificates = join(dir, "certs");
    const own = tlsFlags(certificates, "client-admin");
    endpoints = ["--endpoints", cluster.endpoints.join(","), ...own];
  });

  afterAll(() => cluster?.stop());

  test("balsa export copies a database that was created by balsa import", async () => {
    const file = join(home, "exported.db");
    await succeeds(/copy of node \d at .* at log index \d+/, "export", file);
    expect(readFileContent(file)).toEqual(readFileContent(join(home, "file.db")));
  });

  test("balsa sql prints rows, change counts and SQLite errors", async () => {
    const made = await sql("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE)");
    expect(made).toEqual({ code: 0, out: "ok: 0 rows changed\n", err: "" });
    const added = await sql("INSERT INTO t (name) VALUES ('a')");
    expect(added).toEqual({ code: 0, out: "ok: 1 row changed\n", err: "" });

    const twice = await sql("INSERT INTO t (name) VALUES ('a')");
    expect(twice).toMatchObject({ code: 1, out: "" });
    expect(twice.err).toBe("balsa: SQLITE_CONSTRAINT_UNIQUE: UNIQUE constraint failed: t.name\n");
    const wrong = await sql("SELEC 1");
    expect(wrong).toMatchObject({ code: 1, out: "" });
    expect(wrong.err).toMatch(/^balsa: SQLITE_ERROR: near "SELEC": syntax error\n$/);
    expect((await sql("BEGIN")).err).toMatch(/^balsa: REFUSED: /);

    const returned = await sql("INSERT INTO t (name) VALUES ('b') RETURNING id, name");
    expect(returned).toEqual({ code: 0, out: "id  name\n2   b\n", err: "" });
    const written = await sql("UPDATE t SET name = name || '!'", "--json");
    expect(written).toMatchObject({ code: 0, err: "" });
    expect(JSON.parse(written.out)).toMatchObject({ changes: 2, index: expect.any(Number) });
    expect(await sql("SELECT * FROM t WHERE 0")).toEqual({ code: 0, out: "id  name\n", err: "" });
  });

  test("balsa activity lists an open transaction, and balsa cancel cancels it", async () => {
    const cancelled = cluster.connect({ deadlineMs: 60_000, silenceMs: 60_000 }).transaction(
      async (tx) => {
        await tx.exec("DELETE FROM t");
        const { out } = await run("activity", "--deadline-ms", "30000");
        await tx.exec("DELETE FROM t");
        const [, id = ""] = /^(\S+) +transaction +idle .* admin .*DELETE FROM t$/m.exec(out) ?? [];
        await succeeds(`cancelled transaction ${id}`, "cancel", id, "--deadline-ms", "30000");
      },
      { idleMs: 30_000 },
    );
    await expect(cancelled).rejects.toMatchObject({ code: "CANCELLED" });
  });

  test("balsa shell runs statements from standard input", async () => {
    const shell = new RunningCommand(["shell", ...endpoints], "pipe");
    shell.child.stdin?.end(
      "CREATE TABLE loaded (n);\nINSERT INTO loaded VALUES (1), (2);\nSELECT sum(n) FROM loaded;\n",
    );
    expect(await shell.ended).toEqual({ code: 0, signal: null });
    expect(shell.out).toBe("3\n");
  });

  test("balsa restore brings back deleted rows, and balsa archive checks the backup", async () => {
    const db = cluster.connect();
    await db.exec("CREATE TABLE lost (n)");
    // Points in time before the archive's first base copy cannot be restored.
    await db.archived(db.seenIndex, { deadlineMs: 60_000 });
    await db.exec("INSERT INTO lost VALUES (1), (2)");
    const before = db.seenIndex;
    const { index } = await db.prepare("DELETE FROM lost").run();
    await db.archived(index, { deadlineMs: 60_000 });

    const restoredRows = async (...moment: string[]) => {
      const file = join(home, "restored.db");
      const restored = await balsa("restore", archive, file, "--force", ...moment);
      const out = expect.stringMatching(/stored values (verified )?as of entry/);
      expect(restored).toMatchObject({ code: 0, out });
      const database = new Sqlite(file, { readonly: true });
      const rows = database.prepare("SELECT n FROM lost").pluck().all();
      database.close();
      return rows;
    };
    expect(await restoredRows("--index", `${before}`)).toEqual([1, 2]);
    expect(await restoredRows("--latest", "--recheck")).toEqual([]);
    const past = ["--archive", archive, "--index", `${before}`, "--as", "past"];
    await succeeds("past: the database main as of entry", "database", "rewind", "main", ...past);
    await succeeds(/main .* 2 +DELETE FROM lost/, "archive", "search", "--table", "lost");
    await succeeds("lost: 2 deleted rows", "database", "undo", "main", `${index}`, "lost", "--yes");
    await succeeds(/^n\n1\n2\n$/, "sql", "--database", "past", "SELECT n FROM lost");
    await succeeds("dropped database past\n", "database", "drop", "past", "--yes");

    const reports = {
      status: /can be restored: entry/,
      list: /\d{4}-\d\d-\d\dT/,
      verify: /intact/,
    };
    for (const [command, out] of Object.entries(reports)) {
      const done = await asProcess("archive", command, archive);
      expect(done).toMatchObject({ code: 0, out: expect.stringMatching(out) });
    }
    await succeeds("match those on a running node", "archive", "drill", archive);
  });

  test("balsa migrate creates, dry-runs, applies and lists a migration", async () => {
    const dir = ["--dir", join(home, "migrations")];
    const made = await balsa("migrate", "new", "add city", ...dir);
    expect(made.out).toMatch(/0001_add_city\.sql\n$/);
    writeFileSync(made.out.trim(), "CREATE TABLE city (name TEXT)");
    const tried = "0001_add_city: succeeds; nothing was changed\n";
    const up = ["migrate", "up", "--baseline", "none", ...dir];
    await succeeds(tried, ...up, "--dry-run");
    await succeeds("0001_add_city: applied\n", ...up);
    await succeeds("all migrations are applied\n", "migrate", "up", ...dir);
    await succeeds(/^0001_add_city +\d{4}-.*Z$/m, "migrate", "status", ...dir);
    expect((await inProcess("migrate", "new", "next", ...dir)).out).toMatch(/0002_next\.sql\n$/);
  });

  test("balsa database creates, lists and drops a database", async () => {
    await succeeds("created database acme\n", "database", "create", "acme");
    await succeeds(/^acme\n$/, "database", "list");
    await succeeds("(free pages)", "database", "size", "acme");
    await succeeds("max-bytes  1048576\n", "database", "limit", "acme", "--max-bytes", "1MiB");
    await succeeds("database acme is in service", "database", "repair", "acme");
    await succeeds(/^balsa_[\w-]{43}\n$/, "database", "token", "acme", "--role", "read");
    const file = join(home, "acme.db");
    await succeeds("", "export", file, "--database", "acme");
    await succeeds(
      "replaced database acme\n",
      "database",
      "import",
      "acme",
      file,
      "--replace",
      "--yes",
    );
    await succeeds("dropped database acme\n", "database", "drop", "acme", "--yes");
  });

  test("balsa setting changes a setting, and balsa status shows it", async () => {
    const refused = await sql("PRAGMA foreign_keys = OFF");
    expect(refused).toMatchObject({ code: 1, err: expect.stringContaining("balsa setting") });
    await succeeds("", "setting", "foreign_keys", "off");
    // On a busy machine, a node may lag briefly.
    await vi.waitFor(() => succeeds("setting foreign_keys off", "status"), 30_000);
    await succeeds("", "setting", "foreign_keys", "on");
    const wrong = await run("setting", "page_size", "off");
    expect(wrong).toMatchObject({ code: 1, err: expect.stringContaining("recursive_triggers") });
  });

  test("balsa user adds, lists and removes a user and a token", async () => {
    await succeeds("user shop has the role read\n", "user", "add", "shop", "--role", "read");
    const made = await run("user", "token", "shop", "--days", "90");
    expect(made.out).toMatch(/^balsa_[\w-]{43}\n$/);
    const { ca } = certificateOf(certificates, "");
    const asShop = (text: string) => {
      vi.stubEnv("BALSA_TOKEN", made.out.trim());
      const flags = ["--endpoints", cluster.endpoints.join(","), "--tls-ca", ca];
      return inProcess("sql", text, ...flags).finally(vi.unstubAllEnvs);
    };
    expect(await asShop("SELECT 1 AS n")).toMatchObject({ code: 0, out: "n\n1\n" });
    const denied = {
      code: 1,
      err: expect.stringMatching(/PERMISSION_DENIED.*needs the role write/),
    };
    expect(await asShop("DELETE FROM loaded")).toMatchObject(denied);

    const listed = await run("user", "list");
    const id = /^shop +read +([0-9a-f]{12}) +\S+Z +\d{4}-\d\d-\d\d$/m.exec(listed.out)?.[1] ?? "";
    await succeeds(/^removed token /, "user", "token", "shop", "--remove", id);
    await succeeds(/^shop +read +-$/m, "user", "list");
    expect(await asShop("SELECT 1")).toMatchObject({
      code: 1,
      err: expect.stringContaining("UNAUTHENTICATED"),
    });
    await succeeds("removed user shop\n", "user", "remove", "shop");
    const again = await run("user", "remove", "shop");
    expect(again).toMatchObject({
      code: 1,
      err: "balsa: there is no user shop: see balsa user list\n",
    });
  });

  test("balsa statements shows statements without their values", async () => {
    const numbers = "SELECT 1 AS n UNION ALL SELECT n + 1 FROM numbers WHERE n < 500000";
    await sql(`WITH RECURSIVE numbers AS (${numbers}) SELECT count(*) FROM numbers`);
    await succeeds(/ numbers WHERE n < \?\) SELECT count\(\*\) FROM numbers\n/, "statements");
  });

  test("balsa jobs lists, cancels and retries a job", async () => {
    const jobs = new Jobs(cluster.connect());
    await jobs.addMany("mail", [{ payload: 1, key: "first" }, { payload: 2 }]);
    await succeeds("cancelled job 1\n", "jobs", "cancel", "1");
    await succeeds(
      /error\n +1 +mail +cancelled +0 +first\n$/,
      "jobs",
      "list",
      "--state",
      "cancelled",
    );
    await succeeds("requeued job 1\n", "jobs", "retry", "1");
  });

  test("balsa changes follows a table, prints its rows, and deletes the feed", async () => {
    await sql("CREATE TABLE followed (id INTEGER PRIMARY KEY); INSERT INTO followed VALUES (7)");
    await succeeds(/^following: followed\n/, "changes", "follow", "followed");
    await succeeds(/"new":\{"id":7\}/, "changes", "print", "--no-wait");
    await succeeds(/"tables":\["followed"\]/, "changes", "status", "--json");
    await succeeds("the database follows no table\n", "changes", "unfollow", "--all");
    await sql("DROP TABLE followed");
  });

  test("balsa blob stores, lists, returns and removes a file", async () => {
    const [file, copy] = [join(home, "in"), join(home, "out")];
    const bytes = Buffer.alloc(700_000, "Lisboa");
    writeFileSync(file, bytes);
    await succeeds("", "blob", "put", "a/1", file);
    await succeeds(/ a\/1\n$/, "blob", "list");
    await succeeds("", "blob", "get", "a/1", copy);
    expect(readFileSync(copy).equals(bytes)).toBe(true);
    await succeeds("", "blob", "rm", "a/1");
  });

  test("balsa vacuum compacts all nodes, and balsa verify confirms that they are identical", async () => {
    const { out } = await run("vacuum");
    expect(out.match(/^node \d: \d+ bytes before, \d+ after$/gm)).toHaveLength(3);
    await succeeds("nodes 1, 2, 3 are the same", "verify");
  });

  test("balsa upgrade changes nothing when the cluster is already up to date", async () => {
    await succeeds(/^engine version .* \(unchanged\)\n$/, "upgrade");
  });

  /** Starts a node that waits to be added to the cluster. */
  async function startNew(id: number): Promise<{ node: RunningCommand; flags: string[] }> {
    const address = `127.0.0.1:${await freePorts(1)}`;
    const made = await balsa("cert", "--dir", certificates, "--nodes", `${id}=localhost`);
    expect(made.out).toMatch(new RegExp(`node-${id}\\.pem +localhost +\\d{4}-\\d\\d-\\d\\d\n$`));
    const tls = tlsFlags(certificates, `node-${id}`);
    const own = ["--id", `${id}`, "--dir", join(home, `node${id}`), "--listen", address];
    const node = new RunningCommand(["serve", "--join", ...own, ...tls]);
    await node.prints(/listening/);
    return { node, flags: ["--id", `${id}`, "--address", address] };
  }

  test("balsa member adds a learner, promotes it and removes it while it is the leader", async () => {
    const { node, flags } = await startNew(4);
    await succeeds("node 4 is a learner\n", "member", "add", ...flags, "--learner");
    await cluster.until("node 4 did not catch up", 30_000, async () => {
      const { members } = await cluster.admin.leader();
      return members.find(({ id }) => id === 4)?.caughtUp || null;
    });
    await succeeds("node 1 now trusts node 4\n", "member", "vouch", "--id", "4", "--to", "1");
    await succeeds("node 4 is a voter\n", "member", "promote", "--id", "4");
    await succeeds("node 4 is now the leader\n", "transfer", "--to", "4", "--deadline-ms", "20000");
    await succeeds(/^node 4 was removed from the cluster/, "member", "remove", "--id", "4");
    await node.prints(/no longer a member as of log entry \d+/);
    const { members } = JSON.parse((await run("member", "list", "--json")).out);
    expect(members.map(({ id }: { id: number }) => id)).toEqual([1, 2, 3]);
  });

  test("balsa recover turns a stopped node into a new cluster that only new nodes can join", async () => {
    await cluster.caughtUp();
    await cluster.stopNodes();
    const [one, two] = [cluster.node(1), cluster.node(2)];
    expect(await balsa("log", "verify", one.dir)).toMatchObject({ code: 0 });
    expect((await balsa("log", "list", one.dir)).out).toMatch(/\.wal/);
    expect((await balsa("log", "dump", one.dir)).out).toContain("DELETE FROM lost");
    const recovered = await balsa("recover", "--dir", one.dir, "--yes");
    expect(recovered).toMatchObject({ code: 0 });
    expect(recovered.out).toMatch(/node 1 is the only member of the new cluster [0-9a-f]{32}/);
    one.start();
    two.start();
    const db = cluster.connect({ endpoints: [one.endpoint], discover: false, deadlineMs: 30_000 });
    await db.exec("INSERT INTO loaded VALUES (3)");
    expect(await db.prepare("SELECT count(*) AS n FROM loaded").get()).toEqual({ n: 3 });
    await cluster.until("node 2 did not name the wrong cluster", 20_000, async () => {
      return two.logTail(40).includes("WRONG_CLUSTER") || null;
    });
    const { flags } = await startNew(5);
    const added = await balsa("member", "add", ...flags, ...endpoints, "--endpoints", one.endpoint);
    expect(added).toMatchObject({ code: 0, out: "node 5 is a voter\n" });
  });
});

test("balsa cluster reports an election, shows how to restart a killed node and stops on Ctrl-C", async () => {
  const port = await freePorts(3);
  const cluster = new RunningCommand(["cluster", "--dir", join(home, "dev"), "--port", `${port}`]);
  await cluster.prints(/stop {6}Ctrl-C/);
  const rows = [...cluster.out.matchAll(/^\d {5}127\.0\.0\.1:\d+ +(\d+) /gm)];
  const pids = rows.map((row) => Number(row[1]));
  expect(pids).toHaveLength(3);
  await cluster.prints(/^-- node \d is the leader in term \d+$/m);
  // On a slow machine there may have been two elections.
  const leader = Number([...cluster.out.matchAll(/^-- node (\d) is the leader/gm)].at(-1)?.[1]);

  process.kill(pids[leader - 1] ?? 0, "SIGKILL");
  await cluster.prints(
    new RegExp(`^-- node ${leader} has exited \\(SIGKILL\\): 2 of 3 nodes are running`, "m"),
  );
  const others = [1, 2, 3].filter((id) => id !== leader).join("|");
  await cluster.prints(new RegExp(`has exited[\\s\\S]*^-- node (${others}) is the leader`, "m"));
  const endpoints = [0, 1, 2].map((at) => `127.0.0.1:${port + at}`).join(",");
  // On a slow machine, the new leader may lose another election, which briefly makes the status 3.
  await vi.waitFor(async () => {
    const status = await inProcess("status", "--endpoints", endpoints);
    expect(status).toMatchObject({ code: 1, out: expect.stringMatching(/no answer: UNAVAILABLE/) });
  }, 15_000);

  const [, command = ""] = /^-- to restart it, run: balsa (.*)$/m.exec(cluster.out) ?? [];
  const restarted = new RunningCommand(command.split(" "));
  await vi.waitFor(async () => {
    const status = await inProcess("status", "--endpoints", endpoints);
    expect(status).toMatchObject({ code: 0, out: expect.not.stringMatching(/no answer/) });
  }, 45_000);
  restarted.child.kill("SIGINT");
  expect(await restarted.ended).toEqual({ code: 0, signal: null });

  cluster.child.kill("SIGINT");
  expect(await cluster.ended).toEqual({ code: 0, signal: null });
  expect(cluster.out).toMatch(
    /-- stopping the nodes\n(.*\n)*-- all nodes that this command started have stopped\n$/,
  );
  expect(pids.some(isAlive)).toBe(false);
});

test("balsa serve exits with a one-line explanation when it cannot start", async () => {
  const port = await freePorts(2);
  const serve = (id: number, dir: string, at: number) => {
    const own = `127.0.0.1:${at}`;
    const flags = ["--id", `${id}`, "--dir", join(home, dir), "--listen", own];
    return ["serve", ...flags, "--peers", `1=${own}`, "--log-format", "json"];
  };
  expect(await balsa("found", "--dir", join(home, "first"))).toMatchObject({ code: 0 });
  const first = new RunningCommand(serve(1, "first", port));
  await first.prints(/"msg":"listening"/);
  const fails = async (code: number, message: RegExp, ...argv: string[]) => {
    const failed = await asProcess(...argv);
    expect(failed).toMatchObject({ code, out: "" });
    expect(failed.err).toMatch(message);
  };
  await fails(1, /^balsa: .* is in use by another process.*\n$/, ...serve(1, "other", port));
  await fails(1, /^balsa: the data directory .* is in use.*\n$/, ...serve(1, "first", port + 1));
  await fails(
    2,
    /^balsa: node 7 is not in --peers.*7=HOST:PORT.*\n$/,
    ...serve(7, "other", port + 1),
  );
  await fails(2, /unknown option '--jsn'/, "status", "--jsn");
  await fails(
    3,
    /UNAVAILABLE/,
    ...["sql", "SELECT 1", "--deadline-ms", "500", "--endpoints", `127.0.0.1:${port + 1}`],
  );
  first.child.kill("SIGTERM");
  expect(await first.ended).toEqual({ code: 0, signal: null });
});

test("balsa completion prints a shell script", async () => {
  expect((await balsa("completion", "bash")).out).toMatch(/^complete .* balsa$/m);
});

test("balsa shards adds a shard, moves a database there and back, and removes the shard", async () => {
  const [a, b] = await Promise.all([
    TestCluster.start({ nodes: 1 }),
    TestCluster.start({ nodes: 1 }),
  ]);
  onTestFinished(async () => void (await Promise.all([a.stop(), b.stop()])));
  await a.connect({ deadlineMs: 60_000 }).databases.create("acme");
  for (const [command, out] of [
    [`add a ${a.endpoints}`, "added shard a"],
    [`add b ${b.endpoints} --weight 2`, "added shard b"],
    ["move acme --to b", "acme: a -> b"],
    ["rebalance", "databases: 0 moved"],
    [`replace b=${b.endpoints}`, "pinned: acme"],
    ["drain b", "acme: b -> a"],
    ["remove b", "removed shard b"],
    ["status --json", '"databases":["acme"]}]'],
  ] as const) {
    const done = await balsa("shards", ...command.split(" "), "--url", a.url);
    expect(done).toMatchObject({ code: 0, out: expect.stringContaining(out) });
  }
  expect((await balsa("shards", "resolve", "0", "use", "--url", a.url)).err).toContain(
    "no leftover copy",
  );
});

test("a cluster from balsa init starts, and the commands that maintain it work", async () => {
  const site = await InstalledCluster.prepare();
  onTestFinished(() => site.remove());
  const succeeds = async (out: string, ...argv: string[]) =>
    expect(await balsa(...argv)).toMatchObject({ code: 0, out: expect.stringContaining(out) });
  const [first = "", second = "", third = ""] = [1, 2, 3].map((machine) => site.address(machine));
  const context = ["--context", site.folder];
  await succeeds(
    "Keep a copy",
    "init",
    first,
    "--archive",
    `file://${site.archive}`,
    "--dir",
    site.folder,
  );
  await succeeds("start the node", "install", site.file(1), "--dir", site.dir(1));
  site.start(1);
  await succeeds(
    "balsa install - <",
    "machine",
    "add",
    second,
    ...context,
    "--deadline-ms",
    "60000",
  );
  await succeeds("Removed node 2", "machine", "replace", second, third, ...context);
  await succeeds("Removed node 3", "machine", "remove", third, ...context);
  await succeeds("balsa install - <", "renew", ...context);
  const rotate = async (step: string, ...flags: string[]) =>
    (await balsa("rotate", step, ...flags, ...context)).err;
  expect(await rotate("begin", "--archive", `file://${site.home}/next`)).not.toContain("balsa:");
  expect(await rotate("switch")).toContain("begin is not in effect");
  for (const step of ["distrust", "finish"])
    expect(await rotate(step)).toContain("the next step is balsa rotate switch");
  await site.kill(1);
  await succeeds("restart your apps", "rebuild", first, "--yes", ...context);
});

test("the chart's steps seed a volume, and need a folder for Kubernetes", async () => {
  const [folder, volume] = [join(home, "pods"), join(home, "volume")];
  await balsa("init", "db", "--kubernetes", "shop", "--no-archive", "--dir", folder);
  const prepare = ["--pod", "db-1", "--volume", volume, "--context", folder];
  expect((await balsa("pod", "prepare", ...prepare)).out).toContain("start a new cluster");
  for (const step of ["check --installed none", "roll --patience-seconds 1"])
    expect((await balsa("pod", ...step.split(" "))).err).toContain("only the Helm chart");
});

test("the tests in this file have run every command and subcommand", async () => {
  const hasRun = (command: string[]) =>
    [...commandLines, ...inProcessLines].some((argv) =>
      command.every((word, at) => argv[at] === word),
    );
  const commands = await commandsBelow([]);
  expect(commands).toContainEqual(["archive", "verify"]);
  expect(commands.filter((command) => !hasRun(command))).toEqual([]);
});

/** Returns the subcommands listed in a command's help, recursively. */
async function commandsBelow(parent: string[]): Promise<string[][]> {
  let help = "";
  const print = (text: string) => {
    help += text;
  };
  await runProgram([...parent, "--help"], { out: print, err: print });
  // A word that is no subcommand prints its parent's help, which would recurse without end.
  expect(help).toContain(`Usage: ${["balsa", ...parent].join(" ")}`);
  const lists = help.replace(/^(Arguments|Columns):\n(.+\n)+/gm, "");
  const names = [...lists.matchAll(/^ {2}([a-z-]+) {2}/gm)].map(([, name = ""]) => name);
  const commands = names
    .filter((name) => !/^(help$|-)/.test(name))
    .map((name) => [...parent, name]);
  return [...commands, ...(await Promise.all(commands.map(commandsBelow))).flat()];
}
