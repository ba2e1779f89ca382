/** Tests setting aside an untrusted log along with its database. */

import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { openLog } from "../../src/log/open-log.ts";
import { rememberCluster, setLogAside, setLoneDatabaseAside } from "../../src/log/set-aside.ts";
import type { Log } from "../../src/ports/log.ts";

const CLUSTER = "c".repeat(32);

let dir: string;

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-set-aside-"));
});

afterEach(() => rmSync(dir, { recursive: true, force: true }));

const read = (name: string) => readFileSync(join(dir, name), "utf8");

async function withLog(use: (log: Log) => Promise<void>): Promise<void> {
  const log = openLog({ dir: join(dir, "log"), nodeId: 3 });
  await use(log);
  await new Promise<void>((resolve) => log.close(resolve));
}

function writeDatabase(of: string): void {
  for (const suffix of ["", "-wal", "-shm"])
    writeFileSync(join(dir, `main.db${suffix}`), of + suffix);
  for (const suffix of ["", "-wal", "-shm", ".seal", ".changed"])
    writeFileSync(join(dir, `catalog.db${suffix}`), `${of} catalog${suffix}`);
}

async function logOfCluster(): Promise<void> {
  await withLog(async (log) => {
    const identity = { ...log.identity, clusterId: CLUSTER, phase: "formed" as const };
    await new Promise<void>((resolve) => log.setIdentity(identity, resolve));
  });
}

const start = () => withLog((log) => rememberCluster(dir, log));

test("a log is set aside with its database and WAL, and a copy of the database is kept for the next snapshot", async () => {
  await logOfCluster();
  writeDatabase("old");
  mkdirSync(join(dir, "snapshots"));
  writeFileSync(join(dir, "snapshots", "incoming.json"), "of another snapshot");
  setLogAside(dir);
  await withLog(async (log) => {
    await rememberCluster(dir, log);
    expect(log.identity).toMatchObject({ phase: "lost", clusterId: CLUSTER });
  });
  expect(read("log.damaged-1/main.db")).toBe("old");
  expect(read("log.damaged-1/main.db-wal")).toBe("old-wal");
  for (const suffix of ["", "-wal", ".seal", ".changed"])
    expect(read(`log.damaged-1/catalog.db${suffix}`)).toBe(`old catalog${suffix}`);
  expect(read("snapshots/incoming.db")).toBe("old");
  expect(readdirSync(dir).sort()).toEqual(["log", "log.damaged-1", "snapshots"]);
  expect(readdirSync(join(dir, "snapshots"))).toEqual(["incoming.db"]);
});

test("the link main.db is set aside with the file that it points to", async () => {
  await logOfCluster();
  mkdirSync(join(dir, "databases"));
  writeFileSync(join(dir, "databases/1.db"), "old");
  symlinkSync("databases/1.db", join(dir, "main.db"));
  setLogAside(dir);
  await start();
  expect(["log.damaged-1/main.db", "snapshots/incoming.db"].map(read)).toEqual(["old", "old"]);
  expect(readdirSync(dir).sort()).toEqual(["log", "log.damaged-1", "snapshots"]);
});

test("further restarts change nothing until a leader has readmitted the node", async () => {
  await logOfCluster();
  writeDatabase("old");
  setLogAside(dir);
  await start();
  writeDatabase("empty");
  await start();
  expect(read("log.damaged-1/main.db")).toBe("old");
  expect(read("log.damaged-1/main.db-wal")).toBe("old-wal");
  expect(read("snapshots/incoming.db")).toBe("old");
  expect(read("main.db")).toBe("empty");
});

test("if a crash interrupts moving the files, the next startup moves the remaining ones", async () => {
  await logOfCluster();
  writeDatabase("old");
  const aside = setLogAside(dir);
  // The WAL was moved before the crash.
  writeFileSync(join(aside, "main.db-wal"), "old-wal");
  rmSync(join(dir, "main.db-wal"));
  await start();
  expect(read("log.damaged-1/main.db")).toBe("old");
  expect(read("log.damaged-1/main.db-wal")).toBe("old-wal");
});

test("a database without a log is set aside, and its node does not form a new cluster", async () => {
  writeDatabase("old");
  mkdirSync(join(dir, "log"));
  expect(setLoneDatabaseAside(dir)).toBe(join(dir, "log.damaged-1"));
  await withLog(async (log) => {
    await rememberCluster(dir, log);
    expect(log.identity).toMatchObject({ phase: "lost", clusterId: null });
  });
  expect(read("log.damaged-1/main.db")).toBe("old");
  writeDatabase("empty");
  expect(setLoneDatabaseAside(dir)).toBeNull();
});

test("after a crash between moving the log and the database, the database is not set aside a second time", async () => {
  await logOfCluster();
  writeDatabase("old");
  setLogAside(dir);
  expect(setLoneDatabaseAside(dir)).toBeNull();
});

test("a new directory has no database to set aside", () => {
  expect(setLoneDatabaseAside(dir)).toBeNull();
});
