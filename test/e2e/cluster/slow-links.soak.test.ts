/**
 * Tests a cluster with TLS whose nodes and client each have a link of 2 Mbit/s. The kernel limits
 * the bandwidth, because writes block on such a link, unlike those to a proxy on the loopback
 * interface.
 */

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { foundCluster } from "../../../src/server/founding.ts";
import { balsa, killAll, MAIN, type RunningCommand } from "../../cli/command.ts";
import { Machines } from "../../support/faults/network-namespaces.ts";

const CLIENT = new URL("slow-links-main.js", import.meta.url).pathname;
const NODES = ["n1", "n2", "n3"];
const ENDPOINTS = NODES.map((name) => `${name}:4001`);
const BYTES = 800_000;

describe("machines with slow links", { tags: ["root"] }, () => {
  let machines: Machines;
  let nodes: RunningCommand[] = [];
  const file = (name: string) => join(machines.dir, name);
  const tlsOf = (name: string) => ({
    BALSA_TLS_CA: file("ca.pem"),
    BALSA_TLS_CERT: file(`${name}.pem`),
    BALSA_TLS_KEY: file(`${name}.key`),
  });

  const onClient = (...argv: string[]) => runOnClient([process.execPath, ...argv]);

  async function runOnClient(argv: string[]): Promise<string> {
    const env = { ...tlsOf("node-1"), BALSA_ENDPOINTS: ENDPOINTS.join(), BYTES: `${BYTES}` };
    const command = machines.run("client", env, argv);
    await command.ended;
    return command.out + command.err;
  }

  function scenario(name: string): Promise<string> {
    const tls = `tls.ca=${file("ca.pem")}&tls.cert=${file("node-1.pem")}&tls.key=${file("node-1.key")}`;
    return onClient(CLIENT, `balsa://${ENDPOINTS.join()}?${tls}`, name);
  }

  async function terms(): Promise<unknown> {
    const { nodes } = JSON.parse(await onClient(MAIN, "status", "--json"));
    return nodes.map(({ term }: { term: number }) => term);
  }

  beforeAll(async () => {
    machines = new Machines([...NODES, "client"]);
    await balsa("cert", "--dir", machines.dir, "--nodes", NODES.join());
    for (const name of [...NODES, "client"]) {
      machines.changeAddress(name);
      machines.slowDown(name);
    }
    const peers = ENDPOINTS.map((endpoint, at) => `${at + 1}=${endpoint}`).join();
    foundCluster(file(`${NODES[0]}`));
    nodes = NODES.map((name, at) => {
      const flags = ["--id", `${at + 1}`, "--dir", file(name), "--listen", "0.0.0.0:4001"];
      const argv = [
        process.execPath,
        MAIN,
        "serve",
        ...flags,
        "--peers",
        peers,
        "--election-ms",
        "1500",
      ];
      return machines.run(name, tlsOf(`node-${at + 1}`), argv);
    });
    const isHealthy = async () =>
      (await onClient(MAIN, "status")).includes("survive the loss of 1");
    await vi.waitUntil(isHealthy, { timeout: 60_000, interval: 1_000 });
  });

  afterAll(async () => {
    killAll();
    await Promise.all(nodes.map(({ ended }) => ended));
    machines?.remove();
  });

  test("a transaction with a large step and a large result commits", async () => {
    const before = await terms();
    expect(before).not.toContain(undefined);
    expect(await scenario("transaction")).toBe(`${BYTES}\n`);
    expect(await terms()).toEqual(before);
  });

  test("a read of one large row finishes", async () => {
    expect(await scenario("read")).toBe(`${BYTES}\n`);
  });

  test("balsa shell loads a dump", async () => {
    const insert = `INSERT INTO dump VALUES ('${"x".repeat(BYTES / 100)}');\n`;
    const dump = `BEGIN;\nCREATE TABLE dump (text);\n${insert.repeat(100)}COMMIT;\n`;
    writeFileSync(file("dump.sql"), `${dump}SELECT count(*) FROM dump;\n`);
    const shell = [
      "sh",
      "-c",
      'exec "$@" < "$0"',
      file("dump.sql"),
      process.execPath,
      MAIN,
      "shell",
    ];
    expect(await runOnClient(shell)).toBe("100\n");
  });
});
