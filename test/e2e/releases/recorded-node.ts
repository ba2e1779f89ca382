/** Unpacks the recorded data of a release, and runs this build on it, for the current test. */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { onTestFinished } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { unpack } from "../../releases/stored-data.ts";

export function unpacked(version: string, tarball?: string): string {
  const dir = mkdtempSync(join(tmpdir(), "balsa-release-"));
  onTestFinished(() => removeDirectory(dir));
  unpack(version, dir, tarball);
  return dir;
}

/** Starts a single node on the data directory `node` in `dir`. */
export async function startNodeIn(dir: string) {
  const endpoint = `127.0.0.1:${await freePorts(1)}`;
  const files = { dir: join(dir, "node"), log: join(dir, "node.log") };
  const node = new NodeProcess({ id: 1, endpoint, peers: null, args: [], ...files });
  const db = connect({ endpoints: [endpoint], integers: "bigint", deadlineMs: 60_000 });
  onTestFinished(async ({ task }) => {
    await Promise.all([db.close({ deadlineMs: 0 }), node.kill()]);
    if (task.result?.state === "fail") process.stderr.write(`${node.logTail(40)}\n`);
  });
  node.start();
  await db.ready();
  return { db, endpoint, node };
}
