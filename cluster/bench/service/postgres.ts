/**
 * A PostgreSQL primary with two standbys and quorum commit, and a pool of 32 connections that
 * prepares every statement.
 */

import { execFileSync } from "node:child_process";
import { appendFileSync, chownSync, existsSync, mkdirSync, readdirSync } from "node:fs";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Kysely, PostgresDialect, type PostgresPool } from "kysely";
import pg from "pg";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { run } from "./machine.ts";
import {
  CREDIT,
  create,
  type Dataset,
  DEBIT,
  type Driver,
  GET_BALANCE,
  kyselyTransfer,
  RECORD,
  type Session,
  seedScript,
  type Tables,
  transfer,
} from "./workloads.ts";

const DEBIAN = "/usr/lib/postgresql";
const STANDBYS = ["s2", "s3"];

/** Vacuum and timed checkpoints are off, because they could start during another system's turn. */
const CONFIGURATION = `
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 256MB
max_wal_size = 4GB
synchronous_commit = on
autovacuum = off
checkpoint_timeout = 1d
`;
const BULK_LOAD =
  "-c wal_level=minimal -c max_wal_senders=0 -c fsync=off -c full_page_writes=off -c session_replication_role=replica";

const WRITES = `${DEBIT.replace("?", "x")}; ${CREDIT.replace("?", "y")}; ${RECORD.replace("?, ?", "x, y")};`;
const FUNCTIONS = `
  CREATE FUNCTION batch(x int, y int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN ${WRITES} END $$;
  CREATE FUNCTION transfer(x int, y int) RETURNS void LANGUAGE plpgsql AS $$ DECLARE funds int; BEGIN
    ${GET_BALANCE.replace("?", "x")} INTO STRICT funds;
    IF funds < 1 THEN RAISE 'insufficient funds'; END IF;
    ${WRITES}
  END $$;`;

/** Returns the directory of PostgreSQL's server programs, or null if they are not installed. */
export function findPostgres(): string | null {
  const versions = existsSync(DEBIAN) ? readdirSync(DEBIAN) : [];
  const debian = versions
    .sort((a, b) => Number(b) - Number(a))
    .map((name) => join(DEBIAN, name, "bin"));
  const places = [...(process.env["PATH"] ?? "").split(delimiter), ...debian];
  const hasServer = (dir: string) =>
    ["initdb", "pg_ctl", "postgres"].every((name) => existsSync(join(dir, name)));
  return places.find(hasServer) ?? null;
}

/** PostgreSQL refuses to run as root. */
function unprivilegedUser(): { uid: number; gid: number } | null {
  if (process.getuid?.() !== 0) return null;
  const id = (flag: string) => Number(execFileSync("id", [flag, "nobody"], { encoding: "utf8" }));
  return { uid: id("-u"), gid: id("-g") };
}

/**
 * Loads the primary, copies it, and starts all three servers. They run until the scratch directory
 * is removed (machine.ts).
 */
