/**
 * Tests that base copies and restores treat each database separately, so that a bad one does not
 * affect the others.
 */

import { randomBytes } from "node:crypto";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { removeExpired } from "../../src/archive/archiver/retention.ts";
import {
  type BaseManifest,
  baseFolder,
  damagedIds,
  pieceName,
} from "../../src/archive/base-copy.ts";
import { ArchiveKey, ArchiveKeyError } from "../../src/archive/encryption/archive-keys.ts";
import { EncryptingStore } from "../../src/archive/encryption/encrypting-store.ts";
import { hasProblems } from "../../src/archive/verify.ts";
import { runProgram } from "../../src/cli/program.ts";
import { rollForwardBudget } from "../../src/engine/offline/roll-forward-budget.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { copyOne, packDatabases } from "../../src/engine/shared/copies/copy-databases.ts";
import { catalogOf } from "../../src/engine/shared/data-dir/pack.ts";
import { contentCodec, verdictCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { EngineFault } from "../../src/engine/shared/sqlite/engine-fault.ts";
import { databasePath } from "../../src/engine/shared/tables/catalog.ts";
import { Abandoned } from "../../src/engine/supervisor/children/file-worker-client.ts";
import { ContentSnapshot } from "../../src/engine/worker/content-snapshot.ts";
import {
  endRollForward,
  type RollForwardBatch,
} from "../../src/engine/worker/roll-forward-jobs.ts";
import { ReplicatedDatabase } from "../../src/engine/writer/database/replicated-database.ts";
import type { Verdict } from "../../src/ports/engine.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { encodeCatalogChange, moveChange, ticketOf } from "../../src/wire/catalog-codec.ts";
import { decodeCommand, encodeCommand, encodeNodeAction } from "../../src/wire/log-codec.ts";
import { freshPath, openFaultyCore } from "../engine/support/engine-harness.ts";
import { addColumn, damageTable, UNREBUILDABLE_COLUMN } from "../engine/support/file-faults.ts";
import { abandoningWorker, inlineWorker } from "../engine/support/inline-worker.ts";
import { change, filesOf, load, on } from "../engine/support/named-harness.ts";
import { useGzipCopies } from "./gzip-copies.ts";
import { ArchivingCluster, CLUSTER, changeInPack, FaultyStore } from "./harness.ts";

const DAY_MS = 86_400_000;
const LATEST = { kind: "latest" } as const;
const NAMES = ["main", "a", "bad"];
let cluster: ArchivingCluster;

beforeEach(async () => {
  cluster = await ArchivingCluster.open();
  createDatabases();
});

function createDatabases(): void {
  for (const name of NAMES) {
    if (name !== "main") change(cluster.writer, "create", name);
    write(name, "CREATE TABLE t (n); CREATE INDEX i ON t (n)");
  }
}

afterEach(() => cluster.close());

function write(name: string, sql = "INSERT INTO t (n) VALUES (random())"): number {
  const { writer } = cluster;
  writer.timeMs = cluster.nowMs;
  expect(writer.script(sql, on(name)).kind).toBe("proposal");
  writer.commit();
  for (const node of cluster.nodes) node.applied = writer.log.length;
  return writer.log.length;
}

/** Logs a write with a digest that no other node finds. */
function writeDisputed(name: string): Entry {
  const { log } = cluster.writer;
  const entry = log[write(name) - 1] as Entry;
  const command = decodeCommand(entry.payload);
  const payload = encodeCommand({ ...command, digest: command.digest + 1 });
  log[entry.index - 1] = { ...entry, payload };
  return entry;
}

/** Appends an entry that a node proposes on its own. */
function propose(payload: Uint8Array): number {
  const index = cluster.writer.log.length + 1;
  cluster.writer.log.push({ index, term: 1, kind: "command", payload });
  for (const node of cluster.nodes) node.applied = index;
  return index;
}

const idOf = (name: string) =>
  catalogOf(cluster.writer.path, true).find((row) => row.name === name)?.id ?? 0;

/**
 * Returns a worker that crashes whenever `crashes` returns true for a batch with the command at
 * `index`.
 */
function crashingAt(index: number, crashes: (batch: RollForwardBatch) => boolean = () => true) {
  return abandoningWorker((input) => {
    const { path = "", entries = [] } = input as Partial<RollForwardBatch>;
    if (!entries.some((entry) => entry.index === index && entry.kind === "command")) return null;
    if (!crashes(input as RollForwardBatch)) return null;
    endRollForward(path);
    return "signal SIGSEGV";
  });
}

/**
 * Archives a base copy, and then a write to each database. `spoil` changes the copy of one
 * database, but not its size.
 */
async function archiveDay(name?: string, spoil = damageTable): Promise<void> {
  cluster.alterCopy = (pack) => name === undefined || changeInPack(pack, name, spoil);
  cluster.nowMs += DAY_MS;
  write("a");
  await cluster.pass(3_000);
  for (const each of NAMES) write(each);
  await cluster.pass(3_000);
}

function digestsIn(path: string, names = NAMES): string[] {
  return names.map((name) => readFileContent(filesOf(path).get(name) ?? "").digest);
}

const othersOf = (name: string) => NAMES.filter((one) => one !== name);

function expectRestored(path: string, names = NAMES): void {
  expect(digestsIn(path, names)).toEqual(digestsIn(cluster.writer.path, names));
}

async function balsa(...args: string[]) {
  let text = "";
  const add = (more: string) => {
    text += more;
  };
  const code = await runProgram([...args], { out: add, err: add });
  return { code, text };
}

async function restoreNode(...args: string[]) {
  const dir = join(dirname(freshPath()), "node");
  const result = await balsa(
    "restore",
    `file://${cluster.dir}`,
    "--latest",
    "--node",
    `1=${dir}`,
    ...args,
  );
  return { ...result, path: join(dir, "main.db") };
}

test("the restore of one database downloads no large database, and rolls no other one forward", async () => {
  for (const name of ["main", "bad"]) write(name, "INSERT INTO t VALUES (randomblob(1e6))");
  await archiveDay();
  let bytes = 0;
  const store = new FaultyStore(cluster.store);
  store.get = async (key) => {
    const content = await cluster.store.get(key);
    bytes += content.length;
    return content;
  };
  const restored = await cluster.restore(LATEST, { database: "a" }, new Archive(store, CLUSTER));
  expectRestored(restored.path, ["a"]);
  expect(restored).toMatchObject({
    index: cluster.writer.log.length,
    timeMs: cluster.writer.timeMs,
    matchesManifest: true,
  });
  expect(bytes).toBeLessThan(100_000);
  expect(existsSync(filesOf(restored.path).get("bad") ?? "")).toBe(false);
});

test.each(["bad", "main"])(
  "%s is restored from an older copy if the newer ones mark it as damaged",
  async (name) => {
    for (const spoiled of [undefined, name, name]) await archiveDay(spoiled);
    const marks = (await cluster.bases()).map(({ marked }) => marked.map((part) => part.name));
    expect(marks).toEqual([[], [name], [name]]);
    const all = await cluster.restore(LATEST);
    expectRestored(all.path);
    expect(all).toMatchObject({ lost: [], damaged: [] });
    expect(catalogOf(all.path).map(({ fault }) => fault)).toEqual([null, null, null]);
    expectRestored((await cluster.restore(LATEST, { database: name })).path, [name]);
    const found = await cluster.verify();
    expect(found.findings).toEqual(
      [1, 2].map(() => expect.stringContaining(`database "${name}" is damaged`)),
    );
    expect(hasProblems(found)).toBe(false);
  },
);

test.each(["bad", "main"])(
  "a restore that needs an older copy of %s asks for that copy's key, instead of giving the database up",
  async (name) => {
    const [old, current] = [new ArchiveKey(randomBytes(32)), new ArchiveKey(randomBytes(32))];
    const restoreWith = (...keys: ArchiveKey[]) =>
      cluster.restore(LATEST, {}, new Archive(new EncryptingStore(cluster.store, keys), CLUSTER));
    const node = cluster.node(1);
    node.keys = [old];
    node.restart();
    await archiveDay();
    node.keys = [current, old];
    node.restart();
    await archiveDay(name);
    const refused = restoreWith(current);
    await expect(refused).rejects.toThrow(ArchiveKeyError);
    await expect(refused).rejects.toThrow(`cannot restore database "${name}"`);
    expectRestored((await restoreWith(current, old)).path);
  },
);

test.each(["bad", "main"])(
  "if no copy has %s intact, it is reported, and a new cluster gets the others",
  async (bad) => {
    await archiveDay(bad);
    const last = cluster.writer.log.length;
    await expect(cluster.restore(LATEST, { database: bad })).rejects.toThrow(
      new RegExp(`^cannot restore database "${bad}": .*--keep-damaged`),
    );
    const { code, text, path } = await restoreNode();
    expect(text).toContain(`database "${bad}" was NOT restored`);
    expect(code).toBe(1);
    expectRestored(path, othersOf(bad));
    expect(catalogOf(path).filter(({ fault }) => fault !== null)).toMatchObject([{ name: bad }]);

    await archiveDay();
    const found = await cluster.verify();
    expect(found.unrestorable).toMatchObject([
      { database: bad, first: found.parts[0]?.first, last },
    ]);
    expect(hasProblems(found)).toBe(true);
    await expect(
      cluster.restore({ kind: "index", index: last }, { database: bad }),
    ).rejects.toThrow();
    await cluster.restore({ kind: "index", index: last + 1 }, { database: bad });
  },
);

test("after a copy with a damaged database another node makes the next one, and retention keeps the one before", async () => {
  await cluster.close();
  cluster = await ArchivingCluster.open(3);
  cluster.keepMs = DAY_MS;
  for (const node of cluster.nodes) node.restart();
  createDatabases();
  for (const node of cluster.nodes) node.quarantined = [idOf("bad")];
  for (const spoiled of [undefined, "bad", undefined, undefined]) {
    await archiveDay(spoiled);
    cluster.nowMs += 3_600_000;
    await cluster.pass(2_000);
  }
  const copies = (await cluster.bases()).map(({ node, marked }) => [node, marked.length]);
  expect(copies).toEqual([
    [2, 0],
    [2, 1],
    [3, 0],
    [expect.any(Number), 0],
  ]);
});

test("a new cluster can be restored without a damaged main, which is then out of service", async () => {
  await archiveDay("main");
  expect(cluster.node(1).problems).toBe("");
  expectRestored((await cluster.restore(LATEST, { database: "a" })).path, ["a"]);
  const { code, path } = await restoreNode("--without", "main");
  expect(code).toBe(0);
  expectRestored(path, ["a", "bad"]);
  expect(catalogOf(path).filter(({ fault }) => fault !== null)).toMatchObject([{ name: "main" }]);
  expect(existsSync(path)).toBe(false);
  await expect(cluster.restore(LATEST, { without: ["main", "typo"] })).rejects.toThrow(
    'no database "typo"',
  );
});

test("a main that no copy has intact is restored from its replacement on, alone or with the others", async () => {
  const file = freshPath();
  await copyOne(cluster.writer.path, "main", file);
  await archiveDay("main");
  const before = { kind: "index", index: cluster.writer.log.length } as const;
  load(cluster.writer, "replace", "main", readFileSync(file));
  for (const name of NAMES) write(name);
  await cluster.pass(3_000);
  expect((await cluster.restore(before)).lost).toMatchObject([{ name: "main" }]);
  for (const database of ["main", "a"])
    expectRestored((await cluster.restore(LATEST, { database })).path, [database]);
  const all = await restoreNode();
  expect(all.code).toBe(0);
  expectRestored(all.path);
  const without = await restoreNode("--without", "main");
  expectRestored(without.path, ["a", "bad"]);
  expect(existsSync(without.path)).toBe(false);
});

test.each(["bad", "main"])(
  "if %s diverges in the roll-forward, verify lists exactly those points, and the others are restored",
  async (bad) => {
    await archiveDay();
    const { log } = cluster.writer;
    const entry = writeDisputed(bad);
    for (const name of NAMES) write(name);
    await cluster.pass(3_000);
    const { path, lost } = await cluster.restore(LATEST);
    expectRestored(path, othersOf(bad));
    expect(lost).toMatchObject([{ name: bad }]);
    await expect(cluster.restore(LATEST, { database: bad })).rejects.toThrow(
      `cannot restore database "${bad}"`,
    );

    // The database is dropped or replaced before the next copy, and before the end of the archive.
    const file = freshPath();
    await copyOne(cluster.writer.path, "a", file);
    if (bad === "main") load(cluster.writer, "replace", bad, readFileSync(file));
    else change(cluster.writer, "drop", bad);
    const [first, last] = [entry.index, log.length - 1];
    write("a");
    await cluster.pass(3_000);
    const found = await cluster.verify();
    expect(found.unrestorable).toMatchObject([{ database: bad, first, last }]);
    expect(hasProblems(found)).toBe(true);
    const isRestored = async (index: number) =>
      (await cluster.restore({ kind: "index", index })).lost.length === 0;
    const accepted: boolean[] = [];
    for (const index of [first - 1, first, last, last + 1]) accepted.push(await isRestored(index));
    expect(accepted).toEqual([true, false, false, true]);
  },
);

test.each(["bad", "main"])(
  "if an entry of %s crashes the roll-forward, it is reported, and the others are restored exactly",
  async (bad) => {
    await archiveDay();
    const fatal = write(bad);
    for (const name of NAMES) write(name);
    await cluster.pass(3_000);
    const { path, lost } = await cluster.restore(LATEST, { worker: crashingAt(fatal) });
    expectRestored(path, othersOf(bad));
    expect(lost).toMatchObject([
      { name: bad, reason: expect.stringContaining(`entry ${fatal} crashes the roll-forward`) },
    ]);
    expect(existsSync(filesOf(path).get(bad) ?? "")).toBe(false);
  },
);

test("damage that the roll-forward from an older copy reproduces is reported", async () => {
  // A stored value loses its subtype, so this index misses the JSON value below.
  cluster.writer.core.close();
  withDatabaseFile(filesOf(cluster.writer.path).get("bad") ?? "", {}, (file) =>
    file.exec("CREATE INDEX broken ON t (n) WHERE subtype(n) = 0"),
  );
  cluster.writer.reopen();
  await archiveDay();
  write("bad", "INSERT INTO t VALUES (json('[1]'))");
  await archiveDay();
  const warnings = expect.arrayContaining([
    expect.stringMatching(/after the roll-forward, database "bad" is damaged/),
  ]);
  expect(await cluster.restore(LATEST)).toMatchObject({ damaged: [{ name: "bad" }], warnings });
  expect(await cluster.restore(LATEST, { database: "a" })).toMatchObject({ damaged: [] });
  const { code, text } = await balsa("archive", "verify", `file://${cluster.dir}`);
  expect(text).toMatch(/database "bad" cannot be restored at entries .*: after the roll-forward/);
  expect(code).toBe(1);
});

test("a database that SQLite cannot rebuild is restored to a file and to a node", async () => {
  cluster.writer.core.close();
  addColumn(filesOf(cluster.writer.path).get("bad") ?? "", UNREBUILDABLE_COLUMN);
  cluster.writer.reopen();
  await archiveDay();
  const node = await restoreNode();
  expect(node.code).toBe(0);
  expectRestored(node.path);
  const file = freshPath();
  const { code, text } = await balsa(
    "restore",
    `file://${cluster.dir}`,
    file,
    "--latest",
    "--database",
    "bad",
  );
  expect([code, text]).toEqual([
    0,
    expect.stringContaining('database "bad" was neither checked nor compacted'),
  ]);
  expect([readFileContent(file).digest]).toEqual(digestsIn(cluster.writer.path, ["bad"]));
});

test("verify lists exactly the entries that a restore accepts, even if a database is ahead of its copy", async () => {
  cluster.makeCopy = (from, to) => {
    const packing = packDatabases(from, to);
    for (const name of ["a", "a"]) write(name);
    return packing;
  };
  await archiveDay();
  const { first = 0, last = 0 } = (await cluster.verify()).parts[0] ?? {};
  for (let index = 1; index <= last + 1; index += 1) {
    const isAccepted = await cluster.restore({ kind: "index", index }).then(
      () => true,
      () => false,
    );
    expect(isAccepted, `entry ${index}`).toBe(index >= first && index <= last);
  }
});

test.each(["before", "after"])(
  "a database that is disputed in a copy has all writes at a point %s the verdict",
  async (when) => {
    await archiveDay();
    const { log } = cluster.writer;
    writeDisputed("bad");
    const path = freshPath();
    const follower = openFaultyCore({ path });
    cluster.makeCopy = (_from, to) => {
      follower.apply(log.slice(follower.state.appliedIndex));
      return packDatabases(path, to);
    };
    await archiveDay();
    const mismatch = follower.health.quarantined[0]?.mismatch as Omit<Verdict, "at">;
    const verdict = propose(verdictCodec.encode(mismatch, idOf("bad")));
    await cluster.pass(3_000);
    const target = { kind: "index", index: when === "before" ? verdict - 1 : verdict } as const;
    expectRestored((await cluster.restore(target)).path);
    expectRestored((await cluster.restore(target, { database: "bad" })).path, ["bad"]);
  },
);

test("retention keeps the last intact copy of a broken database, and resumes after its repair", async () => {
  cluster.keepMs = DAY_MS;
  cluster.node(1).restart();
  for (const spoiled of [undefined, undefined, "bad", "bad", "bad", "bad"])
    await archiveDay(spoiled);
  const marks = async () => (await cluster.bases()).map((base) => damagedIds(base).length);
  expect(await marks()).toEqual([0, 1, 1, 1, 1]);
  expectRestored((await cluster.restore(LATEST)).path);
  for (let day = 0; day < 4; day += 1) await archiveDay();
  expect(await marks()).toEqual([1, 0, 0, 0, 0]);
});

test("a copy is repeated with backoff while it marks a database that the node serves", async () => {
  await archiveDay("bad");
  const copiesAfter = async (minutes: number) => {
    cluster.nowMs += minutes * 60_000;
    write("a");
    await cluster.pass(2_000);
    return (await cluster.bases()).length;
  };
  cluster.node(1).quarantined = [idOf("bad")];
  expect(await copiesAfter(60)).toBe(1);
  cluster.node(1).quarantined = [];
  expect([await copiesAfter(0), await copiesAfter(6)]).toEqual([2, 2]);
  cluster.alterCopy = () => {};
  expect([await copiesAfter(6), await copiesAfter(60)]).toEqual([3, 3]);
  expectRestored((await cluster.restore(LATEST, { database: "bad" })).path, ["bad"]);
});

test.each(["bad", "main"])(
  "if loading an upload into %s crashes the roll-forward, only that database is lost",
  async (bad) => {
    await archiveDay();
    const file = freshPath();
    await copyOne(cluster.writer.path, bad, file);
    load(cluster.writer, "replace", bad, readFileSync(file));
    const [fatal, id] = [cluster.writer.log.length, idOf(bad)];
    for (const name of NAMES) write(name);
    await cluster.pass(3_000);
    const worker = crashingAt(fatal, ({ path, failed }) => {
      if (failed?.some((one) => one.id === id)) return false;
      writeFileSync(databasePath(path, id), readFileSync(file));
      return true;
    });
    expectRestored((await cluster.restore(LATEST, { worker, database: "a" })).path, ["a"]);
    const { path, lost } = await cluster.restore(LATEST, { worker });
    expectRestored(path, othersOf(bad));
    expect(lost).toMatchObject([{ name: bad }]);
  },
);

test.each(["corrupt", "missing"])("a %s piece affects only the database in it", async (how) => {
  write("bad", "INSERT INTO t VALUES (zeroblob(1.5e6))");
  const spoilNewest = async () => {
    const base = (await cluster.bases()).at(-1) as BaseManifest;
    const { offset = 0 } =
      (await cluster.archive.openBase(base).named()).find(({ name }) => name === "bad") ?? {};
    const piece = pieceName(base.pieceEnds.findIndex((end) => end > offset));
    const path = join(cluster.dir, CLUSTER, "base", baseFolder(base), piece);
    if (how === "missing") rmSync(path);
    else writeFileSync(path, readFileSync(path).fill(1, 100, 200));
  };
  await archiveDay();
  await spoilNewest();
  const { path, lost } = await cluster.restore(LATEST);
  expectRestored(path, othersOf("bad"));
  expect(lost).toMatchObject([{ name: "bad" }]);
  expect(await cluster.verify()).toMatchObject({
    damaged: [expect.stringContaining("cannot be used")],
    gaps: [],
    unrestorable: [{ database: "bad" }],
  });

  await archiveDay();
  cluster.nowMs += 7 * DAY_MS;
  await archiveDay();
  await spoilNewest();
  expectRestored((await cluster.restore(LATEST)).path);
});

test("a content check reads only the databases with a logged digest, and its crash fails no restore", async () => {
  await archiveDay();
  const begun = propose(contentCodec.encode({ index: 0, digest: "", from: 0 }));
  const digest = JSON.stringify({ [idOf("a")]: digestsIn(cluster.writer.path, ["a"])[0] });
  propose(contentCodec.encode({ index: begun, digest }));
  await cluster.pass(3_000);
  const reads = vi.spyOn(ContentSnapshot.prototype, "readSome");
  onTestFinished(() => reads.mockRestore());
  await cluster.restore(LATEST);
  expect(reads.mock.results.map(({ value }) => [...value.keys()])).toEqual([[idOf("a")]]);
  const restored = await cluster.restore(LATEST, { worker: crashingAt(begun) });
  expect(restored).toMatchObject({ index: begun + 1, verifiedIndex: null, lost: [] });
  expect(restored.warnings).toEqual([expect.stringContaining("a content check was skipped")]);
  const last = cluster.writer.log.slice(-1).map(({ payload }) => decodeCommand(payload));
  expect(rollForwardBudget(cluster.writer.path, last)[0]).toBeGreaterThan(0);
  expectRestored(restored.path);
});

test.each(["bad", "main"])(
  "archived waits for an intact copy of %s, and resolves for the other databases meanwhile",
  async (bad) => {
    await archiveDay(bad);
    const node = cluster.node(1);
    node.quarantined = [idOf(bad)];
    const [index, resolved] = [write(bad), [] as string[]];
    for (const name of NAMES)
      node.archiver.archived(index, 60_000, name).then(
        () => resolved.push(name),
        () => {},
      );
    await cluster.pass(2_000);
    expect([resolved, (await cluster.bases()).length]).toEqual([othersOf(bad), 1]);

    // The first new copy is immediate, but damaged too. The next one is due after ten minutes.
    node.quarantined = [];
    await cluster.pass(3_000);
    cluster.alterCopy = () => {};
    write("a");
    await cluster.pass(2_000);
    expect([resolved, (await cluster.bases()).length]).toEqual([othersOf(bad), 2]);
    cluster.nowMs += 600_000;
    await cluster.pass(2_000);
    expect(resolved).toContain(bad);
    expectRestored((await cluster.restore(LATEST, { database: bad })).path, [bad]);
  },
);

test("a restore waits for an entry that was slow on its leader, and leaves out a database whose entry was not", async () => {
  await archiveDay();
  const { log } = cluster.writer;
  const [endless, migration] = [write("bad"), write("a")];
  const entry = log[migration - 1] as Entry;
  const command = decodeCommand(entry.payload);
  const payload = encodeCommand({ ...command, commitMs: command.timeMs + DAY_MS / 10 });
  log[migration - 1] = { ...entry, payload };
  await cluster.pass(3_000);
  // Each of the two entries needs a day here.
  const worker = abandoningWorker((input, extraMs) => {
    const { path = "", entries = [] } = input as Partial<RollForwardBatch>;
    const slow = entries.filter(({ index, kind }) => index >= endless && kind === "command");
    if (slow.length * DAY_MS * 1.5 <= extraMs) return null;
    endRollForward(path);
    return new Abandoned("it needs more time", true);
  });
  const { path, lost } = await cluster.restore(LATEST, { worker });
  expectRestored(path, othersOf("bad"));
  expect(lost).toMatchObject([
    { name: "bad", reason: expect.stringContaining(`entry ${endless} is too costly`) },
  ]);
  expectRestored((await cluster.restore(LATEST, { worker, rollForwardLimit: false })).path);
});

test("if the saved entries of a verdict crash the roll-forward, only their database is lost, at any target", async () => {
  await archiveDay();
  writeDisputed("bad");
  const fatal = write("bad");
  write("a");
  const follower = openFaultyCore({ path: freshPath() });
  follower.apply(cluster.writer.log);
  const mismatch = follower.health.quarantined[0]?.mismatch as Omit<Verdict, "at">;
  const verdict = propose(verdictCodec.encode(mismatch, idOf("bad")));
  const { log } = cluster.writer;
  log.push({ index: verdict + 1, term: 1, kind: "noop", payload: new Uint8Array(0) });
  cluster.node(1).applied = log.length;
  await cluster.pass(3_000);
  // The state machine blames the host for the error, which leaves the files as a crash does.
  const { redo } = ReplicatedDatabase.prototype;
  const crash = vi.spyOn(ReplicatedDatabase.prototype, "redo").mockImplementation(function (
    this: ReplicatedDatabase,
    entry,
    command,
  ) {
    if (entry.index === fatal) throw Object.assign(new Error("crash"), { code: "EMFILE" });
    return redo.call(this, entry, command);
  });
  onTestFinished(() => crash.mockRestore());
  const worker = inlineWorker();
  worker.attempt = (name, input) =>
    worker.run(name, input).catch(() => {
      endRollForward((input as RollForwardBatch).path);
      return new Abandoned("signal SIGSEGV");
    });
  for (const index of [verdict - 1, verdict + 1]) {
    const { path, lost } = await cluster.restore({ kind: "index", index }, { worker });
    expectRestored(path, othersOf("bad"));
    expect(lost).toMatchObject([
      { name: "bad", reason: expect.stringContaining(`entry ${verdict} crashes the roll-forward`) },
    ]);
  }
});

test("a database that was dropped after the base copy can be left out", async () => {
  await archiveDay();
  write("bad");
  change(cluster.writer, "drop", "bad");
  write("a");
  await cluster.pass(3_000);
  const { path, lost } = await cluster.restore(LATEST, { without: ["bad"] });
  expectRestored(path, othersOf("bad"));
  expect(lost).toEqual([]);
});

test.each(["bad", "main"])(
  "after a repair of %s, a follower archives its result, and no restore rolls forward across it",
  async (name) => {
    await archiveDay();
    const { writer } = cluster;
    const [id, before, node] = [idOf(name), writer.log.length, cluster.node(1)];
    writer.core.close();
    withDatabaseFile(filesOf(writer.path).get(name) ?? "", {}, (file) =>
      file.exec("DELETE FROM t"),
    );
    writer.reopen(openFaultyCore);
    writer.core.quarantine([{ id, cause: "changed", reason: "a test" }]);
    expect(writer.execute(encodeCatalogChange({ verb: "repair", name })).kind).toBe("proposal");
    const index = write("a");
    const follower = openFaultyCore({ path: freshPath() });
    node.rebuilt = () => follower.health;
    await cluster.pass(500);
    follower.apply(writer.log);
    node.quarantined = [id];
    const archived = async () => {
      const call = node.archiver.archived(index, 60_000, name).catch((error) => error.code);
      await cluster.pass(3_000);
      return [await call, (await cluster.bases()).length];
    };
    expect(await archived()).toEqual(["UNAVAILABLE", 1]);
    await expect(cluster.restore(LATEST, { database: name })).rejects.toThrow(
      `Restore up to --index ${before},`,
    );
    const all = await cluster.restore(LATEST);
    expect(all.lost).toMatchObject([{ name }]);
    expectRestored(all.path, othersOf(name));

    node.quarantined = [];
    expect(await archived()).toEqual([undefined, 2]);
    // A repeated request is logged again, but concerns only the copies before the repair.
    writer.execute(encodeCatalogChange({ verb: "repair", name }));
    write(name);
    await cluster.pass(3_000);
    expectRestored((await cluster.restore(LATEST)).path);
    expect((await cluster.verify()).unrestorable).toMatchObject([
      { database: name, first: before + 1, last: index - 1 },
    ]);
  },
);

test("a database that is damaged in the newest copy is restored under the name that a move has given it", async () => {
  await archiveDay();
  await archiveDay("bad");
  const route = { source: "1", cluster: "2", shard: "b", endpoints: "b:1" };
  for (const step of ["leave", "freeze", "release"] as const) {
    const move = { step, ticket: ticketOf("s"), secret: "s", route, pauseMs: 8_000 };
    expect(cluster.writer.execute(encodeCatalogChange(moveChange("bad", move))).kind).toBe(
      "proposal",
    );
  }
  write("a");
  await cluster.pass(3_000);
  const names = [...filesOf(cluster.writer.path).keys()];
  for (const without of [[], ["bad"]])
    expectRestored((await cluster.restore(LATEST, { without })).path, names);
  expect(hasProblems(await cluster.verify())).toBe(false);
});

test("verify reports a directory of shards that cannot be restored", async () => {
  change(cluster.writer, "create", "_shards");
  write("_shards", "CREATE TABLE t (n); CREATE INDEX i ON t (n); INSERT INTO t VALUES (1)");
  await archiveDay("_shards");
  expect((await cluster.verify()).unrestorable).toMatchObject([{ database: "_shards" }]);
});

test("if SQLite runs out of memory in an entry, only its database is lost", async () => {
  await archiveDay();
  const fatal = write("bad");
  for (const name of NAMES) write(name);
  await cluster.pass(3_000);
  const { apply } = ReplicatedDatabase.prototype;
  const failing = vi.spyOn(ReplicatedDatabase.prototype, "apply").mockImplementation(function (
    this: ReplicatedDatabase,
    entry,
    ...rest
  ) {
    if (entry.index === fatal) throw new EngineFault("out of memory", { code: "SQLITE_NOMEM" });
    return apply.call(this, entry, ...rest);
  });
  onTestFinished(() => failing.mockRestore());
  const { path, lost } = await cluster.restore(LATEST);
  expectRestored(path, othersOf("bad"));
  expect(lost).toMatchObject([{ name: "bad", reason: expect.stringContaining("out of memory") }]);
});

test("a restore stops before an entry for a dropped database, even if a verdict on the catalog follows", async () => {
  await archiveDay();
  const { log } = cluster.writer;
  const { payload } = log[write("bad") - 1] as Entry;
  change(cluster.writer, "drop", "bad");
  const index = propose(payload);
  const { found: digest = 0, detail = "" } =
    openFaultyCore({ path: freshPath() }).apply(log).mismatch ?? {};
  propose(encodeNodeAction({ kind: "verdict", verdict: { index, digest, detail } }));
  await cluster.pass(3_000);
  const restored = cluster.restore(LATEST, { database: "a" });
  await expect(restored).rejects.toThrow(`The last restorable index is ${index - 1}`);
});

/** Corrupts the piece that lists a copy's databases, without changing its size. */
function corruptList(base: BaseManifest): void {
  const piece = pieceName(base.pieceEnds.length, base.version);
  const path = join(cluster.dir, CLUSTER, "base", baseFolder(base), piece);
  writeFileSync(path, readFileSync(path).fill(1, 20, 40));
}

test("a copy whose list of damaged databases is corrupt is replaced, and retention does not rely on it", async () => {
  useGzipCopies(true);
  for (let day = 0; day < 3; day += 1) await archiveDay();
  const [, previous, base] = (await cluster.bases()) as [BaseManifest, BaseManifest, BaseManifest];
  // The list is read only if the manifest is full.
  const marked = Array(100).fill({ ...base.main, check: { kind: "damaged", reason: "a test" } });
  await cluster.archive.putManifest({ ...base, marked });
  corruptList(base);
  cluster.node(1).restart();
  await cluster.pass(3_000);
  expect([cluster.node(1).problems, (await cluster.bases()).length]).toEqual(["", 4]);

  const oldestKept = async () => {
    await removeExpired(cluster.archive, -10 * DAY_MS);
    return (await cluster.bases())[0]?.index;
  };
  expect(await oldestKept()).toBe(previous.index);
  await archiveDay();
  expect(await oldestKept()).toBeGreaterThan(base.index);
});

test("if a repair follows a copy that marks the database, verify lists only the points after the repair", async () => {
  for (const spoiled of [undefined, "bad"]) await archiveDay(spoiled);
  const { writer } = cluster;
  const before = writer.log.length;
  writer.core.close();
  writer.reopen(openFaultyCore);
  writer.core.quarantine([{ id: idOf("bad"), cause: "changed", reason: "a test" }]);
  writer.execute(encodeCatalogChange({ verb: "repair", name: "bad" }));
  const expected = { database: "bad", first: before + 1, last: write("a") };
  await cluster.pass(3_000);
  expect((await cluster.verify()).unrestorable).toMatchObject([expected]);
  await cluster.restore({ kind: "index", index: before }, { database: "bad" });

  // The outage now ends before the archive does.
  change(writer, "drop", "bad");
  write("a");
  await cluster.pass(3_000);
  expect((await cluster.verify()).unrestorable).toMatchObject([expected]);
});

test("if the roll-forward from an older copy fails, the error also names the damaged object of the newer copy", async () => {
  await archiveDay();
  const fatal = write("bad");
  await archiveDay();
  const base = (await cluster.bases()).at(-1) as BaseManifest;
  corruptList(base);
  await expect(
    cluster.restore(LATEST, { database: "bad", worker: crashingAt(fatal) }),
  ).rejects.toThrow(new RegExp(`crashes the roll-forward.*${baseFolder(base)}/ cannot be used`));
});

test("the sources that identify a seed name each copy used, and do not depend on the speed of the machine", async () => {
  for (const spoiled of [undefined, "bad"]) await archiveDay(spoiled);
  const [first, second] = (await cluster.bases()).map(({ sha256 }) => sha256);
  const slow = abandoningWorker((_input, extraMs) => (extraMs === 0 ? "it needs more time" : null));
  for (const worker of [inlineWorker(), slow])
    expect((await cluster.restore(LATEST, { worker })).sources).toEqual([
      second,
      `${idOf("bad")}: ${first}`,
    ]);
});
