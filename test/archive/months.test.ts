/**
 * Runs months of backups with a fast clock: writes, drops, retention, an upgrade, key rotations,
 * changes of uploader and lost objects.
 */

import { randomBytes } from "node:crypto";
import { expect, onTestFinished, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { listCopies, readCoverage } from "../../src/archive/coverage.ts";
import { ArchiveKey } from "../../src/archive/encryption/archive-keys.ts";
import { EncryptingStore } from "../../src/archive/encryption/encrypting-store.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { change, filesOf, on } from "../engine/support/named-harness.ts";
import { cases, seed } from "../support/cases.ts";
import { randomOf } from "../support/random.ts";
import { ArchivingCluster, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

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

test.each(Array.from({ length: cases(40, 2) }, (_, at) => seed + at))(
  "over months, each moment restores exactly, or is reported as lost after a loss (seed %i)",
  { timeout: 900_000 },
  async (one) => {
    const random = randomOf(one);
    const below = (count: number) => Math.floor(random() * count);
    const store = new MemoryStore();
    const cluster = await ArchivingCluster.open(3, () => store);
    onTestFinished(() => cluster.close());
    const { writer, nodes } = cluster;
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
      const index = writer.log.length;
      for (const node of nodes) node.applied = index;
      moments.push({ index, timeMs: cluster.nowMs, digests: digestsIn(writer.path) });
    };

    const lose = () => {
      const kind = below(3) === 0 ? "/log/" : "/base/";
      const candidates = [...store.objects.keys()].filter((key) => key.includes(kind)).slice(-25);
      const key = candidates[below(candidates.length)] ?? "";
      if (below(2) === 0) store.objects.delete(key);
      else store.objects.get(key)?.fill(0);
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
      expect(digestsIn(restored.path, lost), `entry ${index}`).toEqual(
        Object.fromEntries(expected),
      );
      return lost.length === 0;
    };

    restartAll();
    cluster.write(`${TABLE}; INSERT INTO t VALUES (-1, randomblob(1.2e6))`);
    for (let step = 0; step < STEPS; step += 1) {
      cluster.isUpgraded = step >= upgradeAt;
      if (below(10) === 0) cluster.leader = 1 + below(3);
      if (below(10) === 0) cluster.node(1 + below(3)).restart();
      if (below(3) === 0) cluster.node(1 + below(3)).compact();
      if (below(50) === 0 && keys.length > 0) {
        keys = [newKey(), ...keys];
        restartAll();
      }
      if (hasLosses && below(8) === 0) lose();
      for (let count = 1 + below(3); count > 0; count -= 1) write();
      await cluster.pass(2_500);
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
      if (cluster.keepMs === 0)
        expect(indexes[0]).toBeLessThanOrEqual(moments[3]?.index ?? last.index);
      else
        expect(last.timeMs - (manifests[0]?.timeMs ?? 0)).toBeLessThan(
          2 * cluster.keepMs + 9 * DAY_MS,
        );
    }
    if (cluster.keepMs !== DAY_MS) expect(incremental).toBeGreaterThan(0);
  },
);
