/** Tests how a node reads one round of a content check, with real files and a real file worker. */

import { rmSync, truncateSync } from "node:fs";
import { dirname } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { CATALOG_NAME } from "../../../../src/engine/shared/content/round-file.ts";
import { catalogOf } from "../../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import { catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import {
  Abandoned,
  type ControlledWorker,
  withFileWorker,
} from "../../../../src/engine/supervisor/children/file-worker-client.ts";
import { RoundReader } from "../../../../src/engine/supervisor/snapshots/digest-client.ts";
import { ContentSnapshot } from "../../../../src/engine/worker/content-snapshot.ts";
import { databaseTokenSetting } from "../../../../src/model/users.ts";
import type { TestLeader } from "../../support/engine-harness.ts";
import { damageTable } from "../../support/file-faults.ts";
import { filesOf, leaderWith, on } from "../../support/named-harness.ts";

const MIB = 1024 * 1024;

const fileOf = ({ path }: TestLeader, name: string) => filesOf(path).get(name) as string;
const idOf = ({ path }: TestLeader, name: string) =>
  catalogOf(path, true).find((row) => row.name === name)?.id;

function digestOf(leader: TestLeader, name: string): string | null {
  const snapshot = new ContentSnapshot(leader.path, []);
  snapshot.open();
  const { digests } = snapshot.read(snapshot.files.find((file) => file.name === name)!);
  snapshot.close();
  return digests?.all ?? null;
}

interface Round {
  readonly deep?: boolean;
  /** Runs once the snapshots have been taken. */
  opened?(): void;
  /** Replaces a job for a file, unless it returns null. */
  replace?(job: string, path: string, worker: ControlledWorker): Promise<Abandoned> | null;
}

