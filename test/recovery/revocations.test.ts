/** Tests that a restored cluster has only the access that the end of the archive still grants. */

import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import type { Sequel } from "../../src/archive/revocations.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { TokenReader } from "../../src/engine/shared/tables/token-table.ts";
import type { Setting } from "../../src/model/settings.ts";
import { databaseTokenSetting, tokenSetting, userSetting } from "../../src/model/users.ts";
import { restoreCluster } from "../../src/recovery/restore.ts";
import { ArchivingCluster } from "../archive/harness.ts";
import { recorder, temporaryDirectory } from "./recorder.ts";

const hash = (digit: number) => `${digit}`.repeat(64);
const userToken = (digit: number, user: string) =>
  tokenSetting(hash(digit), { user, expiresMs: 0 });
const databaseToken = (digit: number, database: string) =>
  databaseTokenSetting({ sha256: hash(digit), database, role: "read", expiresMs: 0 });

/** Archives a point with four users and six tokens. */
async function prepare() {
  const cluster = await ArchivingCluster.open();
  onTestFinished(() => cluster.close());
  const set = async (...settings: Setting[]) => {
    for (const { name, value } of settings) cluster.writer.set(name, value);
    const index = cluster.write("INSERT INTO t VALUES (1)");
    await cluster.pass(1_500);
    return index;
  };
  cluster.write("CREATE TABLE t (a)");
  for (const name of ["acme", "gone"]) cluster.change({ verb: "create", name });
  await cluster.pass(1_000);
  const index = await set(
    ...["kept", "lowered", "raised", "removed"].map((user) => userSetting(user, "write")),
    ...[userToken(1, "kept"), userToken(2, "kept"), userToken(3, "removed")],
    ...[databaseToken(4, "acme"), databaseToken(5, "acme"), databaseToken(6, "gone")],
  );
  const revoke = () => {
    cluster.change({ verb: "drop", name: "gone" });
    return set(
      ...[userSetting("lowered", "read"), userSetting("raised", "admin")],
      ...[userSetting("removed", null), userSetting("new", "read"), userToken(7, "kept")],
      ...[tokenSetting(hash(2), null), tokenSetting(hash(5), null)],
    );
  };
  const restore = async (sequel: Sequel = { archives: [], hasLeft: async () => false }) => {
    const [dir, operation] = [temporaryDirectory(), recorder()];
    const target = { kind: "index", index } as const;
    const task = { archive: cluster.archive, target, extensions: [], sequel };
    const { users, revoked } = await restoreCluster(task, new Map([[1, dir]]), operation);
    const ofDatabases = withDatabaseFile(join(dir, "catalog.db"), {}, (file) =>
      ["acme", "gone"].flatMap((name) => new TokenReader(file).of(name)),
    );
    const tokens = [...users.flatMap((user) => user.tokens), ...ofDatabases];
    return {
      users: users.map(({ name, role }) => `${name} ${role}`),
      tokens: tokens.map(({ sha256 }) => sha256[0]).join(""),
      revoked: revoked.length,
      messages: operation.messages,
    };
  };
  const loseLog = async (after: number, until: number) => {
    for await (const range of cluster.archive.logs(after))
      if (range.last <= until) await cluster.store.remove(cluster.archive.logKey(range));
  };
  return { cluster, index, set, revoke, restore, loseLog };
}

const REMAINING = {
  users: ["admin admin", "kept write", "lowered read", "raised write"],
  tokens: "14",
  revoked: 6,
  messages: [],
};

test("revocations in the later log stay in effect, and later grants are not restored", async () => {
  const { revoke, restore } = await prepare();
  expect(await restore()).toMatchObject({ tokens: "123456", revoked: 0, messages: [] });
  await revoke();
  expect(await restore()).toEqual(REMAINING);
});

test("a later base copy supplies the revocations, even if their log is lost", async () => {
  const { cluster, index, set, revoke, restore, loseLog } = await prepare();
  const last = await revoke();
  cluster.nowMs += 2 * 86_400_000;
  await set();
  await cluster.pass(3_000);
  expect((await cluster.bases()).length).toBeGreaterThan(1);
  await loseLog(index, last);
  expect(await restore()).toEqual(REMAINING);
});

test("no access is restored if a gap in the log may hide a revocation", async () => {
  const { index, set, revoke, restore, loseLog } = await prepare();
  const lost = await revoke();
  await set();
  await loseLog(index, lost);
  const messages = [
    expect.stringMatching(`to ${lost} of cluster .* no user or token was restored`),
  ];
  expect(await restore()).toMatchObject({ users: ["admin admin"], tokens: "", messages });
});

test("no access is restored if the history continues in an unknown location", async () => {
  const { restore } = await prepare();
  expect(await restore({ archives: [], hasLeft: async () => true })).toEqual({
    users: ["admin admin"],
    tokens: "",
    revoked: 10,
    messages: [expect.stringContaining("no user or token was restored")],
  });
});
