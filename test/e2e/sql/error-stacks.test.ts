/**
 * Makes every asynchronous function of the public API fail, and checks that the error's stack names
 * its caller.
 */

import { join } from "node:path";
import { Kysely, sql } from "kysely";
import { afterAll, beforeAll, expect, test } from "vitest";
import { readReference } from "../../../docs/generator/reference.ts";
import type { Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

// The built modules are used, because worker threads cannot run TypeScript.
const built = (entry: string) =>
  import(new URL(`../../../dist/${entry}/index.js`, import.meta.url).href);
const balsa: typeof import("../../../src/client/index.ts") = await built("client");
const migrations: typeof import("../../../src/toolkit/migrate/index.ts") =
  await built("toolkit/migrate");
const { gather }: typeof import("../../../src/toolkit/gather/index.ts") =
  await built("toolkit/gather");
const { ShardAdmin }: typeof import("../../../src/toolkit/shards/index.ts") =
  await built("toolkit/shards");
const archive: typeof import("../../../src/archive/index.ts") = await built("archive");
const embedded: typeof import("../../../src/embedded/index.ts") = await built("embedded");
const { Jobs }: typeof import("../../../src/toolkit/jobs/index.ts") = await built("toolkit/jobs");
const { BalsaDialect, watch }: typeof import("../../../src/toolkit/adapters/kysely/index.ts") =
  await built("toolkit/adapters/kysely");

const DOWN = "balsa://127.0.0.1:1?deadlineMs=20";
const WRONG = "SELECT * FROM missing";

let cluster: TestCluster;
let db: ReturnType<typeof balsa.connect>;
/** Calls to an unreachable cluster fail in a timer, far from the caller. */
const down = balsa.connect(DOWN);
const admin = new balsa.ClusterAdmin(DOWN);
const shardAdmin = new ShardAdmin(DOWN);
const jobs = new Jobs(down);
const folder = import.meta.dirname;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = balsa.connect({ endpoints: cluster.endpoints, deadlineMs: 60_000 });
  await db.databases.create("acme");
});

afterAll(async () => {
  admin.close();
  await Promise.all([db.close(), down.close(), shardAdmin.close()]);
  await cluster.stop();
});

/**
 * Returns the stack of the error that `call` causes. Only an async stack trace can contain this
 * function's `await`.
 */
async function stackOf(call: () => unknown): Promise<string> {
  async function theCaller(): Promise<void> {
    const result = (await call()) as Partial<AsyncIterable<unknown>> | undefined;
    if (result?.[Symbol.asyncIterator]) for await (const _ of result as AsyncIterable<unknown>);
  }
  const error = await theCaller().catch((thrown: unknown) => thrown);
  expect(error).toHaveProperty("code");
  const { stack = "" } = error as Error;
  // A transaction throws the same error again, which must not pass because of this call.
  (error as Error).stack = stack.replaceAll("theCaller", "earlier");
  return stack;
}

const ROW_METHODS = ["run", "get", "all", "query", "columns", "iterate"] as const;

/** Calls for some methods of an object, which all get the same arguments. */
function callsOf<T>(
  name: string,
  target: () => T,
  methods: readonly (keyof T & string)[],
  ...args: unknown[]
) {
  return methods.map((method) => {
    const call = () => (target()[method] as (...args: unknown[]) => unknown)(...args);
    return [`${name}.${method}`, call] as const;
  });
}

async function stagedAndSwept() {
  const staged = await db.blob.stage("a", Buffer.of(1));
  await db.exec("DELETE FROM db_blob_chunk; DELETE FROM db_blob_content");
  return staged;
}

