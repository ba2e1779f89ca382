/** Tests connections while DNS is slow or does not answer for some names. */

import dns, { type LookupAddress } from "node:dns";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { ClusterAdmin, connect } from "../../src/client/index.ts";
import { resolveHost } from "../../src/std/host-lookup.ts";
import { FakeNode, serve } from "../rpc/fake-node.ts";
import {
  bindListener,
  closeEverything,
  closeLater,
  eventually,
  SILENT,
  startPeerNode,
} from "../rpc/loopback.ts";

const addresses = (address: string): LookupAddress[] => [{ address, family: 4 }];

/**
 * The lookups in progress. Each test uses its own names, because results are kept for the life of
 * the process.
 */
let lookups: { readonly name: string; end(result: string): void }[] = [];
const pending = () => lookups.map(({ name }) => name);

/** Ends a lookup with an IP address or an error code. */
async function answer(name: string, result: string): Promise<void> {
  await eventually(() => expect(pending()).toContain(name));
  lookups.splice(pending().indexOf(name), 1)[0]?.end(result);
  await new Promise(setImmediate);
}

beforeEach(() => {
  const lookup = (name: string) =>
    new Promise((resolve, reject) => {
      const end = (code: string) =>
        code.startsWith("E")
          ? reject(Object.assign(new Error(code), { code }))
          : resolve(addresses(code));
      lookups.push({ name, end });
    });
  vi.spyOn(dns.promises, "lookup").mockImplementation(lookup as never);
});

afterEach(async () => {
  await closeEverything();
  for (const { end } of lookups) end("ENOTFOUND");
  lookups = [];
  vi.restoreAllMocks();
});

test("the previous address is used only while DNS is slow or does not answer", async () => {
  const after = async (result: string) =>
    (await Promise.all([resolveHost("moving.test"), answer("moving.test", result)]))[0];
  expect(await after("10.0.0.1")).toEqual(addresses("10.0.0.1"));
  expect(await after("10.0.0.2")).toEqual(addresses("10.0.0.2"));
  expect(await resolveHost("moving.test")).toEqual(addresses("10.0.0.2"));
  await answer("moving.test", "10.0.0.3");
  expect(await after("EAI_AGAIN")).toEqual(addresses("10.0.0.3"));
  await expect(after("ENOTFOUND")).rejects.toThrow("ENOTFOUND");
  await expect(after("EAI_AGAIN")).rejects.toThrow("EAI_AGAIN");
});

test("names that got no answer are retried one at a time, and do not hold up other names", async () => {
  const start = (name: string) => void resolveHost(name).catch(() => {});
  for (const name of ["dead1.test", "dead2.test"]) {
    start(name);
    await answer(name, "EAI_AGAIN");
  }
  for (const name of ["dead1.test", "dead2.test", "alive.test"]) start(name);
  await eventually(() => expect(pending().sort()).toEqual(["alive.test", "dead1.test"]));
  await answer("dead1.test", "EAI_AGAIN");
  expect(pending().sort()).toEqual(["alive.test", "dead2.test"]);
});

test("a node connects to a peer whose lookups take longer than its connection attempts", async () => {
  const listeners = [await bindListener(), await bindListener()] as const;
  const peers = new Map([[2, `peer.test:${listeners[1].address.port}`]]);
  const errors: unknown[] = [];
  const logger = { ...SILENT, debug: (facts: object) => errors.push(Reflect.get(facts, "error")) };
  startPeerNode({ id: 2, listener: listeners[1], peers });
  const timing = { helloMs: 300 };
  const one = startPeerNode({ id: 1, listener: listeners[0], peers, timing, logger });
  await eventually(() => expect(errors.length).toBeGreaterThan(1));
  expect(errors[0]).toBe("DNS has not answered for peer.test within 300 ms");
  expect(pending()).toEqual(["peer.test"]);
  await answer("peer.test", "127.0.0.1");
  await eventually(() => expect(one.transport.counts().get(2)?.connected).toBe(true));
});

test("a client connects to a node whose lookups take longer than its connection attempts", async () => {
  const { address } = await serve(new FakeNode());
  const endpoints = [`node.test:${address.port}`];
  const db = connect({ endpoints, discover: false, connectTimeoutMs: 300 });
  closeLater(() => db.close({ deadlineMs: 0 }));
  const early = db.with({ deadlineMs: 1_000 }).prepare("SELECT 1").all();
  await expect(early).rejects.toThrow("DNS has not answered for node.test within 300 ms");
  expect(pending()).toEqual(["node.test"]);
  await answer("node.test", "127.0.0.1");
  await expect(db.prepare("SELECT 1").all()).resolves.toBeDefined();
});

test("the status waits for DNS only if no node responds without it", async () => {
  const node = new FakeNode();
  const { port } = (await serve(node)).address;
  const admin = (...hosts: string[]) =>
    new ClusterAdmin({ endpoints: hosts.map((host) => `${host}:${port}`), deadlineMs: 50_000 });
  node.become({ members: [] });
  const slow = admin("slow.test").status();
  const { nodes } = await admin("127.0.0.1", "silent.test").status();
  expect(nodes[1]?.error?.message).toContain("DNS has not answered for silent.test");
  await answer("slow.test", "127.0.0.1");
  expect((await slow).nodes).toMatchObject([{ error: null }]);
});
