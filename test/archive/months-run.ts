/**
 * Runs months of backups with a fast clock: writes, forks, rewinds, drops, retention, an upgrade,
 * key rotations, changes of uploader and lost objects.
 */

import { randomBytes } from "node:crypto";
import { expect, onTestFinished } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { listCopies, readCoverage } from "../../src/archive/coverage.ts";
import { ArchiveKey } from "../../src/archive/encryption/archive-keys.ts";
import { EncryptingStore } from "../../src/archive/encryption/encrypting-store.ts";
import type { ObjectStore } from "../../src/archive/store.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { change, filesOf, on } from "../engine/support/named-harness.ts";
import { cases } from "../support/runner/cases.ts";
import { randomOf } from "../support/runner/random.ts";
import { useGzipCopies } from "./gzip-copies.ts";
import { ArchivingCluster, CLUSTER } from "./harness.ts";

const DAY_MS = 86_400_000;
/** A step takes 18 hours on average. */
const STEPS = cases(160, 65);
const TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, a)";

/** A restorable point, and the digest of each database at that point. */
interface Moment {
  readonly index: number;
  readonly timeMs: number;
  readonly digests: Record<string, string>;
}

const newKey = () => new ArchiveKey(randomBytes(32));

function digestsIn(path: string, without: readonly string[] = []): Record<string, string> {
  const files = [...filesOf(path)].filter(([name]) => !without.includes(name));
  return Object.fromEntries(files.map(([name, file]) => [name, readFileContent(file).digest]));
}

