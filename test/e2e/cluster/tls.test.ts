/**
 * Tests TLS on real nodes: certificate rotation, embedded nodes, and migrating a cluster to TLS.
 */

import { copyFileSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import { ClusterAdmin, type Database, type TlsOptions } from "../../../src/client/index.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { createAuthority } from "../../../src/tls/certificate.ts";
import { certificateOf, writeCertificates } from "../../../src/tls/certificate-files.ts";
import { askRead, servedCertificate } from "../../support/clusters/endpoints.ts";
import { isSoak } from "../../support/runner/cases.ts";

const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
/** Import the built module, because the node's worker thread cannot run TypeScript. */
const { openNode } = (await import(BUILT.href)) as typeof import("../../../src/embedded/index.ts");

/** Waits for a line in the node's log. */
function logged(node: NodeProcess, pattern: RegExp): Promise<void> {
  return vi.waitFor(() => expect(node.logTail(10_000)).toMatch(pattern), {
    timeout: 30_000,
    interval: 100,
  });
}

/**
 * Creates a new CA and certificates in `next`. Each step replaces some files, and waits until all
 * nodes have loaded them.
 */
async function planRotation(cluster: TestCluster) {
  const [dir, next] = [join(cluster.dir, "certs"), join(cluster.dir, "next")];
  const nodes = new Map(cluster.nodes.map(({ id }) => [id, []]));
  await writeCertificates({ dir: next, nodes, clients: ["admin"], days: 60 });
  const [before, after] = [read(dir, "ca.pem"), read(next, "ca.pem")];
  const own = readdirSync(next).filter((name) => !name.startsWith("ca."));
  const step = (number: number, replace: () => void) => async () => {
    replace();
    const loaded = new RegExp(`(loaded the changed certificates[^]*){${number}}`);
    for (const node of cluster.nodes) await logged(node, loaded);
  };
  const steps = [
    step(1, () => writeFileSync(join(dir, "ca.pem"), before + after)),
    step(2, () => {
      for (const name of own) copyFileSync(join(next, name), join(dir, name));
    }),
    step(3, () => writeFileSync(join(dir, "ca.pem"), after)),
  ] as const;
  return { next, steps };
}

test("a client that uses TLS with a plaintext node gets an error, and the node logs it", async () => {
  const cluster = await TestCluster.start({ nodes: 1 });
  try {
    const { endpoint } = await cluster.ready();
    const tls = { ca: (await createAuthority("any", 1)).cert };
    expect(await askRead(endpoint, { tls })).toMatch(
      /the node does not use TLS: connect without tls/,
    );
    await logged(
      cluster.node(1),
      /refused a connection: it uses TLS, but this node has no certificates/,
    );
  } finally {
    await cluster.stop();
  }
});

test("all certificates and the CA can be rotated under load without any failed requests", async () => {
  const cluster = await TestCluster.start({ tls: true, directConnections: true });
  try {
    await cluster.ready();
    const load = await Load.start(cluster);
    const { next, steps } = await planRotation(cluster);
    for (const step of steps) await step();
    for (const { id, endpoint } of cluster.nodes) {
      const served = await servedCertificate(endpoint, certificateOf(next, "client-admin"));
      expect(served).toBe(read(next, `node-${id}.pem`));
    }
    // New connections between nodes work as well.
    const follower = cluster.nodes.find(({ id }) => id !== load.leader) as NodeProcess;
    await follower.stop();
    follower.start();
    await cluster.voter(follower.id);
    await load.stop();
  } finally {
    await cluster.stop();
  }
});

test("a follower relays with its new certificate after the previous CA was removed", async () => {
  const cluster = await TestCluster.start({ nodes: 2, tls: true, directConnections: true });
  try {
    const leader = await cluster.ready();
    const endpoints = cluster.endpoints.filter((endpoint) => endpoint !== leader.endpoint);
    const connect = () => cluster.connect({ endpoints, discover: false, deadlineMs: 30_000 });
    const [trustBoth, replaceCertificates, removePrevious] = (await planRotation(cluster)).steps;
    await trustBoth();
    // The follower connects to the leader with its previous certificate, and keeps the channel
    // after the client has left.
    const db = connect();
    await db.exec("CREATE TABLE t (n)");
    await replaceCertificates();
    await db.close();
    await removePrevious();
    expect(await connect().prepare("INSERT INTO t VALUES (1)").run()).toMatchObject({ changes: 1 });
  } finally {
    await cluster.stop();
  }
});

test("an embedded node joins a TLS cluster and reads the existing data", async () => {
  const cluster = await TestCluster.start({ nodes: 1, tls: true });
  const [dir, address] = [join(cluster.dir, "certs"), `127.0.0.1:${await freePorts(1)}`];
  await writeCertificates({ dir, nodes: new Map([[4, []]]), clients: [], days: 1 });
  const node = await openNode({
    ...{ id: 4, dir: join(cluster.dir, "node4"), listen: address, join: true, logLevel: "error" },
    tls: certificateOf(dir, "node-4"),
  });
  try {
    await cluster.ready();
    await cluster.connect().exec("CREATE TABLE t (n); INSERT INTO t VALUES (7)");
    await cluster.admin.changeMembers({ steps: [{ kind: "add", id: 4, address }] });
    await cluster.voter(4);
    await node.barrier();
    expect(node.local.prepare("SELECT n FROM t").all()).toEqual([{ n: 7 }]);
    await node.db.exec("UPDATE t SET n = 8");
  } finally {
    await node.close();
    await cluster.stop();
  }
});

test("a cluster can be migrated to TLS one node at a time without any failed requests", {
  timeout: 240_000,
}, async () => {
  const cluster = await TestCluster.start({ directConnections: true });
  try {
    await cluster.ready();
    const dir = join(cluster.dir, "certs");
    await writeCertificates({
      dir,
      nodes: new Map(cluster.nodes.map(({ id }) => [id, []])),
      clients: ["admin"],
      days: 1,
    });
    const restart = async (more: readonly string[], admin: ClusterAdmin) => {
      for (const node of cluster.nodes) {
        const { ca, cert, key } = certificateOf(dir, `node-${node.id}`);
        await node.stop();
        node.start(["--tls-ca", ca, "--tls-cert", cert, "--tls-key", key, ...more]);
        await cluster.until(`node ${node.id} did not return`, 30_000, async () => {
          const { members } = await admin.leader();
          return members.every(({ connected }) => connected) || null;
        });
      }
    };
    const plain = await Load.start(cluster);
    await restart(["--insecure"], cluster.admin);
    await plain.stop();
    const tls = certificateOf(dir, "client-admin");
    const secure = await Load.start(cluster, tls);
    const admin = new ClusterAdmin({ endpoints: cluster.endpoints, tls });
    await restart([], admin);
    admin.close();
    await secure.stop();
    expect(await askRead(cluster.node(1).endpoint)).toMatch(/accepts only TLS connections/);
  } finally {
    await cluster.stop();
  }
});

function read(dir: string, name: string): string {
  return readFileSync(join(dir, name), "utf8");
}

/**
 * Throttles each client, so that the load leaves most of the CPU to the nodes that are starting.
 */
const PAUSE_MS = 50;

/**
 * Writes through one client that uses all nodes and through one client per node, so that followers
 * forward writes too.
 */
class Load {
  leader = 0;
  #isOver = false;
  #written = 0;
  readonly #table: string;
  readonly #clients: Database[];
  #loops: Promise<unknown> = Promise.resolve();

  private constructor(cluster: TestCluster, tls?: TlsOptions) {
    this.#table = tls === undefined ? "plain" : "secure";
    const options = { deadlineMs: 60_000, ...(tls === undefined ? {} : { tls }) };
    const single = cluster.endpoints.map((endpoint) => {
      return cluster.connect({ ...options, endpoints: [endpoint], discover: false });
    });
    this.#clients = [cluster.connect(options), ...single];
  }

  static async start(cluster: TestCluster, tls?: TlsOptions): Promise<Load> {
    const load = new Load(cluster, tls);
    load.leader = (await cluster.leader().catch(() => null))?.id ?? 0;
    await load.#clients[0]?.exec(`CREATE TABLE ${load.#table} (n INTEGER PRIMARY KEY)`);
    load.#loops = Promise.all(load.#clients.map((db) => load.#write(db)));
    load.#loops.catch(() => undefined);
    return load;
  }

  async #write(db: Database): Promise<void> {
    const insert = db.prepare(`INSERT INTO ${this.#table} DEFAULT VALUES`);
    while (!this.#isOver) {
      await insert.run();
      this.#written += 1;
      if (!isSoak) await pause(PAUSE_MS);
    }
  }

  /** @throws the first error of a request */
  async stop(): Promise<void> {
    this.#isOver = true;
    await this.#loops;
    const count = await this.#clients[0]?.prepare(`SELECT count(*) AS n FROM ${this.#table}`).get();
    expect(count).toEqual({ n: this.#written });
    expect(this.#written).toBeGreaterThan(0);
  }
}
