/** Balsa and PostgreSQL for `longWrites`: three nodes, and a database for each customer. */

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import type { Database } from "../../src/client/index.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { embed } from "./service/embedded.ts";
import { scratchDirectory } from "./service/machine.ts";
import { startPostgres } from "./service/postgres.ts";
import { datasetOfSize } from "./service/workloads.ts";

/** A way to reach the databases, with default settings. Each statement has one parameter. */
export interface Path {
  write(database: string, sql: string, arg: number): Promise<unknown>;
  read(database: string, sql: string, arg: number): Promise<unknown>;
}

export interface Change {
  /** Several statements run in a transaction. */
  readonly statements: readonly string[];
  /** Whether Balsa is told that it is `longRunning`. */
  readonly isDeclared: boolean;
}

export interface System {
  readonly paths: { readonly [name: string]: Path };
  create(database: string): Promise<unknown>;
  change(database: string, change: Change): Promise<unknown>;
  /** Waits until all nodes have finished the writes that were acknowledged before the call. */
  caughtUp(): Promise<void>;
}

/** Registers a clean-up. They run in reverse order. */
export type Defer = (stop: () => Promise<unknown>) => void;

const ROOT = join(import.meta.dirname, "../..");
const LIMIT_MS = 600_000;
const POLL_MS = 200;
/** The size of a pool. The primary serves two pools for each of 41 databases. */
const CONNECTIONS = 4;
const MAX_CONNECTIONS = "max_connections = 400";

export async function balsa(defer: Defer): Promise<System> {
  const cluster = await TestCluster.start({ directConnections: true });
  defer(() => cluster.stop());
  const node = await embed(ROOT, cluster, "follower");
  defer(() => node.close());
  const leader = cluster.connect({ endpoints: [cluster.node(1).endpoint], discover: false });
  const operator = cluster.connect({ deadlineMs: LIMIT_MS, totalMs: LIMIT_MS });
  const pathOf = (db: Database): Path => ({
    write: (database, sql, arg) => db.database(database).prepare(sql).run(arg),
    read: (database, sql, arg) => db.database(database).prepare(sql).all(arg),
  });
  return {
    paths: { leader: pathOf(leader), "embedded follower": pathOf(node.db) },
    create: (database) => operator.databases.create(database),
    change(database, { statements, isDeclared: longRunning }) {
      const db = operator.database(database);
      if (statements.length === 1) return db.exec(statements.join(), { longRunning });
      return db.transaction(
        async (tx) => {
          for (const sql of statements) await tx.exec(sql);
        },
        { longRunning },
      );
    },
    async caughtUp() {
      const { commitIndex } = await cluster.admin.leader();
      await until(async () => {
        const { nodes } = await cluster.admin.status();
        return nodes.every(
          ({ status }) =>
            (status?.appliedIndex ?? -1) >= commitIndex && status?.longWrite === undefined,
        );
      });
    },
  };
}

/** The path of the standby writes to the primary, and its reads may be stale. */
export async function postgres(bin: string, defer: Defer): Promise<System> {
  const scratch = scratchDirectory();
  defer(scratch.remove);
  const dir = join(scratch.dir, "postgres-1");
  const { pool: admin } = await startPostgres(bin, dir, datasetOfSize(1), MAX_CONNECTIONS);
  defer(() => admin.end());
  const primary = Number(admin.options.port);
  /** Writes and reads have their own pools, so that no read queues behind a slow commit. */
  const poolsOn = (port: number) => {
    const pools = new Map<string, pg.Pool>();
    defer(() => Promise.all([...pools.values()].map((pool) => pool.end())));
    return (database: string, sql: string, ...args: number[]) => {
      let pool = pools.get(database);
      if (pool === undefined) {
        pool = new pg.Pool({ ...admin.options, port, database, max: CONNECTIONS });
        // An idle connection that fails is replaced.
        pool.on("error", () => {});
        pools.set(database, pool);
      }
      return pool.query(sql.replace("?", "$$1"), args);
    };
  };
  const write = poolsOn(primary);
  return {
    paths: {
      primary: { write, read: poolsOn(primary) },
      standby: { write, read: poolsOn(primary + 1) },
    },
    create: (database) => admin.query(`CREATE DATABASE ${database}`),
    // The statements of one query are a transaction.
    change: (database, { statements }) => write(database, statements.join(";")),
    async caughtUp() {
      const { rows } = await admin.query("SELECT pg_current_wal_flush_lsn() AS lsn");
      const sql =
        "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' AND replay_lsn >= $1";
      await until(async () => (await admin.query(sql, [rows[0].lsn])).rowCount === 2);
    },
  };
}

async function until(isDone: () => Promise<boolean>): Promise<void> {
  for (const end = performance.now() + LIMIT_MS; performance.now() < end; await sleep(POLL_MS)) {
    if (await isDone()) return;
  }
  throw new Error("the followers did not catch up");
}
