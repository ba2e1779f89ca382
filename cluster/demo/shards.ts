/**
 * `make demo-shards` stores the cities as one database per country on two clusters, adds a third
 * under load, and kills a leader during the rebalance. It then compares the shards with one SQLite
 * file. An argument limits the number of countries.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import type { Database } from "balsa";
import { gather } from "balsa/gather";
import { connectShards, type MoveProgress, ShardAdmin } from "balsa/shards";
import { TestCluster } from "balsa/testing";
import Sqlite from "better-sqlite3";
import { allCities } from "./cities.ts";
import { grouped, say, showProgress, showRows, step } from "./show.ts";

const SCHEMA = `CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT, country TEXT, population INTEGER);
  CREATE TABLE visit (number INTEGER)`;
const INSERT =
  "INSERT INTO city SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?)";
const QUERY = `SELECT name, count(*) AS cities, count(DISTINCT country) AS countries, sum(population) AS people
  FROM city GROUP BY name ORDER BY countries DESC, name`;
const WRITERS = 4;
/** Each writer pauses between its writes, because nine nodes share this machine. */
const WRITER_PAUSE_MS = 25;
const PATIENT = { deadlineMs: 60_000 };

/** Writes numbered visits, half of them to the database that is moving. */
class Visitors {
  moving: string | null = null;
  failed = 0;
  readonly acknowledged: number[] = [];
  readonly #running: Promise<unknown>;
  #next = 0;
  #isStopped = false;

  constructor(shards: Database, names: readonly string[]) {
    const write = async () => {
      while (!this.#isStopped) {
        const number = this.#next++;
        const name =
          (number % 2 === 0 ? this.moving : null) ?? names[(number >> 1) % names.length] ?? "";
        await shards.database(name).sql`INSERT INTO visit VALUES (${number})`.run().then(
          () => this.acknowledged.push(number),
          () => this.failed++,
        );
        await sleep(WRITER_PAUSE_MS);
      }
    };
    this.#running = Promise.all(Array.from({ length: WRITERS }, write));
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#running;
  }
}

/** Stores the cities in the shards and in one file. @returns the names of the databases */
async function load(shards: Database, single: Sqlite.Database): Promise<string[]> {
  const cities = allCities();
  const countries = [...new Set(cities.map(({ country }) => country))].slice(
    0,
    Number(process.argv[2] ?? cities.length),
  );
  const waiting = countries.values();
  const names: string[] = [];
  const work = async () => {
    for (const country of waiting) {
      const own = cities.filter((city) => city.country === country);
      const rows = JSON.stringify(
        own.map(({ cityId, name, population }) => [cityId, name, country, population]),
      );
      const db = shards.database(country.toLowerCase());
      await shards.databases.create(db.databaseName);
      await db.exec(SCHEMA);
      await db.prepare(INSERT).run(rows);
      single.prepare(INSERT).run(rows);
      names.push(db.databaseName);
    }
  };
  await showProgress(Promise.all(Array.from({ length: 8 }, work)), {
    unit: "countries",
    count: () => names.length,
    fraction: () => names.length / countries.length,
  });
  return names;
}

async function rebalance(admin: ShardAdmin, first: TestCluster, visitors: Visitors): Promise<void> {
  const leader = await first.leader();
  let [moved, all] = [0, 1];
  const onProgress = ({ database, step: next, done, total }: MoveProgress) => {
    visitors.moving = database;
    [moved, all] = [next === "clean-up" ? done + 1 : done, total];
    if (done === Math.floor(total / 2) && next === "release") leader.signal("SIGKILL");
  };
  say(
    `halfway through: kill -9 ${leader.pid}, the leader of shard a, which also holds the directory`,
  );
  await showProgress(admin.rebalance({ onProgress, maxPauseMs: 30_000 }), {
    unit: "databases moved",
    count: () => moved,
    fraction: () => moved / all,
  });
  say(`node ${(await first.leader()).id} has taken over from node ${leader.id}`);
}

async function check(
  shards: Database,
  single: Sqlite.Database,
  { acknowledged, failed }: Visitors,
): Promise<boolean> {
  const rows = await gather(shards, { tables: { city: "SELECT * FROM city" }, sql: QUERY });
  const equal = isDeepStrictEqual(rows, single.prepare(QUERY).all());
  const visits = await gather(shards, {
    tables: { visit: "SELECT * FROM visit" },
    sql: "SELECT number FROM visit",
  });
  const stored = new Set(visits.map(({ number }) => number));
  const lost = acknowledged.filter((number) => !stored.has(number)).length;
  const duplicated = visits.length - stored.size;
  showRows(rows.slice(0, 5));
  say(
    `all ${grouped(rows.length)} rows: ${equal ? "the same as" : "DIFFERENT from"} those of one SQLite file`,
  );
  say(
    `${grouped(acknowledged.length)} writes acknowledged, ${lost} lost, ${duplicated} written twice, ${failed} failed`,
  );
  process.stdout.write(
    `\n${JSON.stringify({ acknowledged: acknowledged.length, lost, duplicated, failed, equal })}\n`,
  );
  return equal && lost + duplicated + failed === 0;
}

async function demo(): Promise<boolean> {
  const start = () => TestCluster.start({ directConnections: true });
  step(1, "Two clusters of three nodes, and a database for each country");
  const [a, b] = [await start(), await start()];
  const admin = new ShardAdmin(a.url, PATIENT);
  const showShards = async () =>
    showRows(
      (await admin.status()).shards.map(({ name, databases }) => ({
        shard: name,
        databases: databases?.length,
      })),
    );
  await admin.add("a", a.endpoints);
  await admin.add("b", b.endpoints);
  const shards = connectShards(a.url, PATIENT);
  const single = new Sqlite("").exec(SCHEMA);
  const names = await load(shards, single);
  await showShards();

  step(2, `A third cluster joins while ${WRITERS} writers run, and a leader is killed`);
  const visitors = new Visitors(shards, names);
  const c = await start();
  await admin.add("c", c.endpoints);
  await rebalance(admin, a, visitors);
  await visitors.stop();
  await showShards();

  step(3, "The city names that most countries share, from all shards");
  return check(shards, single, visitors).finally(() =>
    Promise.all([a, b, c].map((cluster) => cluster.stop())),
  );
}

// The clusters' exit handlers kill the nodes and remove their files.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const)
  process.once(signal, () => process.exit(130));
process.exit((await demo()) ? 0 : 1);
