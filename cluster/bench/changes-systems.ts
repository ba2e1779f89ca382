/** Balsa's change feed and PostgreSQL's logical replication, for the metric `changes`. */

import { randomUUID } from "node:crypto";
import { join } from "node:path";
import pg from "pg";
import { TestCluster } from "../../src/testing/cluster.ts";
import type { Defer } from "./long-writes-systems.ts";
import { scratchDirectory } from "./service/machine.ts";
import { startPostgres } from "./service/postgres.ts";
import { ORM_INSERT, SMALL, seedScript } from "./service/workloads.ts";

export interface FeedSystem {
  /** One call of `ormInsert`. */
  insert(): Promise<unknown>;
  /** Follows `comment` from now on, another table, or none. */
  follow(table: "comment" | "event" | null): Promise<void>;
  /**
   * Reads the changes since `follow`, decodes their rows, and counts them.
   * @returns a function that stops it
   */
  consume(received: (count: number) => void): Promise<() => Promise<unknown>>;
  /** Calls `changed` for each result of a live query of the comments, if the system has those. */
  watch?(changed: () => void): () => Promise<unknown>;
}

const commentArgs = () => [randomUUID(), 1 + Math.floor(Math.random() * SMALL.posts), SMALL.body];

export async function balsa(defer: Defer): Promise<FeedSystem> {
  const cluster = await TestCluster.start({ directConnections: true });
  defer(() => cluster.stop());
  const [db, consumer] = [cluster.connect({ deadlineMs: 60_000 }), cluster.connect()];
  await db.exec(seedScript(SMALL, "INTEGER PRIMARY KEY"));
  const insert = db.prepare(ORM_INSERT);
  let cursor: string | null = null;
  const inBackground = <T>(items: AsyncIterableIterator<T>, use: (item: T) => void) => {
    const loop = (async () => {
      for await (const item of items) use(item);
    })();
    return () => Promise.all([items.return?.(), loop]);
  };
  return {
    insert: () => insert.all(...commentArgs()),
    async follow(table) {
      await db.changes.unfollow();
      if (table !== null) await db.changes.follow([table]);
      ({ cursor } = await db.changes.status());
    },
    consume: async (received) =>
      inBackground(consumer.changes.since(cursor), ({ changes }) => received(changes.length)),
    watch: (changed) => inBackground(consumer.sql`SELECT max(rowid) FROM comment`.watch(), changed),
  };
}

export async function postgres(bin: string, defer: Defer): Promise<FeedSystem> {
  const scratch = scratchDirectory();
  defer(scratch.remove);
  const dir = join(scratch.dir, "postgres-1");
  const { pool, all } = await startPostgres(bin, dir, SMALL, "wal_level = logical");
  defer(() => pool.end());
  let slots = 0;
  return {
    insert: () => all(ORM_INSERT, ...commentArgs()),
    async follow(table) {
      await pool.query("DROP PUBLICATION IF EXISTS feed");
      await pool.query(`SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
        WHERE slot_type = 'logical' AND NOT active`);
      if (table === null) return;
      await pool.query(`CREATE PUBLICATION feed FOR TABLE ${table}`);
      await pool.query(`SELECT pg_create_logical_replication_slot('f${++slots}', 'pgoutput')`);
    },
    async consume(received) {
      const client = new pg.Client({ ...pool.options, replication: "database" } as pg.ClientConfig);
      client.on("error", () => {});
      await client.connect();
      client.connection.on("copyData", ({ chunk }: { chunk: Buffer }) => {
        if (decodeInsert(chunk) !== null) received(1);
      });
      const options = "proto_version '1', publication_names 'feed'";
      client.query(`START_REPLICATION SLOT f${slots} LOGICAL 0/0 (${options})`).catch(() => {});
      return () => client.end();
    },
  };
}

/** Decodes the row of a WAL message that has one of pgoutput's inserts. */
function decodeInsert(message: Buffer): object | null {
  if (message.toString("latin1", 0, 1) !== "w" || message.toString("latin1", 25, 26) !== "I")
    return null;
  const row: { [column: string]: string } = {};
  let at = 33;
  for (const column of ["id", "post", "body", "at"]) {
    const end = at + 5 + message.readInt32BE(at + 1);
    row[column] = message.toString("utf8", at + 5, end);
    at = end;
  }
  return row;
}