function readRound(leader: TestLeader, { deep = false, opened = () => {}, replace }: Round) {
  const found = { tables: [] as string[], damaged: [] as string[], unchecked: [] as string[] };
  const withWorker = <T>(use: (worker: ControlledWorker) => Promise<T>) =>
    withFileWorker({ dir: dirname(leader.path), extensions: [] }, (given) => {
      const worker = given as ControlledWorker;
      const attempt = worker.attempt.bind(worker);
      worker.attempt = (job, input, bytes) =>
        replace?.(job, (input as { path: string }).path, worker) ?? attempt(job, input, bytes);
      return use(worker);
    });
  return new Promise<typeof found & { next: number | undefined }>((resolve, reject) => {
    const reader = new RoundReader(
      { mainPath: leader.path, withWorker },
      { from: 0, deep },
      {
        ready: () => reader.open(),
        opened,
        progress() {},
        database: ({ tables }) =>
          found.tables.push(
            ...tables.map(({ name }) => name).filter((name) => /\(|\bt$/.test(name)),
          ),
        damaged: ({ name }) => found.damaged.push(name),
        unchecked: (_id, line) => found.unchecked.push(line),
        ended: (error, next) => (error === null ? resolve({ ...found, next }) : reject(error)),
      },
    );
  });
}

test("a database's WAL can be reset as soon as it has been read, before the round ends", () => {
  const leader = leaderWith("a", "b");
  const snapshot = new ContentSnapshot(leader.path, []);
  onTestFinished(() => snapshot.close());
  snapshot.open();
  for (const name of ["a", "b"]) leader.script("INSERT INTO t VALUES (1)", on(name));
  leader.commit();
  for (const file of snapshot.files.slice(0, -1)) snapshot.read(file);
  const isPinned = (name: string) =>
    withDatabaseFile(fileOf(leader, name), {}, (file) => {
      file.pragma("busy_timeout = 0");
      return file.pragma("wal_checkpoint(TRUNCATE)", { simple: true }) === 1;
    });
  expect([isPinned("a"), isPinned("b")]).toEqual([false, true]);
});

test("a round ends before a database whose WAL grows while it waits for its turn", async () => {
  const leader = leaderWith("main", "calm", "busy", "later");
  const opened = () => truncateSync(`${fileOf(leader, "busy")}-wal`, 17 * MIB);
  expect(await readRound(leader, { opened })).toEqual({
    tables: ["(catalog)", "(schema)", "t", "calm/(schema)", "calm/t"],
    damaged: [],
    unchecked: [],
    next: idOf(leader, "busy"),
  });
});

test("a read is abandoned before a tenant's WAL reaches its limit, and the next round follows that database", async () => {
  const leader = leaderWith("slow", "other", "tenant");
  const token = { sha256: "a".repeat(64), database: "tenant", expiresMs: 0 };
  const { name, value } = databaseTokenSetting({ ...token, role: "write" });
  leader.set(name, value);
  leader.commit();
  const replace: Round["replace"] = (_job, path, worker) => {
    if (path !== fileOf(leader, "slow")) return null;
    for (const name of ["other", "tenant"]) truncateSync(`${fileOf(leader, name)}-wal`, 129 * MIB);
    return new Promise((resolve) => {
      worker.abandon = (why) => resolve(new Abandoned(why));
    });
  };
  expect(await readRound(leader, { replace })).toMatchObject({
    tables: ["(catalog)", "(schema)", "slow/(schema)"],
    unchecked: [
      'database "slow" was not checked: the WAL of database "tenant" grew beyond 128 MiB',
    ],
    next: idOf(leader, "other"),
  });
});

test("a deep check reports a damaged and a missing file as damaged, and a costly one as unchecked", async () => {
  const leader = leaderWith("bad", "costly", "lost", "good");
  leader.core.close();
  damageTable(fileOf(leader, "bad"));
  rmSync(fileOf(leader, "lost"));
  const costly = fileOf(leader, "costly");
  const replace: Round["replace"] = (job, path) =>
    job === "inspectFile" && path === costly ? Promise.resolve(new Abandoned("too costly")) : null;
  expect(await readRound(leader, { deep: true, replace })).toMatchObject({
    damaged: ["bad", "lost"],
    unchecked: ['database "costly" was not checked: too costly'],
    next: undefined,
  });
});

test("a round reports a missing file as damaged, and an outdated one as unchecked", async () => {
  const leader = leaderWith("lost", "old");
  leader.core.close();
  rmSync(fileOf(leader, "lost"));
  const rewind = "UPDATE balsa_meta SET applied_index = 1";
  withDatabaseFile(fileOf(leader, "old"), {}, (file) => void file.exec(rewind));
  expect(await readRound(leader, {})).toMatchObject({
    damaged: ["lost"],
    unchecked: [expect.stringContaining('"old" was not checked: its file is outdated')],
  });
});

test("a database with a damaged table has no digest to vote with, and is reported as damaged", async () => {
  const leader = leaderWith("bad", "good");
  leader.core.close();
  damageTable(fileOf(leader, "bad"));
  expect([digestOf(leader, "bad"), digestOf(leader, "good")]).toEqual([null, expect.any(String)]);
  expect(await readRound(leader, {})).toMatchObject({ damaged: ["bad"], unchecked: [] });
});

test("the catalog's digest covers the users, whatever their order", () => {
  const leader = leaderWith();
  leader.core.close();
  const digestWith = (users: object) => {
    withDatabaseFile(catalogPath(leader.path), {}, (file) =>
      file.prepare("UPDATE balsa_meta SET settings = ?").run(JSON.stringify({ users })),
    );
    return digestOf(leader, CATALOG_NAME);
  };
  const digest = digestWith({ ada: "admin", bob: "read" });
  expect(digestWith({ bob: "read", ada: "admin" })).toBe(digest);
  expect(digestWith({ ada: "admin", bob: "admin" })).not.toBe(digest);
});

test("damage in the catalog's index of tokens is reported, and does not end the round", async () => {
  const leader = leaderWith("tenant");
  const token = { sha256: "a".repeat(64), database: "tenant", expiresMs: 0 };
  const { name, value } = databaseTokenSetting({ ...token, role: "write" });
  leader.set(name, value);
  leader.commit();
  leader.core.close();
  damageTable(catalogPath(leader.path), "balsa_token_database");
  const { damaged, tables } = await readRound(leader, { deep: true });
  expect([damaged, tables]).toEqual([[CATALOG_NAME], expect.arrayContaining(["tenant/t"])]);
});
