/**
 * The checks of hooks.c. They use no test runner, so that a process with sanitizers can run them
 * too.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import { Worker } from "node:worker_threads";
import Database from "better-sqlite3";
import { EVENT, Hooks } from "../../../src/engine/shared/sqlite/hooks.ts";

const MAX = 2n ** 63n - 1n;
const NOW_MS = Date.UTC(2001, 1, 3, 4, 5, 6, 7);
const TIMES = "SELECT datetime('now', 'subsec') || ' ' || time('12:00', 'localtime')";
const FIXED = "2001-02-03 04:05:06.007 12:00:00";
const SYSTEM = /^20[2-9]\d-.* 17:30:00$/;
const SCHEMA = `
  CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, u UNIQUE);
  CREATE TABLE child (id INTEGER PRIMARY KEY REFERENCES t (u) ON UPDATE CASCADE);
  CREATE TABLE source (a);
  CREATE TRIGGER brief AFTER INSERT ON source BEGIN INSERT INTO t VALUES (new.a, NULL); DELETE FROM t WHERE u IS NULL; END;
  CREATE VIRTUAL TABLE f USING fts5(x);
  CREATE VIRTUAL TABLE r USING rtree(id, low, high);
  CREATE TEMP TABLE scratch (a);
  INSERT INTO t VALUES (1, 1);
  INSERT INTO child VALUES (1)`;

interface Subject {
  readonly database: Database.Database;
  readonly hooks: Hooks;
  ask(sql: string): unknown;
}

function eventsOf({ database, hooks }: Subject, sql: string): string[] {
  database.exec(`BEGIN; ${sql}; ROLLBACK`);
  hooks.collect();
  return Object.entries(EVENT).flatMap(([name, event]) => (hooks.take(event) ? [name] : []));
}

export const HOOKS_CHECKS: {
  readonly [title: string]: (subject: Subject) => void | Promise<void>;
} = {
  "a fixed clock sets the time and the time zone until it is released"({ hooks, ask }) {
    assert.match(`${ask(TIMES)}`, SYSTEM);
    hooks.setClock(NOW_MS);
    assert.equal(ask(TIMES), FIXED);
    hooks.setClock(null);
    assert.match(`${ask(TIMES)}`, SYSTEM);
  },

  async "a fixed clock does not affect other threads"({ hooks }) {
    const binding = createRequire(import.meta.url).resolve("better-sqlite3");
    const code = `
      const { parentPort, workerData: [binding, sql] } = require("node:worker_threads");
      parentPort.postMessage(new (require(binding))(":memory:").prepare(sql).pluck().get())`;
    hooks.setClock(NOW_MS);
    const worker = new Worker(code, { eval: true, execArgv: [], workerData: [binding, TIMES] });
    const [[answer]] = await Promise.all([once(worker, "message"), once(worker, "exit")]);
    assert.match(answer, SYSTEM);
  },

  "only a statement that asks for the time counts as reading the clock"(subject) {
    subject.hooks.setClock(NOW_MS);
    assert.deepEqual(eventsOf(subject, "SELECT date('2020-01-01', 'localtime')"), []);
    assert.deepEqual(eventsOf(subject, "SELECT CURRENT_DATE"), ["readClock"]);
    assert.equal(subject.hooks.clockReads, 1);
  },

  "the largest rowid is reported however a row gets it"(subject) {
    for (const sql of [
      `INSERT INTO t VALUES (${MAX}, 2)`,
      `UPDATE t SET id = ${MAX}`,
      `UPDATE t SET u = ${MAX}`,
      `INSERT INTO t VALUES (2, 1) ON CONFLICT DO UPDATE SET id = ${MAX}`,
      `REPLACE INTO t VALUES (${MAX}, 2), (7, 2)`,
      `INSERT INTO source VALUES (${MAX})`,
      `INSERT INTO f (rowid, x) VALUES (${MAX}, 'x')`,
      `INSERT INTO r VALUES (${MAX}, 0, 1)`,
      `INSERT INTO sqlite_sequence (rowid, name) VALUES (${MAX}, 'x')`,
      `UPDATE sqlite_sequence SET rowid = ${MAX - 1n}`,
    ]) {
      assert.deepEqual(eventsOf(subject, sql), ["wroteLargestRowid"], sql);
    }
  },

  "other writes are not reported"(subject) {
    for (const sql of [
      `INSERT INTO t VALUES (${MAX - 1n}, 2)`,
      "UPDATE sqlite_sequence SET seq = 5",
      "INSERT INTO t (u) VALUES (2)",
      `INSERT INTO scratch (rowid) VALUES (${MAX})`,
    ])
      assert.deepEqual(eventsOf(subject, sql), [], sql);
  },

  "last_insert_rowid() can be set to any 64-bit value"({ hooks, ask }) {
    for (const rowid of [0n, MAX, -MAX - 1n]) {
      hooks.setRowid(rowid);
      assert.equal(ask("SELECT last_insert_rowid()"), rowid);
    }
  },

  "the functions fail without the key, and have no effect"({ hooks, ask }) {
    hooks.setClock(NOW_MS);
    for (const key of ["0", "1", "NULL", "''", "x'00'", "1e300"]) {
      for (const call of [`take_events(${key})`, `set_clock(${key}, 5)`, `set_rowid(${key}, 5)`])
        assert.throws(() => ask(`SELECT balsa_${call}`), /reserved for Balsa/);
    }
    assert.equal(ask(TIMES), FIXED);
    assert.equal(ask("SELECT last_insert_rowid()"), 1n);
  },
};

/** Runs a check on a new connection. The process must be in the time zone Asia/Kolkata. */
export async function runHooksCheck(title: string, binary?: string): Promise<void> {
  const database = new Database(":memory:").defaultSafeIntegers(true).exec(SCHEMA);
  const hooks = new Hooks(database, binary);
  try {
    const ask = (sql: string) => database.prepare(sql).pluck().get();
    await HOOKS_CHECKS[title]?.({ database, hooks, ask });
  } finally {
    hooks.setClock(null);
    database.close();
  }
}
