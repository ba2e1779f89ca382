/**
 * `make record-release`: runs a cluster through every kind of log entry, and stores its data for
 * this version.
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { credentials, Client as GrpcClient } from "@grpc/grpc-js";
import Sqlite from "better-sqlite3";
import manifest from "../../package.json" with { type: "json" };
import type { Database } from "../../src/client/index.ts";
import { readEntries } from "../../src/log/inspect.ts";
import { removeDirectory } from "../../src/std/files.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { decodeNodeAction } from "../../src/wire/log-codec.ts";
import { balsa } from "../cli/command.ts";
import { encodeMessage, messageType } from "../wire/schema.ts";
import {
  CLUSTER_FOLDER,
  DATA,
  ENTRY_KINDS,
  entriesAfterBase,
  NAMED,
  NAMED_ROWS,
  ROWS,
  rowsOf,
  TARBALL,
  VERSIONS,
} from "./stored-data.ts";

const WAIT_MS = 120_000;

const changelog = readFileSync(new URL("../../docs/CHANGELOG.md", import.meta.url), "utf8");
const isReleased = !changelog.includes(`## ${manifest.version} (unreleased)`);
assert(
  !(isReleased && VERSIONS.includes(manifest.version)),
  `the data of ${manifest.version} is what upgrades are tested with: set the next version first`,
);

/** Batches, transactions and settings, with the options that change how an entry is applied. */
async function writeRows(cluster: TestCluster, db: Database): Promise<void> {
  await db.exec(`
    CREATE TABLE country (code TEXT PRIMARY KEY);
    CREATE TABLE city (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, country REFERENCES country);
    CREATE TABLE value (v);
    CREATE TABLE counter (n INTEGER);
    CREATE TRIGGER added AFTER INSERT ON city BEGIN INSERT INTO value VALUES (new.name); END;
    INSERT INTO country VALUES ('PT');
    INSERT INTO counter VALUES (10);
    INSERT INTO value VALUES (random()), (randomblob(8)), (datetime('now', 'subsec'))`);
  for (const value of [null, -(2n ** 63n), 0.1, "São Tomé 🌍", Buffer.from([0, 255])]) {
    await db.prepare("INSERT INTO value VALUES (:value)").run({ value });
  }
  const sql = "INSERT INTO city (name, country) VALUES (?, 'PT')";
  const statements = ["Faro", "Faro", "Porto"].map((name) => ({ sql, args: [name] }));
  await db.batch(statements, { onError: "continue" });
  for (const locking of ["database", "rows"] as const) {
    await db.transaction(
      async (tx) => {
        await tx.prepare(sql).run(locking);
        await assert.rejects(tx.prepare(sql).run("Faro"));
        await assert.rejects(
          tx.transaction(async (inner) => {
            await inner.prepare(sql).run("rolled back");
            throw new Error("roll back");
          }),
        );
        await tx.exec("INSERT INTO value VALUES (random()), (unixepoch())");
      },
      { locking },
    );
  }
  // This transaction is logged as a chain of parts.
  await db.transaction(async (tx) => {
    const insert = tx.prepare("INSERT INTO value VALUES (length(?))");
    for (let at = 0; at < 4; at += 1) await insert.run("x".repeat(600_000 + at));
  });
  await db.exec(`
    PRAGMA foreign_keys = OFF;
    DELETE FROM country;
    INSERT INTO country VALUES ('PT');
    PRAGMA foreign_keys = ON`);
  await cluster.admin.set("foreign_keys", "off");
  await db.exec("INSERT INTO city (name, country) VALUES ('Vigo', 'ES')");
}

/** Creates, forks and drops named databases, and leaves the one called NAMED. */
async function writeNamed(db: Database): Promise<void> {
  await db.databases.create("template");
  await db.database("template").exec("CREATE TABLE value (v); INSERT INTO value VALUES (random())");
  await db.databases.setLimits("template", { untrusted: true });
  await db.databases.create(NAMED, { from: "template" });
  await db.databases.drop("template");
  await db.database(NAMED).exec("INSERT INTO value VALUES ('forked')");
}

/**
 * Asks for the outcome of a transaction that was never committed, as a client does after losing the
 * response.
 */
async function resolveTransaction(endpoint: string): Promise<void> {
  const grpc = new GrpcClient(endpoint, credentials.createInsecure());
  const call = (method: string, request: object) => {
    const encode = () => Buffer.from(encodeMessage(messageType(`${method}Request`), request));
    const decode = (bytes: Buffer) => messageType(`${method}Response`).decode(bytes);
    return new Promise<object | undefined>((resolve, reject) => {
      grpc.makeUnaryRequest(
        `/balsa.v1.Sql/${method}`,
        encode,
        decode,
        request,
        // The test kit unrefs its sockets, so only this deadline's timer keeps the process alive.
        { deadline: Date.now() + WAIT_MS },
        (error, response) => (error === null ? resolve(response) : reject(error)),
      );
    });
  };
  const { session } = (await call("OpenSession", {})) as { session: unknown };
  await call("Execute", { session, sequence: 1, resolveTransaction: true });
  grpc.close();
}

