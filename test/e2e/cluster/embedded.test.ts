import { spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  it,
  onTestFinished,
} from "vitest";
import { subscribe } from "../../../src/client/index.ts";
import type { EmbeddedNode, EmbeddedNodeOptions } from "../../../src/embedded/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { readsServed } from "../../support/programs/prometheus-text.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
/** Import the built module, because the node's worker thread cannot run TypeScript. */
const { openNode } = (await import(BUILT.href)) as typeof import("../../../src/embedded/index.ts");

describe("a node inside an app", () => {
  let cluster: TestCluster;
  let dir: string;
  const nodes: EmbeddedNode[] = [];

  beforeAll(async () => {
    cluster = await TestCluster.start({ nodes: 2, directConnections: true });
  });

  afterAll(() => cluster?.stop());

  beforeEach(async () => {
    dir = mkdtempSync(join(tmpdir(), "balsa-embedded-"));
    await cluster.reset();
    await cluster.connect().exec("CREATE TABLE t (id INTEGER PRIMARY KEY, n)");
  });

  afterEach(async () => {
    await Promise.all(nodes.splice(0).map((node) => node.close()));
    rmSync(dir, { recursive: true, force: true });
  });

  /** Opens an embedded node and adds it to the cluster as the third voter. */
  async function embed(options: Partial<EmbeddedNodeOptions> = {}): Promise<EmbeddedNode> {
    const address = await freeAddress();
    const node = await openNode({
      ...{ id: 3, dir: join(dir, "node3"), listen: address, join: true, logLevel: "error" },
      ...options,
    });
    nodes.push(node);
    await cluster.admin.changeMembers({ steps: [{ kind: "add", id: 3, address: node.address }] });
    await cluster.voter(3);
    // The new voter may not have applied the CREATE TABLE yet.
    await node.barrier();
    return node;
  }

  it("an embedded node reads every acknowledged write from its own file after a barrier", async () => {
    const node = await embed();
    const db = cluster.connect();
    const largest = node.local.prepare("SELECT max(id) FROM t").pluck();
    for (let id = 1; id <= 30; id += 1) {
      await db.prepare("INSERT INTO t VALUES (?, 0)").run(id);
      await node.barrier();
      expect(largest.get()).toBe(id);
    }
    const published: string[] = [];
    onTestFinished(subscribe("balsa:call:end", ({ method }) => published.push(method)));
    // Writes are sent to the leader, whichever node that is.
    await node.db.prepare("UPDATE t SET n = id").run();
    await node.barrier();
    expect(node.local.prepare("SELECT sum(n) FROM t").pluck().get()).toBe(465);
    // The node's internal reads, which wait for its file to catch up, are not published.
    expect(published).toEqual(["run", "local.get"]);
    expect(() => node.local.prepare("UPDATE t SET n = 0").run()).toThrow("use node.db instead");
  });

  it("node.local cannot be read inside a transaction of the same database", async () => {
    const node = await embed();
    const local = node.local.prepare("SELECT n FROM t");
    for (const read of [() => local.get(), () => [...local.iterate()]]) {
      const transaction = node.db.transaction(async () => read());
      await expect(transaction).rejects.toMatchObject({ code: "NESTED_CALL" });
      expect(read).not.toThrow();
    }
  });

  it("an embedded node remains the leader while the app blocks its main thread", async () => {
    const node = await embed();
    await cluster.admin.transferLeadership(3);
    const before = await leaderOf(node);
    expect(before.id).toBe(3);
    // Block for three times the maximum election timeout.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3_000);
    expect(await leaderOf(node)).toEqual(before);
    await cluster.connect().prepare("INSERT INTO t VALUES (1, 1)").run();
  });

  it("no client in the process of an embedded leader uses its lease", async () => {
    const node = await embed({ readLease: true });
    await cluster.admin.transferLeadership(3);
    for (const db of [node.db, cluster.connect()])
      for (let at = 0; at < 30; at += 1) await db.prepare("SELECT n FROM t").all();
    expect(await readsServed("leased", node.address)).toBe(0);
  });

  it("closing an embedded node transfers leadership, and its directory can be reopened", async () => {
    const node = await embed();
    await cluster.admin.transferLeadership(3);
    await node.close();
    await node.close();
    await expect(node.db.prepare("SELECT 1").get()).rejects.toMatchObject({ code: "CLOSED" });
    const next = await cluster.leader();
    expect(next.id).not.toBe(3);
    const again = await openNode({
      ...{ id: 3, dir: join(dir, "node3"), listen: node.address, join: true, logLevel: "error" },
    });
    nodes.push(again);
    await cluster.connect().prepare("INSERT INTO t VALUES (1, 1)").run();
    await again.barrier();
    expect(again.local.prepare("SELECT count(*) FROM t").pluck().get()).toBe(1);
  });

  it("openNode rejects invalid options and can still open the same directory afterwards", async () => {
    const listen = await freeAddress();
    const base = { id: 3, dir: join(dir, "node3"), join: true, logLevel: "silent" as const };
    const open = (options: Partial<EmbeddedNodeOptions>) =>
      openNode({ ...base, listen, ...options }).then((node) => {
        nodes.push(node);
        return "opened";
      });
    const refused = (code: string) => expect.objectContaining({ name: "BalsaError", code });
    await expect(open({ listen: "nowhere" })).rejects.toEqual(refused("INVALID_ARGUMENT"));
    await expect(open({ listen: "0.0.0.0:0" })).rejects.toEqual(refused("REFUSED"));
    await expect(open({ heartbeatMs: 1 })).rejects.toEqual(refused("INVALID_ARGUMENT"));
    await expect(open({ limits: { requestByte: 5 } as object })).rejects.toMatchObject({
      code: "INVALID_ARGUMENT",
      facts: { option: "limits.requestByte" },
    });
    await expect(openNode(null as unknown as EmbeddedNodeOptions)).rejects.toEqual(
      refused("INVALID_ARGUMENT"),
    );
    await expect(open({ listen: cluster.endpoints[0] ?? "" })).rejects.toEqual(
      refused("UNAVAILABLE"),
    );
    const other = await open({});
    expect(other).toBe("opened");
    const second = open({ listen: await freeAddress() });
    await expect(second).rejects.toEqual(refused("UNAVAILABLE"));
  });

  it("the processes of an embedded node exit when its app is killed, and another node becomes the leader", async () => {
    const address = await freeAddress();
    const source = `
      const { openNode } = await import(${JSON.stringify(BUILT.href)});
      const dir = ${JSON.stringify(join(dir, "node3"))};
      // The pipe closes no matter how the test ends.
      process.stdin.resume().once("end", () => process.exit());
      await openNode({ id: 3, dir, listen: "${address}", join: true, logLevel: "silent" });
      console.log("open");
    `;
    const app = spawn(process.execPath, ["--input-type=module", "-e", source], {
      stdio: ["pipe", "pipe", "inherit"],
    });
    const exited = new Promise((resolve) => app.once("exit", resolve));
    const open = new Promise((resolve) => app.stdout.once("data", () => resolve("open")));
    expect(await Promise.race([open, exited])).toBe("open");
    await cluster.admin.changeMembers({ steps: [{ kind: "add", id: 3, address }] });
    await cluster.voter(3);
    await cluster.admin.transferLeadership(3);
    app.kill("SIGKILL");
    await exited;
    await cluster.connect().prepare("INSERT INTO t VALUES (1, 1)").run();
    // The kernel releases the locks once all of the node's processes have exited.
    const again = await cluster.until("the directory stayed locked", 10_000, () =>
      openNode({ id: 3, dir: join(dir, "node3"), listen: address, join: true, logLevel: "error" }),
    );
    nodes.push(again);
    await again.barrier();
    expect(again.local.prepare("SELECT count(*) FROM t").pluck().get()).toBe(1);
  });
});

async function freeAddress(): Promise<string> {
  return `127.0.0.1:${await freePorts(1)}`;
}

async function leaderOf(node: EmbeddedNode): Promise<{ id: number; term: number }> {
  const { nodes } = await node.db.status();
  const own = nodes.find(({ endpoint }) => endpoint === node.address)?.status;
  return { id: own?.leader ?? 0, term: own?.term ?? 0 };
}
