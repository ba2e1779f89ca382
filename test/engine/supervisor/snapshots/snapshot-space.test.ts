/** Tests that a node needs space for only one copy of its databases, however large they are. */

import { readdirSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { deserialize, serialize } from "node:v8";
import { expect, onTestFinished, test } from "vitest";
import { SnapshotDirectory } from "../../../../src/engine/shared/data-dir/snapshot-directory.ts";
import { FROM_FILE_WORKER } from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import type { ChildEvents } from "../../../../src/engine/supervisor/children/child-process.ts";
import type { ChildSupply } from "../../../../src/engine/supervisor/children/child-supply.ts";
import { ProcessSnapshotFiles } from "../../../../src/engine/supervisor/snapshots/snapshot-files.ts";
import { runJob } from "../../../../src/engine/worker/file-jobs.ts";
import type { CopyCheck, OutgoingSnapshot, RefreshedCopy } from "../../../../src/ports/snapshot.ts";
import { completed } from "../../../../src/std/completed.ts";
import { withResolvers } from "../../../../src/std/with-resolvers.ts";
import { silent } from "../../../node/fakes.ts";
import { freshPath } from "../../support/engine-harness.ts";
import {
  contentsOf,
  install,
  leaderWith,
  on,
  filesOf as pathsOf,
} from "../../support/named-harness.ts";

/** More than a pack copies at a time. */
const LARGE_BYTES = 18e6;

/** Returns a node's snapshot files, whose jobs run in this process. */
function filesOf(mainPath: string, databaseBytes = 0, beforePack = async () => {}) {
  const directory = new SnapshotDirectory(dirname(mainPath));
  Object.defineProperty(directory, "database", { value: mainPath });
  const used = { peakBytes: 0, failures: 0, kills: 0 };
  const measure = () => {
    const names = readdirSync(directory.path, { recursive: true, encoding: "utf8" });
    const blocks = names.reduce(
      (sum, name) => sum + statSync(join(directory.path, name)).blocks,
      0,
    );
    used.peakBytes = Math.max(used.peakBytes, 512 * blocks);
  };
  const run = (events: ChildEvents) => ({
    send: async (_type: number, _id: number, payload: Uint8Array) => {
      const { name, input } = deserialize(payload);
      if (input.database === null) await beforePack();
      try {
        const result = await runJob(name, input, []);
        measure();
        events.frame(FROM_FILE_WORKER.done, 0, serialize(result));
      } catch (error) {
        events.frame(FROM_FILE_WORKER.failed, 0, serialize({ message: `${error}` }));
        used.failures += 1;
      }
    },
    kill: (...args: Parameters<ChildEvents["exited"]>) => {
      used.kills += 1;
      events.exited(...args);
    },
  });
  const supply = { run } as unknown as ChildSupply;
  const options = { directory, supply, logger: silent, keepMs: 60_000 };
  const files = new ProcessSnapshotFiles({ ...options, databaseBytes: () => databaseBytes });
  onTestFinished(() => new Promise<void>((done) => files.close(done)));
  return { files, used };
}

test("large databases are copied, checked and sent without a second copy on the disk", async () => {
  const leader = leaderWith("main", "large", "small");
  const fill = `WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 18)
    INSERT INTO u SELECT printf('%.*c', ${LARGE_BYTES / 18}, char(64 + i)) FROM s`;
  for (const name of ["main", "large"]) leader.script(`CREATE TABLE u (x); ${fill}`, on(name));
  leader.commit();
  const { files, used } = filesOf(leader.path);
  // This copy is kept for a while, unless another one needs its space.
  (await completed<OutgoingSnapshot>((done) => files.offerOne(0, "large", done))).release();
  const { manifest, read } = await completed<OutgoingSnapshot>((done) =>
    files.offer(0, null, done),
  );
  expect(files.copying).toBe("sending a copy");
  const { databases } = await completed<CopyCheck>((done) => files.checkCopy(manifest.id, done));
  expect(databases.map(({ check }) => check.kind)).toEqual(["intact", "intact", "intact"]);
  expect(used.peakBytes).toBeLessThan(2.5 * LARGE_BYTES);

  const received = freshPath();
  writeFileSync(received, await completed<Uint8Array>((done) => read(0, manifest.bytes, done)));
  expect(await install(received, manifest)).toEqual([]);
  expect(contentsOf(received)).toEqual(contentsOf(leader.path));
});

test.for([
  ["does not wait for a copy of all databases", 0, ["small", "all"]],
  ["waits if the disk may have no room for both", 2 ** 50, ["all", "small"]],
] as const)("the copy of a small database %s", async ([, databaseBytes, expected]) => {
  const leader = leaderWith("main", "small");
  leader.commit();
  const pack = withResolvers<void>();
  const { files, used } = filesOf(leader.path, databaseBytes, () => pack.promise);
  const made: string[] = [];
  files.offer(0, null, (error) => made.push(error?.message ?? "all"));
  files.offerOne(0, "small", (error) => made.push(error?.message ?? "small"));
  await expect.poll(() => made.length + used.failures).toBe(1);
  pack.resolve();
  await expect.poll(() => made).toEqual(expected);
});

test("successive copies of databases share a process, which ends when it is idle", async () => {
  const { files, used } = filesOf(leaderWith("main", "a", "b").path);
  for (const name of ["main", "a", "b"])
    (await completed<OutgoingSnapshot>((done) => files.offerOne(0, name, done))).release();
  expect(files.copying).toBeNull();
  await expect.poll(() => used.kills, { timeout: 10_000 }).toBe(1);
  await new Promise<void>((done) => files.close(done));
  expect(used.kills).toBe(1);
});

test("a reserved copy outlasts other copies, and its worker ends with the reservation", async () => {
  const { files } = filesOf(leaderWith("main", "moving").path);
  const offer = (name: string) =>
    completed<OutgoingSnapshot>((done) => files.offerOne(0, name, done));
  const refresh = ({ manifest }: OutgoingSnapshot) =>
    completed<RefreshedCopy>((done) => files.refresh(manifest.id, "moving", done));
  const first = await offer("moving");
  await expect(refresh(first)).rejects.toThrow("in use");
  first.release(true);
  (await offer("main")).release();
  (await refresh(first)).release();
  await expect.poll(() => files.copying, { timeout: 5_000 }).toBeNull();
  await expect(refresh(first)).rejects.toThrow("gone");
});

test("a copy that is being sent stops pinning a growing WAL, and can still be refreshed", async () => {
  const { path } = leaderWith("main", "moving");
  const { files, used } = filesOf(path);
  const refresh = ({ manifest, release }: OutgoingSnapshot) => {
    release(true);
    return completed<RefreshedCopy>((done) => files.refresh(manifest.id, "moving", done));
  };
  const copy = await refresh(await completed((done) => files.offerOne(0, "moving", done)));
  const { kills } = used;
  truncateSync(`${pathsOf(path).get("moving")}-wal`, 300e6);
  await expect.poll(() => used.kills).toBe(kills + 1);
  expect((await refresh(copy)).changes.pages).toHaveLength(0);
});
