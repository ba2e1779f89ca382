/** Provides what the production guide requires: empty machines, a bucket and a laptop's project. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { connect, type Server } from "node:net";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { pipeline } from "node:stream";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import Sqlite from "better-sqlite3";
import { blocksRunBy } from "../support/guide-blocks.ts";
import { packBalsa } from "../support/npm-packages.ts";
import {
  S3_KEY,
  S3_SECOND_KEY,
  S3_SECOND_SECRET,
  S3_SECRET,
  S3Server,
} from "../support/s3-server.ts";
import { buildImage } from "./image.ts";
import { HOSTS, Machines, PROJECT } from "./machines.ts";

/** The S3 server, as the machines see it. */
export const S3_ENDPOINT = "http://s3:9000";

const SHOP = `CREATE TABLE orders (id INTEGER PRIMARY KEY, day INTEGER, item TEXT);
  CREATE TABLE visits (id INTEGER PRIMARY KEY);
  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
  INSERT INTO orders SELECT i, i % 50, 'item ' || i FROM n`;

/** Sends a listening socket to the parent process. */
const LISTEN = `const server = net.createServer();
  server.listen(9000, "0.0.0.0", () => process.send("", server, () => process.exit()))`;

/** Removes everything when the task ends or fails, or when this process receives a signal. */
export async function withSite(task: (machines: Machines) => Promise<void>): Promise<void> {
  if (process.getuid?.() !== 0) throw new Error("containers need root: sudo make production");
  const tarball = await packBalsa();
  const layers = buildImage(tarball);
  const machines = Machines.create(mkdtempSync(join(tmpdir(), "balsa-production-")), layers);
  const interrupted = new Promise<void>((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => resolve());
  });
  let s3: S3Server | null = null;
  try {
    machines.createNetwork();
    s3 = await S3Server.start(join(machines.dir, "s3"));
    await offerBucket(s3, machines.network);
    const prepared = prepareMachines(machines, tarball);
    await Promise.race([prepared.then(() => task(machines)), interrupted]);
  } finally {
    await Promise.all([s3?.stop(), machines.remove()]);
  }
}

/** Creates the guide's bucket, and forwards `S3_ENDPOINT` to the server's loopback port. */
async function offerBucket({ endpoint }: S3Server, network: string): Promise<void> {
  const credentials = { accessKeyId: S3_KEY, secretAccessKey: S3_SECRET };
  const client = new S3Client({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
  await client.send(new CreateBucketCommand({ Bucket: "backups" }));
  client.destroy();
  const child = spawn("ip", ["netns", "exec", network, process.execPath, "-e", LISTEN], {
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  const [, server] = await once(child, "message", { signal: AbortSignal.timeout(30_000) });
  (server as Server).on("connection", (socket) => {
    pipeline(socket, connect(Number(new URL(endpoint).port), "127.0.0.1"), socket, () => {});
  });
}

async function prepareMachines(machines: Machines, tarball: string): Promise<void> {
  const project = join(machines.disk("laptop"), PROJECT);
  mkdirSync(project, { recursive: true });
  copyFileSync(tarball, join(project, basename(tarball)));
  writeFileSync(join(project, "package.json"), '{ "private": true, "type": "module" }\n');
  const [{ text = "" } = {}] = blocksRunBy("docs/guides/three-machines.md", import.meta.url);
  const keys = (id: string, secret: string) => text.replace("…", id).replace("…", secret);
  writeFileSync(join(project, "s3.ini"), keys(S3_KEY, S3_SECRET));
  writeFileSync(join(project, "new.ini"), keys(S3_SECOND_KEY, S3_SECOND_SECRET));
  new Sqlite(join(project, "app.db")).exec(SHOP).close();
  await Promise.all(HOSTS.map((name) => machines.powerOn(name)));
  await machines.run("laptop", `npm install ./${basename(tarball)}`);
}
