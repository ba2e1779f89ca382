/** A cluster is founded by one deliberate step, and never because a directory is empty. */

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, onTestFinished, test } from "vitest";
import { connect, type Database } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa, killAll, RunningCommand } from "../../cli/command.ts";
import { InstalledCluster } from "../../support/clusters/installed-cluster.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
const WAIT_MS = 60_000;
let home = "";
let port = 0;

const dirOf = (id: number) => join(home, `node${id}`);
const addressOf = (id: number) => `127.0.0.1:${port + id - 1}`;
const peers = (...ids: number[]) => ["--peers", ids.map((id) => `${id}=${addressOf(id)}`).join()];
const found = (id: number, ...flags: string[]) => balsa("found", "--dir", dirOf(id), ...flags);

function serve(id: number, ...flags: string[]): RunningCommand {
  const own = ["--id", `${id}`, "--dir", dirOf(id), "--listen", addressOf(id)];
  return new RunningCommand(["serve", ...own, ...flags]);
}

function client(...ids: number[]): Database {
  const db = connect({ endpoints: ids.map(addressOf), deadlineMs: WAIT_MS });
  onTestFinished(() => db.close({ deadlineMs: 0 }));
  return db;
}

async function stop(...nodes: RunningCommand[]): Promise<void> {
  for (const node of nodes) node.child.kill("SIGTERM");
  await Promise.all(nodes.map(({ ended }) => ended));
}

async function expectRefusal(command: RunningCommand, message: string): Promise<void> {
  expect(await command.ended).toMatchObject({ code: 1 });
  expect(command.err).toContain(message);
}

beforeEach(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-founding-"));
  port = await freePorts(3);
});

afterEach(() => {
  killAll();
  removeDirectory(home);
});

test("a single node on an unmounted volume founds no cluster, not even after balsa found if its archive has one", async () => {
  mkdirSync(join(home, "backup"));
  const flags = [...peers(1), "--archive", `file://${home}/backup`];
  expect(await found(1)).toMatchObject({ code: 0 });
  const first = serve(1, ...flags);
  const db = client(1);
  await db.archived((await db.exec("CREATE TABLE orders AS SELECT 'old' AS item")).index);
  expect(await found(1)).toMatchObject({ code: 1, err: expect.stringContaining("only once") });
  await stop(first);

  renameSync(dirOf(1), join(home, "volume"));
  mkdirSync(dirOf(1));
  await expectRefusal(serve(1, ...flags), `run once: balsa found --dir ${dirOf(1)}`);
  await found(1);
  await expectRefusal(serve(1, ...flags), "already has the backup of one");
  expect(readdirSync(dirOf(1))).toEqual([]);

  renameSync(join(home, "volume"), dirOf(1));
  serve(1, ...flags);
  expect(await db.prepare("SELECT item FROM orders").all()).toEqual([{ item: "old" }]);
});

test("a node founds no cluster while its archive cannot be read, unless it may ignore the archive", async () => {
  const flags = [...peers(1), "--archive", `file://${home}/unmounted`];
  await found(1);
  await expectRefusal(serve(1, ...flags), "until the archive is known to have none");
  await found(1, "--ignore-archive");
  serve(1, ...flags);
  await client(1).exec("CREATE TABLE t (a)");
});

test("the first node of a grown cluster does not split off when it loses its directory", async () => {
  await found(1);
  const first = serve(1, ...peers(1));
  await client(1).exec("CREATE TABLE orders AS SELECT 'old' AS item");
  for (const id of [2, 3]) {
    await serve(id, "--join").prints(/listening/);
    const member = ["--id", `${id}`, "--address", addressOf(id), "--endpoints", addressOf(1)];
    const added = await balsa("member", "add", ...member);
    expect(added.code, added.err).toBe(0);
  }
  await stop(first);
  removeDirectory(dirOf(1));
  await expectRefusal(serve(1, ...peers(1)), "list them in --peers");

  // Repeating the step does no harm.
  await found(1);
  await serve(1, ...peers(1, 2, 3)).prints(/"phase":"formed"/);
  expect(await client(1).prepare("SELECT item FROM orders").all()).toEqual([{ item: "old" }]);
  expect(await found(1)).toMatchObject({ code: 1 });
});

test("running nodes wait for balsa found, and wait again after all have lost their directories", async () => {
  const start = async () => {
    const nodes = [1, 2].map((id) => serve(id, ...peers(1, 2)));
    await nodes[0]?.prints(/run once: balsa found --dir/);
    await nodes[1]?.prints(/for node 1 to found a new one/);
    await expect
      .poll(() => client(2).ready({ deadlineMs: 500 }).catch(String), { timeout: WAIT_MS })
      .toContain("balsa found");
    const status = await balsa("status", "--endpoints", addressOf(2));
    expect(status.out).toContain(`balsa found --dir ${dirOf(1)}`);
    return nodes;
  };
  const nodes = await start();
  await found(1);
  await client(1, 2).exec("CREATE TABLE t (a)");
  await stop(...nodes);
  for (const id of [1, 2]) removeDirectory(dirOf(id));
  await start();
});

