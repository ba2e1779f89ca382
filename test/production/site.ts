/** Provides what the production guide requires: empty machines, a bucket and a laptop's project. */

import { copyFileSync, mkdirSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { blocksRunBy } from "../support/documents/guide-blocks.ts";
import { offerBucket, writeProjectFiles } from "../support/documents/guide-project.ts";
import { packBalsa } from "../support/programs/npm-packages.ts";
import { S3Server } from "../support/programs/s3-server.ts";
import { buildImage } from "./image.ts";
import { HOSTS, Machines, PROJECT } from "./machines.ts";

/** The S3 server, as the machines see it. */
export const S3_ENDPOINT = "http://s3:9000";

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
    await offerBucket(s3, ["ip", "netns", "exec", machines.network]);
    const prepared = prepareMachines(machines, tarball);
    await Promise.race([prepared.then(() => task(machines)), interrupted]);
  } finally {
    await Promise.all([s3?.stop(), machines.remove()]);
  }
}

async function prepareMachines(machines: Machines, tarball: string): Promise<void> {
  const project = join(machines.disk("laptop"), PROJECT);
  mkdirSync(project, { recursive: true });
  copyFileSync(tarball, join(project, basename(tarball)));
  const [{ text = "" } = {}] = blocksRunBy("docs/guides/three-machines.md", import.meta.url);
  writeProjectFiles(project, text);
  await Promise.all(HOSTS.map((name) => machines.powerOn(name)));
  await machines.run("laptop", `npm install ./${basename(tarball)}`);
}
