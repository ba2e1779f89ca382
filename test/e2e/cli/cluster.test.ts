/** How `balsa cluster` starts, restarts and fails. */

import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, relative } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa, isAlive, killAll, RunningCommand, until } from "../../cli/command.ts";
import { balsa as inProcess } from "../../cli/in-process.ts";

let dir = "";
let port = 0;

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-cluster-"));
  port = await freePorts(6);
});

afterEach(() => {
  killAll();
  removeDirectory(dir);
});

function startCluster(...more: readonly string[]): RunningCommand {
  return new RunningCommand(["cluster", "--dir", dir, "--port", `${port}`, ...more]);
}

/** Parses the nodes' process ids from the printed table. */
async function pidsOf(cluster: RunningCommand): Promise<number[]> {
  await cluster.prints(/stop {6}Ctrl-C/);
  const rows = [...cluster.out.matchAll(/^\d {5}127\.0\.0\.1:\d+ +(\d+) /gm)];
  return rows.map((row) => Number(row[1]));
}

async function leaderOf(cluster: RunningCommand): Promise<number> {
  const match = await cluster.prints(/^-- node (\d) is the leader in term \d+$/m);
  return Number(match[1]);
}

function gone(pids: readonly number[]): Promise<void> {
  return until(
    () => !pids.some(isAlive),
    () => `still alive: ${pids.filter(isAlive)}`,
  );
}

describe("a cluster", () => {
  test("balsa cluster writes an encrypted archive, which every command reads only with its key", async () => {
    const [archive, key, wrong] = [`file://${dir}/backup`, join(dir, "key"), join(dir, "wrong")];
    mkdirSync(join(dir, "backup"));
    writeFileSync(key, "5a".repeat(32));
    writeFileSync(wrong, "5b".repeat(32));
    const flags = ["--archive", archive, "--archive-key", key];
    const cluster = startCluster("--nodes", "1", "--no-console", ...flags);
    await leaderOf(cluster);
    const [, url = ""] = await cluster.prints(/^url +(balsa:\S+)$/m);
    await using db = connect(url);
    const { index } = await db.exec("CREATE TABLE t (v); INSERT INTO t VALUES ('kept')");
    await db.archived(index, { deadlineMs: 60_000 });
    for (const command of [
      ["archive", "status", archive],
      ["archive", "list", archive],
      ["archive", "verify", archive],
      ["archive", "drill", archive, "--url", url],
      ["restore", archive, "--latest", join(dir, "restored.db")],
      [
        "database",
        "rewind",
        "main",
        "--as",
        "copy",
        "--latest",
        "--archive",
        archive,
        "--url",
        url,
      ],
    ]) {
      for (const given of [[], ["--archive-key", wrong]]) {
        const refused = { code: 2, err: expect.stringMatching(/is encrypted with key \w{16}/) };
        expect(await inProcess(...command, ...given), `${command}`).toMatchObject(refused);
      }
      const { code, err } = await inProcess(...command, "--archive-key", key);
      expect(code, err).toBe(0);
    }
    expect(await db.database("copy").sql`SELECT v FROM t`.all()).toEqual([{ v: "kept" }]);
  });

  test("balsa cluster keeps its data between runs, even with a different log level", async () => {
    const first = startCluster("--nodes", "1");
    await leaderOf(first);
    const [, url = ""] = await first.prints(/^url +(balsa:\S+)$/m);
    const one = ["--url", url];
    const script = "CREATE TABLE t (v); INSERT INTO t VALUES ('kept')";
    expect((await balsa("sql", script, ...one)).code).toBe(0);
    first.child.kill("SIGTERM");
    expect((await first.ended).code).toBe(0);

    // It reports the same events at any log level.
    const second = startCluster("--nodes", "1", "--log-level", "error");
    await leaderOf(second);
    await pidsOf(second);
    expect(second.err).toBe("");
    expect((await balsa("sql", "SELECT v FROM t", ...one)).out).toBe("v\nkept\n");
  });

  test("balsa cluster recognizes a node that was restarted manually", async () => {
    const given = ["cluster", "--dir", relative(".", dir), "--port", `${port}`];
    const cluster = new RunningCommand(given);
    const [first = 0, second = 0] = await pidsOf(cluster);
    await cluster.prints(/^-- the cluster is ready$/m);
    process.kill(first, "SIGKILL");
    await cluster.prints(
      /-- node 1 has exited .*: 2 of 3 nodes are running, so the cluster still works/,
    );
    // The printed command works from any directory.
    const [, shown] = await cluster.prints(/-- to restart it, run: balsa serve --id 1 --dir (\S+)/);
    expect(shown).toBe(join(dir, "1"));
    const addresses = [0, 1, 2].map((at) => `127.0.0.1:${port + at}`);
    const peers = addresses.map((address, at) => `${at + 1}=${address}`).join();
    const listen = ["--listen", addresses[0] ?? "", "--peers", peers];
    const restarted = new RunningCommand([
      "serve",
      "--id",
      "1",
      "--dir",
      join(dir, "1"),
      ...listen,
    ]);
    await restarted.prints(/event=listening|"event":"listening"/);
    process.kill(second, "SIGKILL");
    await cluster.prints(
      /-- node 2 has exited .*: 2 of 3 nodes are running, so the cluster still works/,
    );
  });
});