test("openNode refuses an empty directory until foundCluster has run, which works only once", async () => {
  const { foundCluster, openNode } = (await import(
    BUILT.href
  )) as typeof import("../../../src/embedded/index.ts");
  const options = { id: 1, dir: dirOf(1), listen: addressOf(1), peers: { 1: addressOf(1) } };
  const refused = { code: "REFUSED", message: expect.stringContaining("balsa found --dir") };
  await expect(openNode(options)).rejects.toMatchObject(refused);
  foundCluster(dirOf(1));
  const node = await openNode(options);
  await node.db.ready().finally(() => node.close());
  expect(() => foundCluster(dirOf(1))).toThrow("only once");
  // The databases are still there.
  removeDirectory(join(dirOf(1), "log"));
  expect(() => foundCluster(dirOf(1))).toThrow("only once");
  await expect(openNode(options)).rejects.toThrow("its log is missing");
});

test("balsa cluster founds no second cluster when its volume is lost", async () => {
  const [volume, record] = [join(home, "volume"), join(home, "container")];
  const argv = ["cluster", "--nodes", "1", "--dir", volume, "--port", `${port}`, "--no-console"];
  const start = () => new RunningCommand(argv, "ignore", undefined, { BALSA_FOUNDED_FILE: record });
  const first = start();
  await first.prints(/the cluster is ready/);
  await stop(first);
  removeDirectory(volume);
  await expectRefusal(start(), `To start a new, empty cluster, remove ${record}`);
  rmSync(record);
  await start().prints(/the cluster is ready/);
  expect(existsSync(record)).toBe(true);
});

test("balsa cluster records no founding that its archive has prevented", async () => {
  const start = (dir: string, archive: string) => {
    mkdirSync(join(home, archive), { recursive: true });
    const places = ["--dir", join(home, dir), "--archive", `file://${join(home, archive)}`];
    return new RunningCommand([
      "cluster",
      "--nodes",
      "1",
      "--port",
      `${port}`,
      "--no-console",
      ...places,
    ]);
  };
  const first = start("first", "used");
  await first.prints(/the cluster is ready/);
  const db = client(1);
  await db.archived((await db.exec("CREATE TABLE t (a)")).index);
  await stop(first);
  await expectRefusal(start("second", "used"), "already has the backup of one");
  await start("second", "unused").prints(/the cluster is ready/);
});

test("the development node of balsa serve founds its cluster once, and refuses a lost directory", async () => {
  // Its address is fixed, so a preload moves its listener to a free port.
  const preload = join(home, "preload.mjs");
  writeFileSync(
    preload,
    `import { Server } from "node:net";
    process.chdir(${JSON.stringify(home)});
    const { listen } = Server.prototype;
    Server.prototype.listen = function (at, ...rest) {
      const moved = at === 4001 ? ${port} : at?.port === 4001 ? { ...at, port: ${port} } : at;
      return listen.call(this, moved, ...rest);
    };`,
  );
  const start = () =>
    new RunningCommand(["serve"], "ignore", undefined, { NODE_OPTIONS: `--import ${preload}` });
  for (let run = 0; run < 2; run += 1) {
    const node = start();
    await expect.poll(() => node.err, { timeout: WAIT_MS }).toMatch(/event\W+leader/);
    await stop(node);
  }
  removeDirectory(join(home, "balsa-data", "single"));
  await expectRefusal(start(), "To start a new, empty cluster, remove balsa-data/single.founded");
});

test("a test cluster founds no second cluster when its nodes have lost their directories", async () => {
  await using cluster = await TestCluster.start({ nodes: 1, dir: home, directConnections: true });
  const node = cluster.node(1);
  await node.stop();
  removeDirectory(node.dir);
  node.start();
  expect(await node.exited).toBe("exit status 1");
  await expect(TestCluster.start({ nodes: 1, dir: home })).rejects.toThrow("founded here before");
});

test("a repeated balsa install founds no second cluster when the volume and the archive are not mounted", async () => {
  const site = await InstalledCluster.prepare();
  onTestFinished(() => site.remove());
  await site.init([1]);
  await site.bringUp(1);
  await site.stop(1);
  for (const dir of [join(site.dir(1), "data"), site.archive]) {
    renameSync(dir, `${dir}.volume`);
    mkdirSync(dir);
  }
  const refused = { code: 1, err: expect.stringMatching(/has done so before.*mount it/) };
  expect(await site.install(1)).toMatchObject(refused);
  await expectRefusal(site.start(1), "is empty");
});