export async function expectMonths(
  one: number,
  storeAt: (dir: string) => ObjectStore,
): Promise<void> {
  const random = randomOf(one);
  const below = (count: number) => Math.floor(random() * count);
  const cluster = await ArchivingCluster.open(3, storeAt);
  onTestFinished(() => cluster.close());
  const { writer, nodes, store } = cluster;
  const [hasLosses, upgradeAt] = [one % 2 === 0, below(15)];
  cluster.keepMs = ([0, 1, 3, 10, 20][below(5)] ?? 0) * DAY_MS;
  let keys = below(2) === 0 ? [] : [newKey()];
  const restartAll = () => {
    for (const node of nodes) Object.assign(node, { keys }).restart();
  };
  const archive = () => new Archive(new EncryptingStore(store, keys), CLUSTER);
  const names = ["main"];
  const moments: Moment[] = [];
  let [losses, incremental] = [0, 0];

  const write = () => {
    writer.timeMs = cluster.nowMs;
    const name = names[below(names.length)] ?? "";
    const kind = below(12);
    if (kind === 0) {
      const created = `d${writer.log.length}`;
      change(writer, "create", created);
      writer.script(TABLE, on(created));
      names.push(created);
    } else if (kind === 1 && name !== "main") {
      change(writer, "drop", name);
      names.splice(names.indexOf(name), 1);
    } else {
      const bytes = below(kind === 2 ? 400_000 : 3_000);
      const sql = `REPLACE INTO t VALUES (${below(40)}, randomblob(${bytes}))`;
      expect(writer.script(sql, on(name)).kind).toBe("proposal");
    }
    writer.commit();
    record();
  };

  const record = () => {
    const index = writer.log.length;
    for (const node of nodes) node.applied = index;
    moments.push({ index, timeMs: cluster.nowMs, digests: digestsIn(writer.path) });
  };

  /** Earlier states of databases, to rewind to. */
  const earlier: Buffer[] = [];
  /** Begins a fork or a rewind. @returns a function that ends it */
  const beginCopy = async () => {
    const source = filesOf(writer.path).get(names[below(names.length)] ?? "") ?? "";
    earlier.push(withDatabaseFile(source, { readonly: true }, (file) => file.serialize()));
    const isFork = below(2) === 0 && names.length < 5;
    const name = isFork ? `f${writer.log.length}` : "main";
    const file = earlier.at(isFork ? -1 : below(earlier.length)) as Buffer;
    const upload = await cluster.upload(isFork ? "create" : "replace", name, file);
    return () => {
      if (below(5) === 0) return void upload.abandon();
      upload.publish();
      if (isFork) names.push(name);
      record();
    };
  };
  let endCopy: (() => void) | null = null;

  const lose = async () => {
    const objects = [];
    const folder = ["log", "image", "base", "base"][below(4)];
    for await (const object of store.list(`${CLUSTER}/${folder}/`)) objects.push(object);
    const lost = objects.at(-1 - below(Math.min(objects.length, folder === "image" ? 2 : 25)));
    if (lost === undefined) return;
    if (below(2) === 0) await store.remove(lost.key);
    else await store.put(lost.key, Buffer.alloc(lost.bytes));
    losses += 1;
  };

  /** @returns whether all databases were restored */
  const restores = async ({ index, digests }: Moment): Promise<boolean> => {
    const restored = await cluster
      .restore({ kind: "index", index }, {}, archive())
      .catch((error) => {
        expect(error).toBeInstanceOf(BalsaError);
        return null;
      });
    if (restored === null) return false;
    const lost = restored.lost.map(({ name }) => name);
    const expected = Object.entries(digests).filter(([name]) => !lost.includes(name));
    expect(digestsIn(restored.path, lost), `entry ${index}`).toEqual(Object.fromEntries(expected));
    return lost.length === 0;
  };

  restartAll();
  cluster.write(`${TABLE}; INSERT INTO t VALUES (-1, randomblob(1.2e6))`);
  for (let step = 0; step < STEPS; step += 1) {
    useGzipCopies(step < upgradeAt);
    if (below(10) === 0) cluster.leader = 1 + below(3);
    if (below(10) === 0) cluster.node(1 + below(3)).restart();
    if (below(3) === 0) cluster.node(1 + below(3)).compact();
    if (below(50) === 0 && keys.length > 0) {
      keys = [newKey(), ...keys];
      restartAll();
    }
    if (hasLosses && below(8) === 0) await lose();
    endCopy?.();
    endCopy = null;
    for (let count = 1 + below(3); count > 0; count -= 1) write();
    await cluster.pass(2_500);
    if (step >= upgradeAt && step > 0 && below(5) === 0) endCopy = await beginCopy();
    // Otherwise a base copy may fall between its two entries.
    if (endCopy !== null && below(2) === 0) {
      endCopy();
      endCopy = null;
    }
    cluster.nowMs += below(1.5 * DAY_MS);
    await cluster.pass(2_500);
    if (step % 8 > 0) continue;

    // The nodes have replaced whatever the newest moment needs.
    const last = moments.at(-1) as Moment;
    expect(await restores(last), `the last entry, ${last.index}`).toBe(true);
    const { manifests, indexes } = await listCopies(archive());
    incremental += manifests.filter(({ parents }) => parents.length > 0).length;
    const fromMs = cluster.keepMs === 0 ? 0 : last.timeMs - cluster.keepMs;
    const kept = moments.filter(({ timeMs }) => timeMs >= fromMs).slice(step === 0 ? -1 : 0);
    for (const moment of [kept[0], kept[below(kept.length)]] as Moment[]) {
      if (moment.timeMs === moments[0]?.timeMs || (await restores(moment))) continue;
      expect(losses, `entry ${moment.index} is lost`).toBeGreaterThan(0);
      const found = await cluster.verify(archive());
      const holds = ({ first, last }: { first: number; last: number }) =>
        first <= moment.index && moment.index <= last;
      const isListed = found.parts.some(holds) && !found.unrestorable.some(holds);
      expect(isListed, `entry ${moment.index} is listed`).toBe(false);
    }
    if (losses > 0) continue;
    expect(await readCoverage(archive())).toMatchObject({ gaps: [], damaged: [] });
    const needed = cluster.images(cluster.keepMs === 0 ? 0 : (manifests[0]?.timeMs ?? 0));
    // The latest upload may have been abandoned after the last base copy.
    expect((await archive().images()).size).toBeLessThanOrEqual(needed.published.length + 2);
    if (cluster.keepMs === 0)
      expect(indexes[0]).toBeLessThanOrEqual(moments[3]?.index ?? last.index);
    else
      expect(last.timeMs - (manifests[0]?.timeMs ?? 0)).toBeLessThan(
        2 * cluster.keepMs + 9 * DAY_MS,
      );
  }
  if (cluster.keepMs !== DAY_MS) expect(incremental).toBeGreaterThan(0);
}