const CALLS: readonly (readonly [string, () => unknown])[] = [
  ...callsOf("Statement", () => down.prepare("SELECT 1"), ROW_METHODS),
  ...callsOf("Statement", () => db.prepare(WRONG), [...ROW_METHODS, "watch"]),
  ...callsOf(
    "Statement",
    () => db.prepare("SELECT ?"),
    ["run", "get", "all", "query", "iterate", "watch"],
    new Date(),
  ),
  ...callsOf("Query", () => db.sql`SELECT * FROM missing`, [...ROW_METHODS, "watch", "then"]),
  ...callsOf("Query", () => db.sql`SELECT ${new Map() as never}`, ["get", "all", "then"]),
  ["Query.finally", () => db.sql`SELECT * FROM missing`.finally(() => {})],
  ["Query, when it is awaited", () => db.sql`SELECT * FROM missing`],
  [
    "an adapter",
    () => sql.raw(WRONG).execute(new Kysely({ dialect: new BalsaDialect({ database: db }) })),
  ],
  [
    "watch",
    () =>
      watch(
        new Kysely<{ missing: object }>({ dialect: new BalsaDialect({ database: db }) })
          .selectFrom("missing")
          .selectAll(),
      ),
  ],
  ["a procedure", () => down.procedures<{ a(): void }>().a()],
  ["Database.exec", () => down.exec(WRONG)],
  ["Database.batch", () => down.batch([{ sql: WRONG }])],
  ["Database.ready", () => down.ready()],
  ["Database.archived", () => down.archived(1)],
  ["Database.transaction", () => down.transaction((tx) => tx.exec(WRONG))],
  ["Database.status", () => db.status({ signal: AbortSignal.abort() })],
  ["Database.close", () => db.close({ deadlineMs: -1 })],
  ["Databases.create", () => db.databases.create("acme")],
  ["Databases.create", () => db.databases.create("copy", { from: "missing" })],
  ["Databases.drop", () => db.databases.drop("missing")],
  ["Databases.limits", () => db.databases.limits("missing")],
  ["Databases.setLimits", () => db.databases.setLimits("missing", { readOnly: true })],
  ["Databases.status", () => down.databases.status()],
  ["Databases.list", () => down.databases.list()],
  ...callsOf("BlobStore", () => down.blob, ["write", "stage"], "a", Buffer.of(1)),
  ...callsOf("BlobStore", () => down.blob, ["stat", "read", "delete", "createReadStream"], "a"),
  ...callsOf("BlobStore", () => down.blob, ["list", "sweep"]),
  ...callsOf("ChangeFeed", () => down.changes, ["follow", "unfollow", "status", "cursor"]),
  ...callsOf("ChangeFeed", () => db.changes, ["since"]),
  ...callsOf("ChangeFeed", () => down.changes, ["ofDatabases"], { wait: false }),
  ["StagedBlob.publish", () => stagedAndSwept().then((staged) => staged.publish())],
  ...callsOf("ClusterAdmin", () => admin, [
    "leader",
    "transferLeadership",
    "upgrade",
    "users",
    "activity",
    "statements",
    "resetStatements",
  ]),
  ...callsOf("ClusterAdmin", () => admin, ["vacuum", "archiveRanges"], 1),
  ...callsOf(
    "ClusterAdmin",
    () => admin,
    ["removeUser", "addToken", "databaseTokens", "removeToken", "cancel"],
    "a",
  ),
  ...callsOf("ClusterAdmin", () => admin, ["addUser", "addDatabaseToken"], "a", "read"),
  ["ClusterAdmin.vouch", () => admin.vouch({ id: 4, to: 1 })],
  ["ClusterAdmin.set", () => admin.set("foreign_keys", "on")],
  ["ClusterAdmin.changeMembers", () => admin.changeMembers({ steps: [] })],
  ...callsOf("ShardAdmin", () => shardAdmin, ["status", "rebalance"]),
  ...callsOf("ShardAdmin", () => shardAdmin, ["abort", "drain", "remove"], "a"),
  ...callsOf("ShardAdmin", () => shardAdmin, ["resolve", "move"], "a", "use"),
  ["ShardAdmin.add", () => shardAdmin.add("a", "127.0.0.1:1")],
  ["ShardAdmin.replace", () => shardAdmin.replace({ a: null })],
  ...callsOf("Jobs", () => jobs, ["createTables", "list"]),
  ...callsOf("Jobs", () => jobs, ["get", "retry", "cancel"], 1),
  ...callsOf("Jobs", () => jobs, ["add", "addMany"], "a", [{ payload: 1 }]),
  ["withRowLocks", () => balsa.withRowLocks(db, async () => {}, { retries: -1 })],
  ["migrate", () => migrations.migrate(DOWN, folder)],
  ["migrateAll", () => migrations.migrateAll(down, folder)],
  ["migrationStatus", () => migrations.migrationStatus(DOWN, folder)],
  ["recordMigrations", () => migrations.recordMigrations(DOWN, folder)],
  ["tryMigrations", () => migrations.tryMigrations(DOWN, folder)],
  ["gather", () => gather(db, { tables: { t: WRONG }, sql: "SELECT 1" })],
  ["gather", () => gather(db, { tables: { t: "SELECT 1" }, sql: WRONG })],
  ["openArchive", () => archive.openArchive(`file://${cluster.dir}/missing`)],
  [
    "openNode",
    () =>
      embedded.openNode({
        id: 1,
        dir: join(cluster.dir, "second"),
        listen: cluster.node(1).endpoint,
      }),
  ],
];

