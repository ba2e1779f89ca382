/** Tests connections between nodes with TLS, without TLS, and to the wrong node. */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { TLSSocket } from "node:tls";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { dialNode } from "../../src/rpc/dial.ts";
import { Listener } from "../../src/rpc/listener.ts";
import { NodeTls } from "../../src/rpc/node-tls.ts";
import { certificateOf, writeCertificates } from "../../src/tls/certificate-files.ts";
import { closeEverything, closeLater, SILENT } from "./loopback.ts";

let dir = "";
beforeAll(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-dial-"));
  for (const home of [dir, join(dir, "other")]) {
    const nodes = new Map([1, 2].map((id) => [id, []]));
    await writeCertificates({ dir: home, nodes, clients: [], days: 1 });
  }
});
afterAll(() => rmSync(dir, { recursive: true, force: true }));
afterEach(closeEverything);

function tlsOf(id: number, allowsPlain = false, home = dir): NodeTls {
  return new NodeTls({ id, files: certificateOf(home, `node-${id}`), allowsPlain, logger: SILENT });
}

/**
 * Dials node `to` at a listener with the TLS settings `answering`. Returns the connection type or
 * the error message.
 */
async function dial(to: number, own: NodeTls | null, answering: NodeTls | null): Promise<string> {
  const listen = { host: "127.0.0.1", port: 0 };
  const listener = await Listener.bind({ listen, logger: SILENT, tls: answering });
  closeLater(() => listener.close());
  listener.open({ http2: (socket) => socket.destroy(), peer: (socket) => socket.destroy() });
  return new Promise((resolve) => {
    const dialing = dialNode(to, listener.address, own, {
      connected: (socket) => {
        resolve(socket instanceof TLSSocket ? "encrypted" : "plain");
        dialing.cancel();
      },
      failed: ({ message }) => resolve(message),
    });
  });
}

test("nodes with certificates from the same CA connect over TLS", async () => {
  expect(await dial(2, tlsOf(1), tlsOf(2))).toBe("encrypted");
});

test("a node does not connect to a peer that presents another node's certificate", async () => {
  expect(await dial(3, tlsOf(1), tlsOf(2))).toBe("node 3 uses the certificate of node 2");
});

test("a node does not connect to a peer whose certificate is from an unknown CA", async () => {
  const stranger = tlsOf(2, false, join(dir, "other"));
  expect(await dial(2, tlsOf(1), stranger)).toMatch(/rejected: it was issued by an unknown CA/);
});

test("a node connects without TLS only if its operator allows it", async () => {
  expect(await dial(2, tlsOf(1), null)).toMatch(/the node does not use TLS/);
  const moving = tlsOf(1, true);
  expect(await dial(2, moving, null)).toBe("plain");
  expect(await dial(2, moving, tlsOf(2))).toBe("encrypted");
});
