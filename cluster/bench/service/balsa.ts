/** Three Balsa nodes and their client, both from the `dist` directory of a checkout. */

import { mkdirSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { Kysely } from "kysely";
import type { ProcedureTransaction, Row, TransactionOptions } from "../../../src/client/index.ts";
import { type EmbeddedRole, embed } from "./embedded.ts";
import { run } from "./machine.ts";
import {
  CREDIT,
  create,
  type Dataset,
  DEBIT,
  type Driver,
  kyselyTransfer,
  RECORD,
  type Session,
  seedScript,
  type Tables,
  transfer,
} from "./workloads.ts";

const PROCEDURES = join(import.meta.dirname, "procedures.js");
const RETRYING = { retries: 20 };
const ROW_LOCKS = { ...RETRYING, locking: "rows" } as const;
/** Long enough to scan the large database. */
const DEADLINE_MS = 300_000;

export async function startBalsa(
  root: string,
  dir: string,
  data: Dataset,
  role?: EmbeddedRole,
): Promise<Driver> {
  const load = (name: string) => import(createRequire(join(root, "package.json")).resolve(name));
  const { TestCluster }: typeof import("../../../src/testing/index.ts") =
    await load("balsa/testing");
  const { BalsaDialect } = await load("balsa/kysely");
  const { Database, withRowLocks } = await load("balsa");
  const hasProcedures = "procedures" in Database.prototype;

  await seed(root, dir, data);
  const cluster = await TestCluster.start({
    dir,
    args: ["--read-deadline-ms", `${DEADLINE_MS}`],
    directConnections: true,
    ...(hasProcedures ? { procedures: PROCEDURES } : {}),
  });
  const node = role && (await embed(root, cluster, role, PROCEDURES));
  const db =
    node?.db.with({ deadlineMs: DEADLINE_MS, consistency: "session" }) ??
    cluster.connect({ deadlineMs: DEADLINE_MS });
  const interactive = (options: TransactionOptions) => (from: number, to: number) =>
    db.transaction((tx) => transfer(sessionOf(tx), from, to), options);
  const procedures = hasProcedures
    ? db.procedures<{ transfer(tx: ProcedureTransaction, from: number, to: number): void }>()
    : { transfer: interactive({}) };
  // Created on first use, because the dialect turns on async context tracking.
  let kysely: Kysely<Tables> | null = null;
  const commit = await run("git", ["-C", root, "describe", "--always", "--dirty"]).catch(
    () => "of an unknown commit",
  );
  return {
    ...sessionOf(db),
    version: commit.trim(),
    lacks: [...(hasProcedures ? [] : ["procedures"]), ...(withRowLocks ? [] : ["`withRowLocks`"])],
    transfers: {
      held: interactive({}),
      rows: interactive(ROW_LOCKS),
      procedure: (from, to) => procedures.transfer(from, to),
      kysely(from, to) {
        kysely ??= new Kysely({ dialect: new BalsaDialect({ database: db }) });
        const body = (tx: Kysely<Tables>) => kyselyTransfer(tx, from, to);
        return withRowLocks
          ? withRowLocks(kysely, body, RETRYING)
          : kysely.transaction().execute(body);
      },
      batch: (from, to) =>
        db.batch([
          { sql: DEBIT, args: [from] },
          { sql: CREDIT, args: [to] },
          { sql: RECORD, args: [from, to] },
        ]),
    },
    create: () => db.transaction((tx) => create(sessionOf(tx)), ROW_LOCKS),
    async directories() {
      const leader = await cluster.leader();
      return [leader, ...cluster.nodes.filter((node) => node !== leader)].map((node) => node.dir);
    },
    caughtUp: () => node?.barrier() ?? cluster.caughtUp(DEADLINE_MS),
  };
}

/** Writes a plain SQLite file, and imports it into the nodes' directories. */
async function seed(root: string, dir: string, data: Dataset): Promise<void> {
  mkdirSync(dir);
  const file = join(dir, "seed.db");
  new Sqlite(file)
    .unsafeMode()
    .exec("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA foreign_keys = OFF")
    .exec(seedScript(data, "INTEGER PRIMARY KEY"))
    .close();
  const nodes = [1, 2, 3].flatMap((id) => ["--node", `${id}=${join(dir, `node${id}`)}`]);
  await run(process.execPath, [join(root, "dist/cli/main.js"), "import", file, ...nodes]);
  rmSync(file);
}

interface Preparer {
  prepare(sql: string): {
    all(...args: (string | number)[]): Promise<Row[]>;
    run(...args: (string | number)[]): Promise<unknown>;
  };
}

function sessionOf(db: Preparer): Session {
  return {
    all: (sql, ...args) => db.prepare(sql).all(...args),
    run: (sql, ...args) => db.prepare(sql).run(...args),
  };
}