const inTransaction = (tx: () => Transaction) => [
  ...callsOf("TransactionStatement", () => tx().prepare(WRONG), ROW_METHODS),
  ["Transaction.exec", () => tx().exec(WRONG)] as const,
  ["Transaction.batch", () => tx().batch([{ sql: WRONG }])] as const,
  ["Transaction.transaction", () => tx().transaction((inner) => inner.exec(WRONG))] as const,
];

/**
 * Functions that are hard to make fail. They are methods of traced classes, or use another function
 * above.
 */
const NOT_CALLED = [
  ...["Query.catch", "ClusterAdmin.status", "ShardAdmin.close", "StagedBlob.discard", "Jobs.stop"],
  ...["EmbeddedNode.barrier", "EmbeddedNode.close"],
];
/** Test tools, and the methods that an ORM calls. */
const OTHER = /^(TestCluster|NodeProcess|Drizzle\w+|PrismaBalsa|Balsa\w+)\./;

test.for(CALLS)("an error from %s names its caller", async ([, call]) => {
  expect(await stackOf(call)).toContain("theCaller");
});

test("errors from a transaction's methods name their caller, also once it has timed out", async () => {
  async function checkAll(tx: Transaction): Promise<void> {
    for (const [name, call] of inTransaction(() => tx))
      expect(await stackOf(call), name).toContain("theCaller");
  }
  await db.transaction(checkAll);
  await using other = balsa.connect({ endpoints: cluster.endpoints, deadlineMs: 60_000 });
  const timesOut = async (tx: Transaction) => {
    await tx.exec("CREATE TABLE held (a)");
    // This write waits until the transaction has timed out.
    await other.exec("CREATE TABLE later (a)");
    await checkAll(tx);
  };
  const stack = await stackOf(() => db.transaction(timesOut, { idleMs: 500 }));
  expect(stack).toMatch(/idle.*theCaller/s);
});

test("the stack of the application's own error is not changed", async () => {
  const error = new Error("mine");
  const { stack } = error;
  await expect(db.transaction(() => Promise.reject(error))).rejects.toHaveProperty("stack", stack);
});

test("every asynchronous function of the public API is covered", () => {
  const reference = Object.values(readReference()).join("");
  const isAsync = /\): (Promise<|AsyncIterableIterator<|RowIterator<|Readable)/;
  const functions = reference.matchAll(
    /^(?:###|##(?= \w+\.| \w+\n\n```ts\nfunction)) ([\w.]+)\n\n```ts\n(\w.*?)^```/gms,
  );
  const found = [...functions].flatMap(([, name, signature = ""]) =>
    isAsync.test(signature) ? [name] : [],
  );
  expect(found).toContain("ClusterAdmin.upgrade");
  const names = [...CALLS, ...inTransaction(() => null as never)].map(([name]) => name);
  const covered = new Set([...names, ...NOT_CALLED]);
  expect(found.filter((name = "") => !covered.has(name) && !OTHER.test(name))).toEqual([]);
});