export async function startPostgres(
  bin: string,
  dir: string,
  data: Dataset,
  configuration = "",
): Promise<Driver & { readonly pool: pg.Pool }> {
  const user = unprivilegedUser();
  mkdirSync(dir);
  if (user !== null) chownSync(dir, user.uid, user.gid);
  const port = await freePorts(3);
  const address = { host: "127.0.0.1", port, user: "postgres" };
  const as = { ...user, cwd: dir };
  const control = (name: string, ...args: string[]) =>
    run(join(bin, "pg_ctl"), ["-w", "-t", "600", "-D", name, "-l", `${name}.log`, ...args], as);
  const configure = (name: string, text: string) =>
    appendFileSync(join(dir, name, "postgresql.conf"), text);
  const offline = async (options: string, ...scripts: string[]) => {
    await control("s1", "-o", options, "start");
    const client = new pg.Client(address);
    await client.connect();
    for (const script of scripts) await client.query(script);
    await client.end();
    await control("s1", "stop");
  };

  const flags = ["-A", "trust", "-U", "postgres", "-E", "UTF8", "--locale=C", "--no-sync"];
  await run(join(bin, "initdb"), ["-D", "s1", ...flags], as);
  configure("s1", `${CONFIGURATION}${configuration}\nport = ${port}\n`);
  await offline(
    BULK_LOAD,
    seedScript(data, "serial PRIMARY KEY"),
    FUNCTIONS,
    "VACUUM FREEZE account, post",
  );
  // This restart also raises wal_level again, which a standby requires of its copy.
  await offline(
    "-c fsync=off",
    ...STANDBYS.map((name) => `SELECT pg_create_physical_replication_slot('${name}', true)`),
  );
  for (const [at, name] of STANDBYS.entries()) {
    await run(
      "sh",
      ["-c", 'cp -Rp s1 "$0" && rm -r "$0"/pg_replslot/* && touch "$0"/standby.signal', name],
      as,
    );
    const source = `host=127.0.0.1 port=${port} user=postgres application_name=${name}`;
    configure(
      name,
      `port = ${port + at + 1}\nprimary_conninfo = '${source}'\nprimary_slot_name = ${name}\n`,
    );
  }
  configure("s1", `synchronous_standby_names = 'ANY 1 (${STANDBYS})'\n`);
  for (const name of ["s1", ...STANDBYS]) await control(name, "start");

  const pool = new pg.Pool({ ...address, max: 32, idleTimeoutMillis: 0 });
  // An idle connection that fails is replaced.
  pool.on("error", () => {});
  const db = sessionOf(pool);
  const kysely = new Kysely<Tables>({ dialect: new PostgresDialect({ pool: preparing(pool) }) });
  const transaction = async (body: (tx: Session) => Promise<void>) => {
    const client = await pool.connect();
    try {
      await client.query("BEGIN");
      await body(sessionOf(client));
      await client.query("COMMIT");
      client.release();
    } catch (error) {
      client.release(true);
      throw error;
    }
  };
  const interactive = (from: number, to: number) => transaction((tx) => transfer(tx, from, to));
  return {
    ...db,
    pool,
    version: String((await db.all("SHOW server_version"))[0]?.["server_version"]),
    lacks: [],
    transfers: {
      held: interactive,
      rows: interactive,
      procedure: (from, to) => db.run("SELECT transfer(?, ?)", from, to),
      kysely: (from, to) => kysely.transaction().execute((tx) => kyselyTransfer(tx, from, to)),
      batch: (from, to) => db.run("SELECT batch(?, ?)", from, to),
    },
    create: () => transaction(create),
    directories: async () => ["s1", ...STANDBYS].map((name) => join(dir, name, "base")),
    caughtUp: () => caughtUp(pool),
    async maintain() {
      await pool.query("VACUUM account, post");
    },
  };
}

/** Waits until both standbys are in the quorum and have replayed the log. */
async function caughtUp(pool: pg.Pool): Promise<void> {
  const sql =
    "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' AND replay_lsn >= pg_current_wal_flush_lsn()";
  for (const end = performance.now() + 120_000; performance.now() < end; await sleep(10)) {
    if ((await pool.query(sql)).rowCount === STANDBYS.length) return;
  }
  throw new Error("PostgreSQL's standbys did not catch up");
}

const statements = new Map<string, { name: string; text: string }>();

/** Returns a named query, which `pg` prepares once per connection. */
function prepared(sql: string, values: unknown[]): pg.QueryConfig {
  let statement = statements.get(sql);
  if (statement === undefined) {
    let count = 0;
    statement = { name: `s${statements.size}`, text: sql.replaceAll("?", () => `$${++count}`) };
    statements.set(sql, statement);
  }
  return { name: statement.name, text: statement.text, values };
}

function sessionOf(client: pg.Pool | pg.PoolClient): Session {
  const all: Session["all"] = async (sql, ...args) =>
    (await client.query(prepared(sql, args))).rows;
  return { all, run: all };
}

/** Makes Kysely use prepared statements, which its PostgreSQL dialect does not do by itself. */
function preparing(pool: pg.Pool): PostgresPool {
  const connect = async () => {
    const client = await pool.connect();
    const query = (sql: string, args: unknown[]) =>
      client.query(args.length === 0 ? { text: sql } : prepared(sql, args));
    return { query, release: () => client.release() };
  };
  return { connect, end: () => pool.end() } as unknown as PostgresPool;
}