describe("a cluster that cannot start", () => {
  test("balsa cluster reloads its procedures, and keeps the old ones after a syntax error", async () => {
    const edit = (text: string) => writeFileSync(join(dir, "imported.mjs"), text);
    writeFileSync(join(dir, "procedures.mjs"), 'export * from "./imported.mjs";');
    edit("export const edition = () => 1;");
    const cluster = startCluster("--nodes", "1", "--procedures", join(dir, "procedures.mjs"));
    await cluster.prints(/^-- the nodes have loaded version \w{12} of the procedures$/m);
    await using db = connect(`balsa://127.0.0.1:${port}?deadlineMs=60000`);
    const { edition } = db.procedures<{ edition(): number }>();
    expect(await edition()).toBe(1);
    edit("export const edition = (");
    await expect.poll(() => cluster.err).toMatch(/cannot load its procedures .*SyntaxError/);
    expect(await edition()).toBe(1);
    edit("export const edition = () => 2;");
    await expect.poll(edition).toBe(2);
  });

  test("balsa cluster reports a port that is in use and starts no nodes", async () => {
    const server = createServer();
    await new Promise<void>((resolve) => server.listen(port + 1, "127.0.0.1", resolve));
    const { code, out, err } = await balsa("cluster", "--dir", dir, "--port", `${port}`);
    server.close();
    expect({ code, out }).toEqual({ code: 1, out: "" });
    expect(err).toMatch(
      new RegExp(`^balsa: port ${port + 1} is in use .* choose other ports with --port`),
    );
  });

  test("balsa cluster reports a data directory that is a file", async () => {
    writeFileSync(join(dir, "2"), "");
    const { code, err } = await balsa("cluster", "--dir", dir, "--port", `${port}`);
    expect(code).toBe(1);
    expect(err).toMatch(/^balsa: the data directory .*2 is a file, or is inside one/);
  });

  test("balsa cluster stops all its nodes if a directory is in use, and its nodes exit when it is killed", async () => {
    const first = startCluster();
    const pids = await pidsOf(first);
    const second = new RunningCommand(["cluster", "--dir", dir, "--port", `${port + 3}`]);
    expect((await second.ended).code).toBe(1);
    expect(`${second.out}${second.err}`).toMatch(
      /\[\d\] balsa: the data directory .* is in use by another/,
    );
    expect(second.out).toMatch(/-- node \d did not start \(exit status 1\); stopping the others/);
    expect(first.child.exitCode).toBeNull();
    expect(pids.filter(isAlive)).toHaveLength(3);
    first.child.kill("SIGKILL");
    await gone(pids);
  });
});
