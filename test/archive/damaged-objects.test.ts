/**
 * Tests that, whatever happens to an archive's objects, `verify` lists exactly the restorable
 * entries and reports the rest.
 */

import { expect, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { baseFolder } from "../../src/archive/base-copy.ts";
import { writePieces } from "../../src/archive/base-writer.ts";
import { type RestoreTarget, readCoverage } from "../../src/archive/coverage.ts";
import { LogObjectWriter } from "../../src/archive/log-object.ts";
import { hasProblems } from "../../src/archive/verify.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { cases, seed } from "../support/runner/cases.ts";
import { randomOf } from "../support/runner/random.ts";
import { ArchivingCluster, CLUSTER, FaultyStore } from "./harness.ts";

const ENTRIES = 12;
const RETRIES_MAX = 1_000;
const OUTAGE = "503 outage";

/** An object and the entries it holds. A base copy holds the state after a single entry. */
interface Stored {
  readonly key: string;
  readonly first: number;
  readonly last: number;
}

/**
 * Archives some base copies, plus log objects that overlap as if several nodes had uploaded them.
 */
async function fill(cluster: ArchivingCluster, below: (count: number) => number) {
  const { archive, writer } = cluster;
  const [copies, logs]: [Stored[][], Stored[]] = [[], []];
  const times = new Map<number, number>();
  const putLog = async (first: number, last: number): Promise<void> => {
    const object = new LogObjectWriter(CLUSTER, 1);
    object.add(writer.log.slice(first - 1, last));
    const range = object.seal();
    await archive.putLog(range, await object.compress());
    const key = archive.logKey(range);
    if (!logs.some((log) => log.key === key)) logs.push({ key, first, last });
  };
  for (let index = 1, archived = 1; index <= ENTRIES; index += 1) {
    cluster.nowMs += 1_000;
    cluster.write(index === 1 ? "CREATE TABLE t (a)" : "INSERT INTO t VALUES (random())");
    times.set(index, cluster.nowMs);
    if (index === 1 || below(6) === 0) {
      const copy = await cluster.copy();
      const facts = {
        cluster: CLUSTER,
        node: 1,
        originIndex: 0,
        madeAtMs: cluster.nowMs,
      };
      const all = { ...facts, ...cluster.engine, entryChecksum: null, missing: null };
      const manifest = await writePieces(copy, await cluster.check(copy), all, (...piece) =>
        archive.putPiece(...piece),
      );
      await archive.putManifest(manifest);
      const folder = `${CLUSTER}/base/${baseFolder(manifest)}`;
      const keys = [`${folder}/00001.br`, `${folder}/manifest.json`];
      copies.push(keys.map((key) => ({ key, first: index, last: index })));
    }
    if (index === 1 || (index < ENTRIES && below(3) === 0)) continue;
    await putLog(archived + 1, index);
    if (below(3) === 0) await putLog(Math.max(2, index - below(6)), index);
    archived = index;
  }
  return { copies, logs, times };
}

/** Deletes, truncates or corrupts an object. @returns whether the object still exists */
async function damageObject(
  { store }: ArchivingCluster,
  key: string,
  below: (count: number) => number,
) {
  const content = await store.get(key);
  await store.remove(key);
  const kind = below(3);
  if (kind === 0) return false;
  // Avoid the ten-byte gzip header and a manifest's trailing newline, where a change may be
  // harmless.
  const at = 10 + below(content.length - 20);
  if (kind === 2) content[at] = (content[at] ?? 0) ^ 0xff;
  await store.put(key, kind === 1 ? content.subarray(0, below(2) * at) : content, true);
  return true;
}

/**
 * Retries until no outage interferes. An outage must surface as an error, never as damage or
 * success.
 */
async function despiteOutages<T>(run: () => Promise<T>): Promise<T> {
  for (let attempt = 0; attempt < RETRIES_MAX; attempt += 1) {
    try {
      return await run();
    } catch (error) {
      if (!(error as Error).message.endsWith(OUTAGE)) throw error;
    }
  }
  throw new Error("the outages never end");
}

test.each(Array.from({ length: cases(30, 2) }, (_, at) => seed + at))(
  "verify and restore agree on what survives when objects are deleted, truncated and corrupted (seed %i)",
  async (one) => {
    const random = randomOf(one);
    const below = (count: number) => Math.floor(random() * count);
    const cluster = await ArchivingCluster.open();
    try {
      const { copies, logs, times } = await fill(cluster, below);
      const intact = new Set([...copies.flat(), ...logs]);
      const damaged: Stored[] = [];
      for (let count = below(7); count > 0; count -= 1) {
        const object = [...intact][below(intact.size)] as Stored;
        intact.delete(object);
        if (await damageObject(cluster, object.key, below)) damaged.push(object);
      }
      const store = new FaultyStore(cluster.store);
      const outages = randomOf(one);
      store.fault = () => {
        if (outages() < 0.004) throw new Error(OUTAGE);
      };
      const archive = new Archive(store, CLUSTER);
      const found = await despiteOutages(() => cluster.verify(archive));
      const restore = (target: RestoreTarget) =>
        despiteOutages(() => cluster.restore(target, {}, archive));

      // The manifest represents its copy: without it, the pieces look like an unfinished upload.
      const manifests = copies.map(([, manifest]) => manifest as Stored);
      const exists = (object: Stored) => intact.has(object) || damaged.includes(object);
      const oldest = manifests.find(exists)?.first ?? Number.POSITIVE_INFINITY;
      const newest = Math.max(...[...manifests, ...logs].filter(exists).map(({ last }) => last));
      let isLeft = false;
      for (let index = 1; index <= ENTRIES; index += 1) {
        const holds = ({ first, last }: Omit<Stored, "key">) => first <= index && index <= last;
        const isUsable = (object: Stored) => intact.has(object) && holds(object);
        isLeft = copies.some((copy) => copy.every(isUsable)) || (isLeft && logs.some(isUsable));
        expect(found.parts.some(holds), `entry ${index} is listed`).toBe(isLeft);
        const timeMs = times.get(index) ?? 0;
        const restoring = restore(below(2) ? { kind: "index", index } : { kind: "time", timeMs });
        if (isLeft) {
          expect(await restoring).toMatchObject({ index, digest: cluster.digests.get(index) });
          continue;
        }
        await expect(restoring, `entry ${index}`).rejects.toBeInstanceOf(BalsaError);
        if (index < oldest || index > newest) continue;
        expect(found.gaps.some(holds), `entry ${index} is named as lost`).toBe(true);
        expect(hasProblems(found)).toBe(true);
      }

      const last = found.parts.at(-1)?.last;
      if (last === newest) expect((await restore({ kind: "latest" })).index).toBe(last);
      else await expect(restore({ kind: "latest" })).rejects.toBeInstanceOf(BalsaError);
      for (const problem of found.damaged) expect(problem).not.toContain(OUTAGE);
      if (intact.size < copies.flat().length + logs.length) return;
      expect(hasProblems(found)).toBe(false);
      expect(found).toMatchObject(await readCoverage(cluster.archive));
    } finally {
      await cluster.close();
    }
  },
);
