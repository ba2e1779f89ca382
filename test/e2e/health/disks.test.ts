/**
 * Tests how faults of disks and data directories appear in the status, the exit status and the
 * alerts. soak/full-disk.test.ts fills real disks.
 */

import { renameSync } from "node:fs";
import { join } from "node:path";
import { createClient } from "@libsql/client";
import { Kysely, sql } from "kysely";
import { expect } from "vitest";
import { runProgram } from "../../../src/cli/program.ts";
import { clusterFetch } from "../../../src/libsql/index.ts";
import type { TestCluster } from "../../../src/testing/cluster.ts";
import { certificateOf, tlsFlags } from "../../../src/tls/certificate-files.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { testFaults } from "../../support/faults/fault-table.ts";

const LIMIT_MS = 60_000;
/** With this minimum every ordinary disk counts as full. */
const FULL = ["--min-free-bytes", `${2 ** 40}`];
const INSERT = "INSERT INTO t VALUES (zeroblob(100000))";

/**
 * One SIGUSR2 stalls the process's positional writes, which are its log writes, and the next one
 * releases them.
 */
const HANG = `import fs from "node:fs"; import { syncBuiltinESMExports } from "node:module";
const { write } = fs; let held = null;
fs.write = (...args) => held && typeof args[4] === "number" ? held.push(args) : write(...args);
syncBuiltinESMExports();
process.on("SIGUSR2", () => { for (const args of held ?? []) write(...args); held = held ? null : []; });`;
const env = { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(HANG)}` };

/** The signal is delivered asynchronously, so this keeps writing until a write stalls. */
async function hangDisk(cluster: TestCluster): Promise<void> {
  cluster.node(2).signal("SIGUSR2");
  const db = cluster.connect({ deadlineMs: LIMIT_MS });
  await cluster.until("the disk of node 2 completes its writes", LIMIT_MS, async () => {
    await db.exec("CREATE TABLE IF NOT EXISTS hung (a); INSERT INTO hung VALUES (1)");
    return (await db.status()).problems.some(({ code }) => code === "DISK_STALLED") || null;
  });
}

async function restart(
  cluster: TestCluster,
  ids: readonly number[],
  flags: readonly string[] = [],
): Promise<void> {
  await Promise.all(ids.map((id) => cluster.node(id).stop()));
  for (const id of ids) cluster.node(id).start(flags);
}

async function fillFollowers(cluster: TestCluster): Promise<void> {
  const db = cluster.connect({ deadlineMs: LIMIT_MS });
  await db.exec("CREATE TABLE t (content); INSERT INTO t VALUES (zeroblob(1000000))");
  await cluster.caughtUp();
  await restart(cluster, [2, 3], FULL);
  await cluster.until(
    "node 1 does not lead",
    LIMIT_MS,
    async () => (await cluster.leader()).id === 1 || null,
  );
}

/**
 * Checks that an adapter, a libSQL client and the CLI all report the error code and the full disk.
 */
async function expectCauseInOtherClients(cluster: TestCluster): Promise<void> {
  const cause = /disks? of nodes? [23].* full/;
  const refusal = { code: "NO_SPACE", message: expect.stringMatching(cause) };
  const { endpoints } = cluster;
  const certs = join(cluster.dir, "certs");
  const database = cluster.connect({ deadlineMs: LIMIT_MS });
  const kysely = new Kysely({ dialect: new BalsaDialect({ database }) });
  const tls = certificateOf(certs, "client-admin");
  const fetch = clusterFetch({ endpoints, tls, deadlineMs: LIMIT_MS });
  const libsql = createClient({ url: "http://balsa", fetch });
  const flags = [
    "--endpoints",
    endpoints.join(),
    "--deadline-ms",
    `${LIMIT_MS}`,
    ...tlsFlags(certs, "client-admin"),
  ];
  const errors: string[] = [];
  const command = runProgram(["sql", INSERT, ...flags], {
    out() {},
    err: (text) => void errors.push(text),
  });
  await Promise.all([
    expect(sql.raw(INSERT).execute(kysely)).rejects.toMatchObject(refusal),
    expect(libsql.execute(INSERT)).rejects.toMatchObject(refusal),
    expect(command).resolves.toBe(1),
  ]).finally(() => fetch.close());
  expect(errors.join("")).toMatch(new RegExp(`NO_SPACE.*${cause.source}`));
}

/** Checks that every kind of write reports the cause, and that DELETE frees enough space. */
async function deleteRows(cluster: TestCluster): Promise<void> {
  await cluster.caughtUp();
  const db = cluster.connect({ deadlineMs: LIMIT_MS });
  const writes = [
    () => db.exec(INSERT),
    () => cluster.connectTo(2).exec(INSERT, { deadlineMs: LIMIT_MS }),
    () => db.transaction((tx) => tx.exec(INSERT)),
    () => db.transaction((tx) => tx.exec(INSERT), { locking: "rows", retries: 3 }),
  ];
  const refusal = {
    code: "NO_SPACE",
    outcome: "not-applied",
    message: expect.stringMatching(/nodes? [23]/),
  };
  await Promise.all([
    ...writes.map((write) => expect(write()).rejects.toMatchObject(refusal)),
    expectCauseInOtherClients(cluster),
  ]);
  await db.exec("DELETE FROM t");
  for (const write of writes) await write();
  await restart(cluster, [2, 3]);
}

testFaults({ env, directConnections: true }, [
  {
    fault: "a full disk on both followers",
    code: "DISK_FULL",
    exitCode: 1,
    inject: fillFollowers,
    repair: deleteRows,
  },
  {
    fault: "a disk that hangs",
    code: "DISK_STALLED",
    exitCode: 1,
    inject: hangDisk,
    repair: (cluster) => cluster.node(2).signal("SIGUSR2"),
  },
  {
    fault: "an unmounted data directory",
    code: "DIRECTORY_MISSING",
    exitCode: 1,
    inject: (cluster) => renameSync(cluster.node(2).dir, `${cluster.node(2).dir}.volume`),
    repair: async (cluster) => {
      const node = cluster.node(2);
      await node.stop();
      renameSync(`${node.dir}.volume`, node.dir);
      node.start();
    },
  },
]);
