/** Tests what incremental base copies upload, when they are taken, and what their loss affects. */

import { randomBytes } from "node:crypto";
import { afterEach, beforeEach, expect, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { canExtend, debtAfter, isEarlyCopyDue } from "../../src/archive/archiver/copy-policy.ts";
import { removeExpired } from "../../src/archive/archiver/retention.ts";
import { type BaseManifest, baseFolder, storedBytes } from "../../src/archive/base-copy.ts";
import { writePieces } from "../../src/archive/base-writer.ts";
import { readCoverage } from "../../src/archive/coverage.ts";
import { hasProblems } from "../../src/archive/verify.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import type { CheckedPart, OutgoingSnapshot } from "../../src/ports/snapshot.ts";
import { change, filesOf, on } from "../engine/support/named-harness.ts";
import { divergeIn } from "../support/faults/damage.ts";
import { cases, seed } from "../support/runner/cases.ts";
import { randomOf } from "../support/runner/random.ts";
import { useGzipCopies } from "./gzip-copies.ts";
import { ArchivingCluster, CLUSTER, FaultyStore } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const MIB = 1024 * 1024;
const LATEST = { kind: "latest" } as const;

/** A store in which an object can change without getting a new version. */
class RottingStore extends MemoryStore {
  readonly #rotten = new Set<string>();

  rot(key: string): void {
    this.#rotten.add(key);
  }

  override async get(key: string): Promise<Buffer> {
    const content = await super.get(key);
    return this.#rotten.has(key) ? Buffer.alloc(content.length) : content;
  }
}

let store: RottingStore;
let cluster: ArchivingCluster;

const rows = (count: number) =>
  `WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < ${count})
   INSERT INTO t (a) SELECT randomblob(900) FROM s`;

beforeEach(async () => {
  store = new RottingStore();
  cluster = await ArchivingCluster.open(3, () => store);
  cluster.write(`CREATE TABLE t (id INTEGER PRIMARY KEY, a); ${rows(1_000)}`);
  await cluster.pass(2_000);
});

afterEach(() => cluster.close());

const newest = async () => (await cluster.bases()).at(-1) as BaseManifest;
const keyOf = (copy: BaseManifest, name: string) => `${CLUSTER}/base/${baseFolder(copy)}/${name}`;

/** Changes one row, and returns the copy of the next day. */
async function nextDay(sql?: string): Promise<BaseManifest> {
  cluster.nowMs += DAY_MS;
  const id = 10 * cluster.writer.log.length;
  const index = cluster.write(sql ?? `UPDATE t SET a = randomblob(900) WHERE id = ${id}`);
  await cluster.pass(3_000);
  // The other nodes notice the copy at their next check.
  cluster.nowMs += 120_000;
  await cluster.pass(500);
  const copy = await newest();
  expect(copy.index).toBe(index);
  return copy;
}

async function expectRestores(index = cluster.writer.log.length, base = index): Promise<void> {
  expect(await cluster.restore({ kind: "index", index })).toMatchObject({
    digest: cluster.digests.get(index),
    plan: { base: { index: base } },
  });
}

test("each daily copy uploads only the pages that changed that day, and every seventh is full", async () => {
  const full = await newest();
  const copies: BaseManifest[] = [];
  for (let day = 0; day < 8; day += 1) copies.push(await nextDay());
  expect(copies.map(({ parents }) => parents.length)).toEqual([1, 2, 3, 4, 5, 6, 0, 1]);
  for (const copy of copies) {
    if (copy.parents.length > 0) expect(storedBytes(copy)).toBeLessThan(storedBytes(full) / 50);
    await expectRestores(copy.index);
  }
  expect(hasProblems(await cluster.verify())).toBe(false);
});

test("many small databases share a piece, and the manifest does not list them", async () => {
  for (let n = 0; n < 10; n += 1) change(cluster.writer, "create", `small-${n}`);
  const copy = await nextDay();
  expect(copy.pieceEnds).toHaveLength(1);
  expect(JSON.stringify(copy)).not.toContain("small-");
});

test("unchanged databases are not uploaded when they move in the pack, and one restores without the others", async () => {
  const { writer } = cluster;
  for (let n = 0; n < 20; n += 1) {
    change(writer, "create", `d${n}`);
    writer.script(`CREATE TABLE t (a); ${rows(n === 0 ? 1_500 : 5)}`, on(`d${n}`));
  }
  cluster.nowMs += 7 * DAY_MS;
  await nextDay();
  change(writer, "drop", "d1");
  writer.script("DELETE FROM t WHERE rowid = 1", on("d9"));
  const copy = await nextDay(rows(10));
  expect(copy.pieceEnds).toHaveLength(1);
  expect(storedBytes(copy)).toBeLessThan(40_000);

  let bytes = 0;
  const counting = new FaultyStore(store);
  counting.fault = (operation, stage) => {
    if (stage === "after") bytes += store.objects.get(operation.slice(4))?.length ?? 0;
  };
  const { path } = await cluster.restore(
    LATEST,
    { database: "d9" },
    new Archive(counting, CLUSTER),
  );
  const digestIn = (main: string) => readFileContent(filesOf(main).get("d9") ?? "").digest;
  expect(digestIn(path)).toBe(digestIn(writer.path));
  expect(bytes).toBeLessThan(200_000);
});

test.each(Array.from({ length: cases(20, 2) }, (_, at) => seed + at))(
  "any range of any copy in a chain reads back exactly, whatever the sizes of the files (seed %i)",
  async (one) => {
    const random = randomOf(one);
    const below = (count: number) => Math.floor(random() * count);
    const { archive } = cluster;
    const first = await newest();
    const sizes = [0, 512, 4_096, 5_000, 700_000, 3 * MIB + 1_024, 9 * MIB];
    const sized = (file: Buffer) => {
      const bytes = sizes[below(sizes.length)] ?? 0;
      return Buffer.concat([file, randomBytes(Math.max(0, bytes - file.length))], bytes);
    };
    // The second file is the catalog.
    const files = new Map([0, 1, 2, 3].map((id) => [id, sized(Buffer.alloc(0))]));
    let parent: BaseManifest | null = null;
    for (let index = 10; index < 15; index += 1) {
      files.delete(2 + below(index));
      files.set(index, sized(Buffer.alloc(0)));
      const parts: CheckedPart[] = [];
      let offset = 0;
      for (const [id, before] of files) {
        const file = below(4) === 0 ? sized(before) : before;
        for (let count = below(2) * below(2_000); count > 0; count -= 1)
          file[below(file.length)] = below(256);
        files.set(id, file);
        parts.push({ ...first.main, id, offset, bytes: file.length });
        offset += file.length;
      }
      const pack = Buffer.concat([...files.values()]);
      const copy = {
        manifest: { index, term: 1, bytes: pack.length, digest: `${index}` },
        read: (at, count, done) => done(null, pack.subarray(at, at + count)),
      } as OutgoingSnapshot;
      const [catalog] = parts.splice(1, 1) as [CheckedPart];
      parent = await writePieces(
        copy,
        { catalog, databases: parts },
        factsOf(first),
        (...piece) => archive.putPiece(...piece),
        parent ? archive.openBase(parent) : null,
      );
      await archive.putManifest(parent);
      const from = below(pack.length);
      for (const range of [catalog, ...parts, { offset: from, bytes: below(pack.length - from) }]) {
        const read: Buffer[] = [];
        for await (const some of archive.openBase(parent).read(range)) read.push(some);
        const expected = pack.subarray(range.offset, range.offset + range.bytes);
        expect(Buffer.concat(read).equals(expected), JSON.stringify(range)).toBe(true);
      }
    }
  },
);

function factsOf({ cluster: id, node, originIndex, madeAtMs }: BaseManifest) {
  const facts = { cluster: id, node, originIndex, madeAtMs };
  return { ...cluster.engine, ...facts, entryChecksum: null, missing: null };
}

const LOSSES = {
  removed: (key: string) => void store.objects.delete(key),
  overwritten: (key: string) => store.overwrite(key, (content) => content.fill(7)),
};

test.each(
  (["removed", "overwritten"] as const).flatMap((how) =>
    [0, 1, 2].flatMap((at) =>
      ["00001.br", "manifest.json"].map((name) => [name, at, how] as const),
    ),
  ),
)(
  "if %s of copy %i of a chain is %s, archived() waits for a copy that does not need it",
  async (name, at, how) => {
    const chain = [await newest(), await nextDay(), await nextDay()];
    LOSSES[how](keyOf(chain[at] as BaseManifest, name));
    cluster.node(2).restart();
    const index = cluster.write(rows(1));
    const { archiver } = cluster.node(2);
    const restored = archiver.archived(index, 1_000).then(() => cluster.restore(LATEST));
    await cluster.pass(3_000);
    expect((await restored).digest).toBe(cluster.digests.get(index));
    // Without its manifest, the newest copy looks like an unfinished upload.
    if (at === 2 && name === "manifest.json" && how === "removed") return;
    expect(await newest()).toMatchObject({ index, parents: [] });
    expect(hasProblems(await cluster.verify())).toBe(true);
  },
);

test("if the newest copy builds on a damaged chain that precedes an intact one, archiving continues", async () => {
  const first = await newest();
  cluster.nowMs += 7 * DAY_MS;
  expect((await nextDay()).parents).toEqual([]);
  // Another node, which has not seen the second full copy, extends the first chain.
  cluster.write(rows(1));
  const [copy, { archive }] = [await cluster.copy(), cluster];
  const put = archive.putPiece.bind(archive);
  const parent = archive.openBase(first);
  const facts = factsOf(await newest());
  await archive.putManifest(await writePieces(copy, await cluster.check(copy), facts, put, parent));
  LOSSES.overwritten(keyOf(first, "00001.br"));

  const node = cluster.node(2);
  const index = cluster.write(rows(1));
  const restored = node.archiver.archived(index, 1_000).then(() => cluster.restore(LATEST));
  await cluster.pass(3_000);
  expect((await restored).digest).toBe(cluster.digests.get(index));
  expect(await newest()).toMatchObject({ index, parents: [] });
  expect(node.logged.filter((line) => line.includes("object is damaged"))).toHaveLength(1);
});

test("a listing names the lost object that a copy builds on, and a restore uses an earlier copy", async () => {
  const [full, first, second] = [await newest(), await nextDay(), await nextDay()];
  store.objects.delete(keyOf(first, "00001.br"));
  const { damaged, gaps } = await readCoverage(cluster.archive);
  expect(damaged.at(-1)).toBe(
    `${keyOf(second, "")} cannot be used: it builds on ${baseFolder(first)}/, whose 00001.br is missing`,
  );
  expect(gaps).toEqual([]);
  await expectRestores(second.index, full.index);
});

test.each(["00001.br", "00001.map.br"])(
  "bit rot in %s of a full copy is reported by verify, and the next copy does not build on it",
  async (name) => {
    store.rot(keyOf(await newest(), name));
    expect((await cluster.verify()).damaged).toEqual([expect.stringContaining("cannot be used")]);
    expect((await nextDay()).parents).toEqual([]);
    expect(cluster.node(2).logged.join()).toContain("the last base copy cannot be read");
    await expectRestores();
  },
);

test("an object that cannot be downloaded does not block later copies", async () => {
  const key = keyOf(await newest(), "00001.map.br");
  cluster.node(2).store.fault = (operation) => {
    if (operation === `get ${key}`) throw new Error("access denied");
  };
  expect((await nextDay()).parents).toEqual([]);
});

test("a parent whose pieces were replaced along with its manifest fails a restore instead of spoiling it", async () => {
  const [full, copy] = [await newest(), await nextDay()];
  const other = await cluster.copy();
  const manifest = { ...other.manifest, index: full.index, digest: full.sha256 };
  const read: typeof other.read = (_at, count, done) => done(null, Buffer.alloc(count));
  const put = cluster.archive.putPiece.bind(cluster.archive);
  const check = await cluster.check(other);
  await cluster.archive.putManifest(
    await writePieces({ ...other, manifest, read }, check, factsOf(full), put),
  );
  await expect(cluster.archive.openBase(copy).read(copy.main).next()).rejects.toThrow(
    /its pages do not match its manifest/,
  );
});

test("a diverged node's copies of its last day are avoided, and do not affect a copy that builds on them", async () => {
  const good = await nextDay("INSERT INTO t (a) VALUES ('balance=1')");
  cluster.alterCopy = (path) => divergeIn(path, "balance=1", "balance=9");
  const wrong = [await nextDay(), await nextDay()] as const;
  await cluster.archive.putManifest({ ...wrong[0], madeAtMs: wrong[1].madeAtMs - HOUR_MS });
  cluster.alterCopy = () => {};
  cluster.node(2).originIndex = wrong[1].index;
  expect((await nextDay()).parents).toHaveLength(4);
  await expectRestores();
  for (const { index } of wrong) await expectRestores(index, good.index);
});

test("the node that made the last copy makes the next one, unless it has become the leader", async () => {
  const makers = [];
  for (const leader of [1, 3, 2, 1]) {
    cluster.leader = leader;
    makers.push((await nextDay()).node);
  }
  expect(makers).toEqual([2, 2, 1, 2]);
});

test("a copy that builds on an earlier chain than the newest is used, and retention keeps that chain", async () => {
  const full = await newest();
  for (let week = 0; week < 2; week += 1) {
    cluster.nowMs += 7 * DAY_MS;
    await nextDay();
  }
  const index = cluster.write(rows(1));
  await cluster.pass(2_000);
  const copy = await cluster.copy();
  const { archive } = cluster;
  const facts = { ...factsOf(full), madeAtMs: cluster.nowMs };
  const parent = archive.openBase(full);
  const put = archive.putPiece.bind(archive);
  await archive.putManifest(await writePieces(copy, await cluster.check(copy), facts, put, parent));
  cluster.write(rows(1));
  cluster.nowMs += HOUR_MS;
  await cluster.pass(3_000);
  await removeExpired(archive, -10 * DAY_MS);
  expect(await cluster.bases()).toHaveLength(4);
  await expectRestores(index);
});

test("a repeated listing downloads only the newest manifest of a chain", async () => {
  for (let day = 0; day < 3; day += 1) await nextDay();
  cluster.nowMs += HOUR_MS;
  await cluster.pass(1_000);
  const requests = cluster.record();
  cluster.nowMs += HOUR_MS;
  await cluster.pass(500, [cluster.node(2)]);
  expect(requests.filter((request) => request.includes("get"))).toEqual([
    `get ${keyOf(await newest(), "manifest.json")}`,
  ]);
});

test("copies in the format of 0.3.0 restore, and the next one is a full copy", async () => {
  useGzipCopies(true);
  for (let day = 0; day < 2; day += 1) {
    const copy = await nextDay();
    const keys = [...store.objects.keys()].filter((key) => key.startsWith(keyOf(copy, "")));
    expect(keys).toEqual(
      ["00001.gz", "00002.gz", "manifest.json"].map((name) => keyOf(copy, name)),
    );
    expect(copy.version).toBe(4);
    await expectRestores();
  }
  useGzipCopies(false);
  expect([await nextDay(), await nextDay()].map(({ parents }) => parents.length)).toEqual([0, 1]);
});

test("a long log is followed by an early copy, but not within two hours of the last one", async () => {
  for (let count = 0; count < 40; count += 1) {
    // A comment makes the log grow, but not the database.
    cluster.write(
      `UPDATE t SET a = ${count} WHERE id = 1 /* ${randomBytes(450_000).toString("base64")} */`,
    );
  }
  const counts = [];
  for (const hours of [0, 1, 1, 3]) {
    cluster.nowMs += hours * HOUR_MS;
    cluster.write(rows(1));
    await cluster.pass(3_000);
    counts.push((await cluster.bases()).length);
  }
  expect(counts).toEqual([1, 1, 2, 2]);
  await expectRestores(44);
});

test.each([
  [0.01, 0, 200],
  [0.01, 1, 0],
  [0.1, 0, 100],
  [0.3, 2, 0],
  [1, 0, 0],
])(
  "if %d of the pages change and %i days are kept, the archive stays within daily full copies, and %i or more are early",
  async (share, keepDays, earlyMin) => {
    const template = { ...(await newest()), bytes: MIB };
    let chain: BaseManifest[] = [];
    let [spent, early] = [0, 0];
    for (let nowMs = 0; nowMs <= 30 * DAY_MS; nowMs += HOUR_MS / 4) {
      const isDaily = nowMs - (chain.at(-1)?.madeAtMs ?? -DAY_MS) >= DAY_MS;
      if (!isDaily && !isEarlyCopyDue(chain, Number.MAX_SAFE_INTEGER, nowMs)) continue;
      const extend = canExtend(chain, { nowMs, keepMs: keepDays * DAY_MS, salt: undefined });
      const parents = extend ? chain : [];
      const bytes = extend ? Math.floor(share * MIB) : MIB;
      const sizes = { pieceEnds: [bytes], pieceBytes: [bytes] };
      const copy = { ...template, ...sizes, parents: parents.map(baseFolder), madeAtMs: nowMs };
      chain = [...parents, { ...copy, debtMs: debtAfter(chain, copy) }];
      spent += bytes;
      early += isDaily ? 0 : 1;
      expect(spent).toBeLessThanOrEqual(Math.ceil((nowMs / DAY_MS + 2) * MIB));
      expect(chain.length).toBeLessThanOrEqual(16);
    }
    expect(early).toBeGreaterThanOrEqual(earlyMin);
  },
);
