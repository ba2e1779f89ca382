/**
 * Runs HAProxy or nginx in front of a test cluster, using the configurations in
 * docs/guides/load-balancers.md.
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { vi } from "vitest";
import type { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { certificateOf, writeCertificates } from "../../../src/tls/certificate-files.ts";
import type { Block } from "../documents/guide-blocks.ts";
import { PROGRAM_PATH } from "../runner/allowed-skips.ts";

export interface LoadBalancer {
  readonly endpoint: string;
  /** The path of the CA certificate that clients need. */
  readonly ca: string;
  stop(): Promise<void>;
}

export async function startBalancer(
  { name, text }: Block,
  cluster: TestCluster,
): Promise<LoadBalancer> {
  const { dir } = cluster;
  const port = await freePorts(1);
  const endpoint = `127.0.0.1:${port}`;
  const own = join(dir, `${name}-certs`);
  await writeCertificates({ dir: own, nodes: new Map([[1, []]]), clients: [], days: 1 });
  const { ca, cert, key } = certificateOf(own, "node-1");
  writeFileSync(join(own, "balancer.pem"), readFileSync(cert, "utf8") + readFileSync(key, "utf8"));
  const nodesCa = join(dir, "certs", "ca.pem");
  // Only root may write to nginx's own directories.
  const directories = ["client_body", "proxy", "fastcgi", "scgi", "uwsgi"]
    .map((kind) => `${kind}_temp_path ${join(own, kind)};`)
    .join(" ");
  const file = join(dir, name);
  writeFileSync(
    file,
    text
      .replace(/(bind|listen) :?4001/, `$1 ${endpoint}`)
      .replaceAll(/db-(\d):4001/g, (_, id) => cluster.node(Number(id)).endpoint)
      .replaceAll("db.example.com", "localhost")
      .replaceAll("/etc/balsa/ca.pem", nodesCa)
      .replaceAll("/etc/balsa/balancer.pem", join(own, "balancer.pem"))
      .replace(/^http \{/m, `http { access_log off; ${directories}`),
  );
  const foreground = `daemon off; master_process off; pid ${join(own, "pid")};`;
  const [program, args] = name.startsWith("nginx")
    ? ["nginx", ["-e", "stderr", "-c", file, "-g", foreground]]
    : ["haproxy", ["-db", "-f", file]];
  const child = spawn(program, args, { env: { PATH: PROGRAM_PATH } });
  child.stderr.on("data", (text: Buffer) => console.log(text.toString()));
  const exited = once(child, "exit");
  const stop = async () => {
    child.kill("SIGKILL");
    await exited;
  };
  const accepts = async () => {
    const socket = connect(port, "127.0.0.1");
    await once(socket, "connect").finally(() => socket.destroy());
  };
  await vi.waitFor(accepts, 30_000).catch(async (error: unknown) => {
    await stop();
    throw error;
  });
  return { endpoint, ca: name.includes("grpc") ? ca : nodesCa, stop };
}
