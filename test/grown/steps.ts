/**
 * The steps of `make grown`, in their order. Each one throws if its result is wrong. They share a
 * thread with the load, so a slow synchronous call would count as a wait of its requests.
 */

import { deepStrictEqual } from "node:assert";
import { randomBytes } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { open, rm } from "node:fs/promises";
import Sqlite from "better-sqlite3";
import type { Database } from "../../src/client/index.ts";
import { type Load, queryOf } from "./load.ts";
import { type Query, SCHEMA_CHANGES, type SchemaChange, type Shop } from "./shop.ts";
import type { Site } from "./site.ts";

export interface Scene {
  readonly site: Site;
  readonly shop: Shop;
  readonly load: Load;
  /** The load on a second database. */
  readonly otherLoad: Load;
  /** A client with default settings, other than that of the load. */
  readonly db: Database;
}

export interface Step {
  /** The time that no request should exceed. It follows from `change` if there is one. */
  readonly waitMsMax?: number;
  /** The same for the second database, if it differs. */
  readonly otherWaitMsMax?: number;
  readonly change?: SchemaChange;
  run(scene: Scene): Promise<void>;
}

const POST_BYTES = 100 * 1024;
/** A million customers import 200 MiB. */
const CUSTOMERS_PER_POST = 1e6 / ((200 * 2 ** 20) / POST_BYTES);
const SAMPLES = 100;
/** A long write delays only its own database. */
const LONG_WRITE = { otherWaitMsMax: 500 };

const online = (run: Step["run"]): Step => ({ waitMsMax: 5_000, run });

export const STEPS: Record<string, Step> = {
  // The nodes begin their first base copy when they start, so this step must come first.
  archive: online(archive),
  ...Object.fromEntries(Object.entries(SCHEMA_CHANGES).map(migration)),
  import: { ...LONG_WRITE, run: importPosts },
  replace: online(replaceNode),
  restart: online(restartNodes),
  damage: online(damageLeader),
  export: online(exportFile),
  verify: online(({ site }) => site.balsa("verify")),
  fork: online((scene) => copy(scene, "create", "copy", "--from", "main")),
  restore: online(async (scene) => {
    const count = scene.load.acknowledged.length;
    await archive(scene);
    await copy({ ...scene, count }, "rewind", "main", "--latest", "--as", "copy");
  }),
};

function migration([name, change]: [string, SchemaChange], at: number): [string, Step] {
  const run = async ({ site, db }: Scene) => {
    const dir = site.path("migrations");
    mkdirSync(dir, { recursive: true });
    writeFileSync(`${dir}/000${at}_${name}.sql`, change.sql);
    await site.balsa("migrate", "up", "--dir", dir, "--baseline", "none");
    deepStrictEqual(await queryOf(db)(change.proof), [[1]]);
  };
  return [name, { ...LONG_WRITE, change, run }];
}

async function archive({ site, db }: Scene): Promise<void> {
  const { commitIndex } = await site.admin.leader();
  await db.archived(commitIndex, { deadlineMs: site.options.limitMs });
}

async function importPosts({ db, shop }: Scene): Promise<void> {
  const posts = Math.ceil(shop.customers / CUSTOMERS_PER_POST);
  await db.transaction(async (tx) => {
    const insert = tx.prepare("INSERT INTO post VALUES (?, ?, ?)");
    for (let id = 1; id <= posts; id += 1)
      await insert.run(id, id, randomBytes(POST_BYTES / 2).toString("hex"));
  });
  const found = await queryOf(db)("SELECT count(*), sum(octet_length(body)) FROM post");
  deepStrictEqual(found, [[posts, posts * POST_BYTES]]);
}

async function replaceNode({ site }: Scene): Promise<void> {
  site.start(4);
  await site.balsa("member", "add", "--id", "4", "--address", site.addressOf(4));
  site.setMembers([1, 2, 3, 4]);
  await site.healthy();
  await site.balsa("member", "remove", "--id", "1");
  site.setMembers([2, 3, 4]);
  await site.stop(1);
  await rm(site.path("node1"), { recursive: true });
}

async function restartNodes({ site }: Scene): Promise<void> {
  for (const id of site.members) {
    await site.stop(id);
    site.start(id);
    await site.healthy();
  }
}

/** Overwrites a page of the leader's file, writes to that page, and waits for the repair. */
async function damageLeader({ site, db }: Scene): Promise<void> {
  const path = site.path(`node${(await site.admin.leader()).id}`, "main.db");
  const [page] = (
    await queryOf(db)("SELECT rootpage FROM sqlite_schema WHERE name = 'rare'")
  ).flat();
  const file = await open(path, "r+");
  await file.write(Buffer.alloc(4096), 0, 4096, (Number(page) - 1) * 4096);
  await file.close();
  await db.exec("INSERT INTO rare VALUES (1)");
  await site.until("the file is repaired", async () => {
    await withFile(path, async (query) =>
      deepStrictEqual(await query("SELECT x FROM rare"), [[1]]),
    );
    return true;
  });
}

async function exportFile(scene: Scene): Promise<void> {
  const [path, count] = [scene.site.path("export.db"), scene.load.acknowledged.length];
  await scene.site.balsa("export", path, "--database", "main");
  await withFile(path, (query) => requireData(scene, query, count));
  await rm(path);
}

/** Runs `balsa database` to create the database `copy`, which must have `count` of the writes. */
async function copy(scene: Scene & { readonly count?: number }, ...argv: string[]): Promise<void> {
  const { site, db, load, count = load.acknowledged.length } = scene;
  await site.balsa("database", ...argv);
  await requireData(scene, queryOf(db.database("copy")), count);
  await site.healthy();
  await site.balsa("database", "drop", "copy", "--yes");
}

/** Checks the first `count` acknowledged writes, the last order, and a sample of the others. */
export async function requireData({ shop, load }: Scene, query: Query, count?: number) {
  await load.requireWrites(query, count);
  await shop.read(query, 6 * shop.customers);
  for (let sample = 0; sample < SAMPLES; sample += 1) await shop.read(query);
}

async function withFile(path: string, use: (query: Query) => Promise<void>): Promise<void> {
  const file = new Sqlite(path, { readonly: true });
  await use((sql) => file.prepare(sql).raw().all()).finally(() => file.close());
}
