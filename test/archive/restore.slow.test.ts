/** Tests that a restore either produces exactly the requested state or fails. */

import { createHash } from "node:crypto";
import { existsSync } from "node:fs";
import { readdir, readFile, rm, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { type BaseManifest, baseFolder } from "../../src/archive/base-copy.ts";
import { writePieces } from "../../src/archive/base-writer.ts";
import { type EngineIdentity, encodeEngine } from "../../src/archive/engine-identity.ts";
import { LogObjectWriter } from "../../src/archive/log-object.ts";
import { openArchive } from "../../src/archive/open-archive.ts";
import { hasProblems } from "../../src/archive/verify.ts";
import { runProgram } from "../../src/cli/program.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { contentCodec, verdictCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { databasePath } from "../../src/engine/shared/tables/catalog.ts";
import {
  endRollForward,
  type RollForwardBatch,
} from "../../src/engine/worker/roll-forward-jobs.ts";
import { MAIN_ID } from "../../src/model/databases.ts";
import type { Entry } from "../../src/raft/entry.ts";
import type { Command } from "../../src/wire/generated/messages.ts";
import { decodeCommand, encodeCommand } from "../../src/wire/log-codec.ts";
import { TestLeader } from "../engine/support/engine-harness.ts";
import { abandoningWorker } from "../engine/support/inline-worker.ts";
import { divergeIn } from "../support/faults/damage.ts";
import { ArchivingCluster, CLUSTER, FaultyStore } from "./harness.ts";

/** After this time, the next copy is a full one. */
const WEEK_MS = 7 * 86_400_000;
const ONLY_MAIN = { database: "main" };
let cluster: ArchivingCluster;

beforeEach(async () => {
  cluster = await ArchivingCluster.open();
  cluster.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
  await cluster.pass(2_000);
});

afterEach(() => cluster.close());

/** Writes one entry, a second after the previous one. */
function insert(text: string): number {
  cluster.nowMs += 1_000;
  return cluster.write(`INSERT INTO t (a) VALUES ('${text}')`);
}

/** Appends an entry that a node proposes on its own. */
function propose(payload: Uint8Array): number {
  const index = cluster.writer.log.length + 1;
  cluster.writer.log.push({ index, term: 1, kind: "command", payload });
  for (const node of cluster.nodes) node.applied = index;
  return index;
}

async function logFiles(): Promise<string[]> {
  const folder = join(cluster.dir, CLUSTER, "log");
  const names = await readdir(folder, { recursive: true });
  return names
    .filter((name) => name.endsWith(".gz"))
    .sort()
    .map((name) => join(folder, name));
}

describe("restore targets", () => {
  test("restoring to any archived entry reproduces the exact content at that point", async () => {
    for (const text of ["a", "b", "c", "d", "e"]) {
      insert(text);
      if (text !== "c") await cluster.pass(2_000);
    }
    expect(cluster.digests.size).toBe(6);
    for (const [index, digest] of cluster.digests) {
      expect(await cluster.restore({ kind: "index", index })).toMatchObject({ index, digest });
    }
  });

  test("a point-in-time restore includes everything written up to then and nothing later", async () => {
    const first = insert("a");
    const firstMs = cluster.nowMs;
    insert("b");
    insert("c");
    await cluster.pass(2_000);
    const at = (timeMs: number) => cluster.restore({ kind: "time", timeMs });
    expect(await at(firstMs)).toMatchObject({ index: first, timeMs: firstMs });
    expect(await at(firstMs + 999)).toMatchObject({ index: first });
    expect(await at(firstMs + 1_000)).toMatchObject({ index: first + 1 });
    await expect(at(firstMs + 3_000)).rejects.toThrow(/ends with entry 4 .* use --index 4/);
    await expect(at(firstMs - 86_400_000)).rejects.toThrow(
      /the archive begins later, with entry 1/,
    );
  });

  test("a target after the end of the archive is refused", async () => {
    insert("a");
    await cluster.pass(2_000);
    insert("b");
    await expect(cluster.restore({ kind: "index", index: 3 })).rejects.toThrow(
      /later writes could/,
    );
    expect(await cluster.restore({ kind: "latest" })).toMatchObject({ index: 2 });
  });
});

describe("a transaction that is logged as a chain", () => {
  /** Commits three steps as entries 2 to 4, and archives each in an object of its own. */
  async function archiveChain(): Promise<string> {
    const { writer } = cluster;
    writer.timeMs = cluster.nowMs;
    writer.transact("begin");
    for (const _ of [1, 2, 3]) writer.step("INSERT INTO t (a) VALUES (?)", ["x".repeat(600_000)]);
    writer.transact("commit");
    for (const index of [2, 3, 4]) {
      if (index === 4) writer.commit();
      cluster.node(1).applied = index;
      await cluster.pass(2_000);
    }
    return readFileContent(writer.path).digest;
  }

  test("a restore has all of it, or none of it if the target lies inside", async () => {
    const [before, beforeMs] = [cluster.digests.get(1), cluster.nowMs - 1];
    const after = await archiveChain();
    for (const [index, digest] of [
      [2, before],
      [3, before],
      [4, after],
    ] as const)
      expect(await cluster.restore({ kind: "index", index })).toMatchObject({ index, digest });
    expect(await cluster.restore({ kind: "time", timeMs: beforeMs })).toMatchObject({
      digest: before,
    });
  });

  test("a restore whose worker crashes inside it starts again, instead of applying the rest", async () => {
    const after = await archiveChain();
    let crashes = 0;
    const worker = abandoningWorker((input) => {
      const { path, entries = [] } = input as RollForwardBatch;
      if (entries[0]?.index !== 3 || crashes++ > 0) return null;
      endRollForward(path);
      return "signal SIGKILL";
    });
    const { path, lost } = await cluster.restore({ kind: "latest" }, { worker });
    expect([crashes, lost, readFileContent(databasePath(path, MAIN_ID)).digest]).toEqual([
      3,
      [],
      after,
    ]);
  });
});

test("openArchive restores to a temporary file and reports the time of its last write", async () => {
  const index = insert("a");
  const writtenAt = new Date(cluster.nowMs);
  insert("b");
  await cluster.pass(2_000);
  const url = `file://${cluster.dir}`;
  const past = await openArchive(url, { at: writtenAt });
  expect(past).toMatchObject({ index, writtenAt });
  expect(readFileContent(past.path).digest).toBe(cluster.digests.get(index));
  await past.close();
  expect(existsSync(past.path)).toBe(false);
  await expect(openArchive(url, { index: 99 })).rejects.toThrow(/later writes could be missing/);
  await expect(openArchive(url, { cluster: "f" })).rejects.toThrow(new RegExp(CLUSTER));
});

test("openArchive rejects unknown and invalid options, and lists the valid ones", async () => {
  const open = (options: object) => openArchive(`file://${cluster.dir}`, options);
  const code = "INVALID_ARGUMENT";
  const at = new Date(cluster.nowMs);
  const wrong: [string, object, RegExp][] = [
    ["time", { time: at }, /unknown option "time": the options are at, index, database, cluster/],
    ["at", { at: at.toISOString() }, /"at" must be a valid Date, as in new Date\("2026/],
    ["at", { at: new Date("soon") }, /"at" must be a valid Date/],
    ["at", { at, index: 1 }, /"at" cannot be combined with index/],
    ["index", { index: "1" }, /"index" must be the index of a log entry/],
  ];
  for (const [option, options, message] of wrong) {
    const expected = { code, facts: { option }, message: expect.stringMatching(message) };
    await expect(open(options), option).rejects.toMatchObject(expected);
  }
});

test("openArchive fails with UNAVAILABLE and the reason if the directory is missing", async () => {
  await expect(openArchive(`file://${cluster.dir}/missing`)).rejects.toMatchObject({
    name: "BalsaError",
    code: "UNAVAILABLE",
    message: expect.stringMatching(/cannot be read: .*missing does not exist/),
  });
});

test("openArchive reports permanent damage as REFUSED, and does not report one node's values as verified", async () => {
  insert("a");
  await cluster.pass(2_000);
  const past = await openArchive(`file://${cluster.dir}`);
  await past.close();
  expect(past).toMatchObject({ index: 2, verifiedIndex: null });
  await truncate((await logFiles())[0] ?? "", 20);
  await expect(openArchive(`file://${cluster.dir}`)).rejects.toMatchObject({ code: "REFUSED" });
});

describe("commit time", () => {
  test("restoring to a point in the middle of a transaction yields the state before the transaction", async () => {
    const before = insert("a");
    const { writer } = cluster;
    writer.transact("begin");
    writer.step("DELETE FROM t");
    const timeMs = cluster.nowMs + 1_000;
    writer.timeMs = timeMs + 1;
    writer.transact("commit");
    cluster.node(1).applied = writer.log.length;
    await cluster.pass(2_000);
    expect(await cluster.restore({ kind: "time", timeMs })).toMatchObject({
      index: before,
      next: { index: before + 1, timeMs: timeMs + 1 },
    });
  });

  test("the time of the last write is found even when entries without timestamps follow it", async () => {
    insert("a");
    const timeMs = cluster.nowMs;
    await cluster.pass(2_000);
    const index = propose(contentCodec.encode({ index: 0, digest: "" }));
    await cluster.pass(2_000);
    expect((await cluster.verify()).parts).toMatchObject([{ last: index, lastTimeMs: timeMs }]);
    expect(await cluster.restore({ kind: "time", timeMs })).toMatchObject({ index });
  });

  test("a restore warns if the next write has a timestamp in the future", async () => {
    const timeMs = cluster.nowMs;
    cluster.nowMs = Math.max(timeMs, Date.now()) + 12 * 3_600_000;
    insert("a");
    await cluster.pass(2_000);
    const { warnings } = await cluster.restore({ kind: "time", timeMs });
    expect(warnings).toEqual([expect.stringContaining("log time was ahead of the clock")]);
  });
});

describe("engines", () => {
  const latest = { kind: "latest" } as const;

  test.each([{ engineVersion: "better-sqlite3 1.0.0, machine 1" }, { platform: "mips uclibc" }])(
    "writes from a cluster with %o are applied only on request",
    async (other) => {
      const [base] = await cluster.bases();
      await cluster.archive.putManifest({ ...(base as BaseManifest), ...other });
      expect(await cluster.restore(latest)).toMatchObject({ index: 1 });
      const entries = new LogObjectWriter(CLUSTER, 1);
      entries.add(cluster.writer.log.slice(insert("a") - 1));
      await cluster.archive.putLog(entries.seal(), await entries.compress());
      const message = expect.stringContaining(`instead of ${Object.values(other)[0]}`);
      await expect(cluster.restore(latest)).rejects.toMatchObject({ code: "REFUSED", message });
      const allowed = await cluster.restore(latest, { allowOtherEngine: true });
      expect(allowed).toMatchObject({ index: 2, warnings: expect.arrayContaining([message]) });
    },
  );

  /** Inserts a row as the first SQL entry of a leader with the given engine. */
  function insertWith(change: Partial<EngineIdentity>): number {
    const index = insert("a");
    const entry = cluster.writer.log[index - 1] as Entry;
    const engine = encodeEngine({ ...cluster.engine, ...change });
    const payload = encodeCommand({ ...decodeCommand(entry.payload), engine });
    cluster.writer.log[index - 1] = { ...entry, payload };
    return index;
  }

  test("a refused restore says how to install the cluster's SQLite only if its executor is the same", async () => {
    const older = cluster.engine.engineVersion.replace(/[\d.]+,/, "1.0.0,");
    const refusal = async (engineVersion: string) => {
      const [base] = await cluster.bases();
      await cluster.archive.putManifest({ ...(base as BaseManifest), engineVersion });
      return await cluster.restore(latest).catch((error) => error.message);
    };
    const entries = new LogObjectWriter(CLUSTER, 1);
    entries.add(cluster.writer.log.slice(insert("a") - 1));
    await cluster.archive.putLog(entries.seal(), await entries.compress());
    expect(await refusal(older)).toMatch(/npm install --save-exact better-sqlite3@1.0.0$/);
    expect(await refusal(`${older}0`)).toMatch(/allowOtherEngine\)$/);
  });

  const extensions = [{ name: "x", sha256: "00", entry: null, deterministic: true }];

  test.each([{ engineVersion: "better-sqlite3 99" }, { platform: "mips uclibc" }, { extensions }])(
    "a roll-forward stops at the first write from a leader with %o, and verify fails until a base copy follows",
    async (change) => {
      insertWith({});
      const first = insertWith(change);
      const last = insert("b");
      await cluster.pass(2_000);
      await expect(cluster.restore(latest)).rejects.toThrow(
        `executed entry ${first} with a different`,
      );
      expect(await cluster.restore({ kind: "index", index: 2 })).toMatchObject({ index: 2 });
      expect(hasProblems(await cluster.verify())).toBe(true);
      cluster.nowMs += 86_400_000;
      insert("c");
      await cluster.pass(4_000);
      const found = await cluster.verify();
      expect(found.mixed).toEqual([{ first, last }]);
      expect(hasProblems(found)).toBe(false);
    },
  );

  test("an engine change that appears only in uploaded entries triggers a base copy", async () => {
    const index = insertWith({ platform: "mips uclibc" });
    await cluster.pass(8_000);
    expect((await cluster.bases()).at(-1)?.index).toBe(index);
  });

  test("an engine change in entries uploaded before a restart triggers a base copy", async () => {
    const index = insertWith({ platform: "mips uclibc" });
    const entries = new LogObjectWriter(CLUSTER, 1);
    entries.add(cluster.writer.log.slice(index - 1));
    await cluster.archive.putLog(entries.seal(), await entries.compress());
    cluster.node(1).restart();
    await cluster.pass(8_000);
    expect((await cluster.bases()).at(-1)?.index).toBe(index);
  });

  test("the engine recorded in the log takes precedence over those of the surrounding base copies", async () => {
    const index = insertWith({});
    cluster.nowMs += 86_400_000;
    insert("b");
    await cluster.pass(4_000);
    for (const base of await cluster.bases()) {
      await cluster.archive.putManifest({ ...base, platform: "mips uclibc" });
    }
    expect(await cluster.restore({ kind: "index", index })).toMatchObject({ index });
    expect((await cluster.verify()).mixed).toEqual([]);
  });

  test("a writer logs its engine with its first SQL entry, and again after applying another writer's entries", () => {
    const leader = new TestLeader({ engine: "own" });
    leader.openSession();
    leader.exec("CREATE TABLE a (v)");
    leader.exec("CREATE TABLE b (v)");
    leader.commit();
    const noop: Entry = { index: 4, term: 1, kind: "noop", payload: new Uint8Array(0) };
    leader.core.apply([noop]);
    leader.begin(new Uint8Array(0));
    leader.step("INSERT INTO a VALUES (1)");
    leader.transact("commit");
    const engines = leader.log.map(({ payload }) => decodeCommand(payload).engine);
    expect(engines).toEqual([undefined, "own", undefined, "own"]);
  });
});

describe("a copy with a damaged page", () => {
  /** Uploads the current database with its index's root page zeroed, but with valid checksums. */
  async function putDamagedCopy(): Promise<void> {
    const copy = await cluster.copy();
    const path = cluster.copyPaths.get(copy.manifest.id) ?? "";
    const check = await cluster.check(copy);
    const bytes = await readFile(path);
    bytes.fill(0, check.catalog.offset - 4_096, check.catalog.offset);
    const manifest = { ...copy.manifest, digest: createHash("sha256").update(bytes).digest("hex") };
    const read: typeof copy.read = (at, count, done) => done(null, bytes.subarray(at, at + count));
    const [first] = await cluster.bases();
    const { cluster: id, node, madeAtMs, missing } = first as BaseManifest;
    const facts = { ...cluster.engine, cluster: id, node, madeAtMs, missing };
    const put = cluster.archive.putPiece.bind(cluster.archive);
    const all = { ...facts, originIndex: 0, entryChecksum: null };
    await cluster.archive.putManifest(
      await writePieces({ ...copy, manifest, read }, check, all, put),
    );
  }

  test("verify reports the damaged copy, and a restore uses it only on request and as a last resort", async () => {
    const index = cluster.write("CREATE INDEX by_a ON t (a)");
    await cluster.pass(2_000);
    const [good] = await cluster.bases();
    await putDamagedCopy();
    const problem = expect.stringContaining('database "main" is damaged');
    expect(await cluster.verify()).toMatchObject({ damaged: [problem], gaps: [], verified: [1] });
    const latest = { kind: "latest" } as const;
    for (const keepDamaged of [false, true]) {
      const restored = await cluster.restore(latest, { ...ONLY_MAIN, keepDamaged });
      expect(restored).toMatchObject({ index, damaged: [], matchesManifest: true });
    }
    const silent = { out() {}, err() {} };
    const restore = ["restore", `file://${cluster.dir}`, "--latest", `${cluster.writer.path}-out`];
    expect(await runProgram(restore, silent)).toBe(1);
    expect(await runProgram([...restore, "--recheck"], silent)).toBe(0);
    await cluster.archive.remove(
      `${CLUSTER}/base/${baseFolder(good as BaseManifest)}/manifest.json`,
    );
    await expect(cluster.restore(latest, ONLY_MAIN)).rejects.toThrow(/--keep-damaged/);
    const kept = await cluster.restore(latest, { ...ONLY_MAIN, keepDamaged: true });
    expect(kept).toMatchObject({ index, damaged: [{ name: "main" }], verifiedIndex: null });

    const lines: string[] = [];
    const output = { out: (text: string) => void lines.push(text), err() {} };
    const file = `${cluster.writer.path}-kept`;
    const argv = ["restore", `file://${cluster.dir}`, file, "--latest", "--keep-damaged"];
    expect(await runProgram(argv, output)).toBe(1);
    expect(lines.join("")).toMatch(/the DAMAGED database .*\nno stored values were compared\n$/);
    expect(readFileContent(file).digest).toBe(cluster.digests.get(index));
  });
});

describe("checks", () => {
  test.each([{ code: "EIO", syscall: "read" }, { code: "InvalidObjectState" }])(
    "an old copy that fails with %o does not stop a restore from a newer one",
    async (facts) => {
      cluster.nowMs += WEEK_MS;
      const index = insert("a");
      await cluster.pass(4_000);
      const store = new FaultyStore(cluster.store);
      store.fault = (operation) => {
        if (/^get .*base\/0+1-/.test(operation)) throw Object.assign(new Error("failed"), facts);
      };
      const restored = await cluster.restore({ kind: "latest" }, {}, new Archive(store, CLUSTER));
      expect(restored).toMatchObject({ index });
    },
  );

  test("an unreadable manifest fails only verify and the restores that need it", async () => {
    cluster.nowMs += WEEK_MS;
    insert("a");
    await cluster.pass(4_000);
    const node = cluster.node(1);
    let refused = /^get .*base\/0+1-.*manifest/;
    node.store.fault = (operation) => {
      if (refused.test(operation)) throw new Error("access denied");
    };
    node.restart();
    const index = insert("b");
    await node.archiver.archived(index, 1_000);
    const archive = new Archive(node.store, CLUSTER);
    const restore = (index: number) => cluster.restore({ kind: "index", index }, {}, archive);
    const named = /cannot read .*manifest.json: access denied/;
    const warnings = expect.arrayContaining([expect.stringMatching(named)]);
    expect(await restore(index)).toMatchObject({ index, warnings: [] });
    await expect(restore(1)).rejects.toThrow(named);
    await expect(cluster.verify(archive)).rejects.toThrow(named);

    refused = /^get .*base\/0+2-.*manifest/;
    expect(await restore(index)).toMatchObject({ digest: cluster.digests.get(index), warnings });
  });

  test("a longer object that sorts later is used in place of a lost one", async () => {
    for (const text of ["a", "b", "c"]) insert(text);
    for (const entries of [cluster.writer.log.slice(2, 3), cluster.writer.log.slice(1)]) {
      const object = new LogObjectWriter(CLUSTER, 1);
      object.add(entries);
      await cluster.archive.putLog(object.seal(), await object.compress());
    }
    expect((await cluster.restore({ kind: "latest" })).digest).toBe(cluster.digests.get(4));
  });

  test("a changed digit in a manifest is detected as damage", async () => {
    const [base] = await cluster.bases();
    const path = join(
      cluster.dir,
      CLUSTER,
      "base",
      baseFolder(base as BaseManifest),
      "manifest.json",
    );
    await writeFile(path, (await readFile(path, "utf8")).replace('"timeMs": 1', '"timeMs": 2'));
    expect((await cluster.verify()).damaged).toEqual([expect.stringContaining("is damaged")]);
  });

  test("entries after a fork are restored only on request, and every restore warns about the fork", async () => {
    insert("a");
    const timeMs = cluster.nowMs;
    await cluster.pass(2_000);
    await cluster.archive.putFork(2, 7);
    expect(hasProblems(await cluster.verify())).toBe(true);
    const warnings = expect.arrayContaining([expect.stringContaining("two clusters")]);
    expect(await cluster.restore({ kind: "index", index: 1 })).toMatchObject({ warnings });
    for (const target of [{ kind: "latest" }, { kind: "time", timeMs }] as const) {
      await expect(cluster.restore(target)).rejects.toThrow(/two clusters .* --accept-fork/);
      const accepted = await cluster.restore(target, { acceptFork: true });
      expect(accepted).toMatchObject({ index: 2, warnings });
    }
  });

  test("an entry whose effects differ from the leader's stops the restore unless a verdict follows", async () => {
    const index = insert("a");
    const entry = cluster.writer.log[index - 1] as Entry;
    const command = decodeCommand(entry.payload);
    const payload = encodeCommand({ ...command, digest: command.digest + 1 });
    cluster.writer.log[index - 1] = { ...entry, payload };
    insert("b");
    await cluster.pass(2_000);
    const latest = () => cluster.restore({ kind: "latest" }, ONLY_MAIN);
    await expect(latest()).rejects.toThrow(
      /entry 2 had other effects here .* restorable index is 1$/,
    );
    expect(await cluster.restore({ kind: "index", index: 1 })).toMatchObject({ index: 1 });

    propose(verdictCodec.encode({ index, digest: command.digest, detail: "" }, MAIN_ID));
    insert("c");
    await cluster.pass(2_000);
    const digest = cluster.digests.get(5);
    expect(await latest()).toMatchObject({ index: 5, digest });
    const before = await cluster.restore({ kind: "index", index: 3 });
    expect(before).toMatchObject({ lost: [], digest: cluster.digests.get(3) });
  });

  test("a restore checks the content digest recorded in the log", async () => {
    insert("a");
    const begun = propose(contentCodec.encode({ index: 0, digest: "" }));
    insert("b");
    const digest = JSON.stringify({ [MAIN_ID]: cluster.digests.get(2) });
    propose(contentCodec.encode({ index: begun, digest }));
    insert("c");
    await cluster.pass(2_000);
    expect(await cluster.restore({ kind: "latest" })).toMatchObject({
      index: 6,
      verifiedIndex: 2,
      digest: cluster.digests.get(6),
    });
    const again = propose(contentCodec.encode({ index: 0, digest: "" }));
    propose(contentCodec.encode({ index: again, digest }));
    await cluster.pass(2_000);
    await expect(cluster.restore({ kind: "latest" }, ONLY_MAIN)).rejects.toThrow(
      /content before entry 7 differs/,
    );
  });

  test("a truncated, modified or missing object causes an error that names the object", async () => {
    insert("a");
    await cluster.pass(2_000);
    insert("b");
    await cluster.pass(2_000);
    const [path = ""] = await logFiles();
    const whole = await readFile(path);
    const latest = () => cluster.restore({ kind: "latest" });
    await truncate(path, whole.length - 9);
    await expect(latest()).rejects.toThrow(/log\/.*\/0+2-0+2-.*cannot be used/);
    const changed = Buffer.from(whole);
    changed[30] = (changed[30] ?? 0) ^ 1;
    await writeFile(path, changed);
    await expect(latest()).rejects.toThrow(/log\/.*\/0+2-0+2-.*cannot be used/);
    await rm(path);
    await expect(latest()).rejects.toThrow(/lacks the log entries 2 to 2/);
    await writeFile(path, whole);
    expect(await latest()).toMatchObject({ index: 3 });
    const base = join(cluster.dir, CLUSTER, "base");
    const [folder = ""] = await readdir(base);
    await truncate(join(base, folder, "00001.br"), 100);
    await expect(latest()).rejects.toThrow(/base\/.*cannot be used/);
  });

  test("a base copy from a different history is detected by comparing it with the log", async () => {
    insert("a");
    insert("b");
    await cluster.pass(2_000);
    const other = await ArchivingCluster.open();
    try {
      other.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
      for (const text of ["x", "y"]) other.write(`INSERT INTO t (a) VALUES ('${text}')`);
      await other.pass(2_000);
      const [copy] = await other.bases();
      if (copy === undefined) throw new Error("the other cluster has an archive");
      for await (const { key } of other.archive.baseObjects())
        await cluster.store.put(key, await other.store.get(key));
      await cluster.archive.putManifest({ ...copy, missing: null });
      const message = /two different versions of log entry 3:/;
      await expect(cluster.restore({ kind: "latest" })).rejects.toThrow(message);
      await expect(cluster.restore({ kind: "index", index: 3 })).rejects.toThrow(message);
    } finally {
      await other.close();
    }
  });

  test("objects that differ only after the target do not stop a restore", async () => {
    insert("a");
    insert("b");
    await cluster.pass(2_000);
    const [same, last] = cluster.writer.log.slice(1) as [Entry, Entry];
    const object = new LogObjectWriter(CLUSTER, 1);
    object.add([same, { ...last, term: 2 }]);
    await cluster.archive.putLog(object.seal(), await object.compress());
    await expect(cluster.restore({ kind: "latest" })).rejects.toThrow("up to --index 2,");
    const { digest } = await cluster.restore({ kind: "index", index: 2 });
    expect(digest).toBe(cluster.digests.get(2));
  });

  test("two histories in one archive are detected even if their objects start at the same entry", async () => {
    insert("a");
    insert("b");
    await cluster.pass(2_000);
    const other = await ArchivingCluster.open();
    try {
      other.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
      for (const text of ["a", "x", "y"]) other.write(`INSERT INTO t (a) VALUES ('${text}')`);
      for (const entries of [other.writer.log.slice(1, 3), other.writer.log.slice(1, 4)]) {
        const object = new LogObjectWriter(CLUSTER, 1);
        object.add(entries);
        const range = object.seal();
        await cluster.archive.putLog(range, await object.compress());
        const index = range.last;
        for (const target of [{ kind: "latest" }, { kind: "index", index: 3 }] as const) {
          const restoring = cluster.restore(target);
          await expect(restoring, `${index}`).rejects.toThrow(
            /two different versions of log entry [23]:/,
          );
        }
        const accepted = cluster.restore({ kind: "latest" }, { acceptFork: true });
        await expect(accepted).rejects.toThrow(cluster.archive.logKey(range));
        const name = `${String(range.last).padStart(16, "0")}-`;
        for (const path of await logFiles()) {
          if (path.includes(name) && path.includes(range.digest)) await rm(path);
        }
      }
    } finally {
      await other.close();
    }
  });
});

describe("a base copy from a diverged node", () => {
  const latest = { kind: "latest" } as const;
  let copied: number;

  beforeEach(async () => {
    cluster.alterCopy = (path) => divergeIn(path, "balance=1", "balance=9");
    copied = insert("balance=1");
    cluster.wallOffsetMs = WEEK_MS;
    await cluster.pass(3_000);
    cluster.alterCopy = () => {};
  });

  async function removeFirstCopy(): Promise<void> {
    const [first] = await cluster.bases();
    await cluster.archive.remove(
      `${CLUSTER}/base/${baseFolder(first as BaseManifest)}/manifest.json`,
    );
  }

  test("a restore reports only what a content check verified, and falls back to an older copy if the check fails", async () => {
    expect(await cluster.restore(latest)).toMatchObject({
      plan: { base: { index: copied } },
      verifiedIndex: null,
    });
    const digest = cluster.digests.get(copied) ?? "";
    propose(
      contentCodec.encode({
        index: propose(contentCodec.encode({ index: 0, digest: "" })),
        digest: JSON.stringify({ [MAIN_ID]: digest }),
      }),
    );
    await cluster.pass(2_000);
    const warnings = [expect.stringContaining("differs from that of the cluster")];
    expect(await cluster.restore(latest, ONLY_MAIN)).toMatchObject({
      digest,
      verifiedIndex: copied,
      warnings,
    });
    await removeFirstCopy();
    await expect(cluster.restore(latest, ONLY_MAIN)).rejects.toThrow(
      /differs from that of the cluster/,
    );
  });

  test("a restore uses an older copy if a write has different effects on the newer copy", async () => {
    const index = cluster.write("DELETE FROM t WHERE a = 'balance=1'");
    await cluster.pass(2_000);
    expect(await cluster.restore(latest)).toMatchObject({
      index,
      digest: cluster.digests.get(index),
    });
  });

  test("the repaired node makes a new base copy, and a restore avoids the old copy or warns about it", async () => {
    const index = insert("b");
    cluster.node(1).originIndex = index;
    cluster.node(1).restart();
    await cluster.pass(3_000);
    insert("c");
    await cluster.pass(3_000);
    expect((await cluster.bases()).map((base) => base.index)).toEqual([1, copied, index]);
    const moment = { kind: "index", index: copied } as const;
    expect(await cluster.restore(moment)).toMatchObject({ digest: cluster.digests.get(copied) });
    await removeFirstCopy();
    const { warnings } = await cluster.restore(moment);
    expect(warnings).toEqual([expect.stringMatching(/may have wrong values.*later replaced/)]);
  });
});

test.for([
  ["action", () => Buffer.from("0806f20100", "hex")],
  [
    "setting",
    (command: Command) => {
      const setting = { name: "page_color", value: "blue" };
      return encodeCommand({ ...command, action: { kind: "setting", setting } });
    },
  ],
] as const)("a restore stops at an unknown %s and asks for an upgrade", async ([, encode]) => {
  const last = insert("a");
  const index = propose(encode(decodeCommand(cluster.writer.log.at(-1)!.payload)));
  await cluster.pass(2_000);
  await expect(cluster.restore({ kind: "latest" })).rejects.toMatchObject({
    code: "PROTOCOL",
    message: expect.stringMatching(`^cannot apply log entry ${index}: .*upgrade Balsa`),
  });
  expect(await cluster.restore({ kind: "index", index: last })).toMatchObject({ index: last });
});