/** Lets node 3 lead with a changed row, so that the other nodes overrule it with a verdict. */
async function divergeLeader(cluster: TestCluster, db: Database): Promise<void> {
  const node = cluster.node(3);
  await cluster.caughtUp(WAIT_MS);
  await node.stop();
  // Without its seal, the node does not notice the change at startup.
  removeDirectory(join(node.dir, "catalog.db.seal"));
  new Sqlite(join(node.dir, "main.db")).exec("UPDATE counter SET n = 20").close();
  node.start();
  await cluster.caughtUp(WAIT_MS);
  await cluster.admin.transferLeadership(node.id);
  await cluster.ready(WAIT_MS);
  await db.prepare("UPDATE counter SET n = n + 1 RETURNING n").get();
  await cluster.until("the leader was not overruled", WAIT_MS, async () => {
    const row = await cluster.connectTo(3).prepare<{ n: number }>("SELECT n FROM counter").get();
    return row?.n === 11 || null;
  });
}

/** Restarts the only node with frequent content checks, and waits until it has logged a digest. */
async function checkContent(cluster: TestCluster): Promise<void> {
  const node = cluster.node(1);
  await node.stop();
  node.start(["--content-check-hours", "0.001"]);
  await cluster.until("no content digest was logged", WAIT_MS, async () => {
    const entries = [...readEntries(join(node.dir, "log"), 1, Number.MAX_SAFE_INTEGER)];
    const actions = entries.map(
      ({ kind, payload }) => kind === "command" && decodeNodeAction(payload),
    );
    return actions.some((one) => one && one.kind === "content" && one.content.index > 0) || null;
  });
  await node.stop();
  node.start();
  await cluster.ready(WAIT_MS);
}

/** Stores a folder of `balsa init` with a setting and first data. Its keys protect nothing. */
async function recordFolder(dir: string, target: string): Promise<void> {
  const seed = join(dir, "seed.db");
  new Sqlite(seed).exec("CREATE TABLE city (name); INSERT INTO city VALUES ('Faro')").close();
  const { code, err } = await balsa(
    ...["init", "127.0.0.1", "--archive", "file:///mnt/backups", "--from", seed],
    ...["--set", "BALSA_ARCHIVE_KEEP_DAYS=90", "--dir", join(dir, "production")],
  );
  assert.equal(code, 0, err);
  pack(join(target, CLUSTER_FOLDER), dir, "production");
}

function pack(tarball: string, dir: string, ...names: string[]): void {
  execFileSync("tar", ["--format=posix", "--numeric-owner", "-czf", tarball, "-C", dir, ...names]);
}

const dir = mkdtempSync(join(tmpdir(), "balsa-release-"));
const archive = ["--archive", `file://${dir}/archive`, "--archive-interval-ms", "200"];
const args = [...archive, "--content-check-hours", "0"];
mkdirSync(join(dir, "archive"));
const cluster = await TestCluster.start({ dir, args, directConnections: true });
try {
  const db = cluster.connect({ deadlineMs: WAIT_MS, integers: "bigint" });
  // Everything else must follow the first base copy, so that a restore applies it.
  await db.archived((await cluster.admin.leader()).commitIndex);
  await writeRows(cluster, db);
  await resolveTransaction((await cluster.leader()).endpoint);
  await divergeLeader(cluster, db);
  // A single node can start without the addresses that its peers had.
  await cluster.remove(3);
  await cluster.remove(2);
  await checkContent(cluster);
  await writeNamed(db);
  await db.archived((await db.prepare("INSERT INTO value VALUES ('last')").run()).index);
  const rows = await rowsOf((sql) => db.prepare(sql).all());
  const namedRows = await rowsOf((sql) => db.database(NAMED).prepare(sql).all());
  await cluster.stopNodes();

  renameSync(cluster.node(1).dir, join(dir, "node"));
  const kinds = new Set(entriesAfterBase(dir).map(({ kind }) => kind));
  assert.deepEqual([...kinds].sort(), ENTRY_KINDS, "this script must write every kind of entry");
  const target = join(DATA, manifest.version);
  mkdirSync(target, { recursive: true });
  // The disk reserve has 32 MiB of random bytes, and a node creates it again.
  pack(join(target, TARBALL), dir, "--exclude=reserve", "node", "archive");
  writeFileSync(join(target, ROWS), `${JSON.stringify(rows, null, 2)}\n`);
  writeFileSync(join(target, NAMED_ROWS), `${JSON.stringify(namedRows, null, 2)}\n`);
  await recordFolder(dir, target);
  console.log(`wrote ${target}`);
} finally {
  await cluster.stop();
  removeDirectory(dir);
}
