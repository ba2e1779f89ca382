// A child process with toy engines, for testing process management. Batches, payloads and
// statements are plain SQL text, and chunks are JSON. It uses the real writer and reader loops.
// With --no-readers, it fails to start as a reader.

import { join } from "node:path";
import Database from "better-sqlite3";
import { runReader } from "../../../src/engine/reader/reader-main.ts";
import { takeWriterLock } from "../../../src/engine/shared/data-dir/writer-lock.ts";
import { awaitRole } from "../../../src/engine/shared/ipc/child-role.ts";
import { runWriter } from "../../../src/engine/writer/writer-main.ts";

const CHUNK_ROWS = 1_000;

function failure(error) {
  const { code = "INTERNAL", message } = error;
  return { code, message, outcome: "not-applied", statementIndex: 0, facts: {} };
}

function openWriter() {
  const database = new Database(join(given.dir, "main.db"));
  database.pragma("journal_mode = WAL");
  database.pragma("wal_autocheckpoint = 0");
  database.exec("CREATE TABLE IF NOT EXISTS toy_state (name TEXT PRIMARY KEY, value INTEGER)");
  const set = database.prepare("INSERT OR REPLACE INTO toy_state VALUES (?, ?)");
  const get = (name) =>
    database.prepare("SELECT value FROM toy_state WHERE name = ?").pluck().get(name) ?? 0;
  const begin = () => database.inTransaction || database.exec("BEGIN IMMEDIATE");
  const commit = ({ index, term }) => {
    begin();
    set.run("applied", index);
    set.run("term", term);
    database.exec("COMMIT");
  };
  let cacheBytes = [];
  return {
    namedUsage() {
      const memoryBytes = cacheBytes.shift();
      return memoryBytes && { diskBytes: 0, memoryBytes, keptWals: 0, pinned: [] };
    },
    state: {
      appliedIndex: get("applied"),
      appliedTerm: get("term"),
      timeMs: 0,
      configuration: null,
    },
    execute(job) {
      const { batch } = job.action;
      const text = Buffer.from(batch).toString();
      if (text === "crash") process.abort();
      if (text === "-- open and close many databases") cacheBytes = [2 ** 40, 1];
      if (text === "count unsent reports")
        return { kind: "answer", result: Buffer.from(`${cacheBytes.length}`), index: 0 };
      if (text === "fault") throw Object.assign(new Error("disk full"), { code: "SQLITE_FULL" });
      if (text === "") {
        const { session, sequence, acknowledgedThrough, timeMs, seed } = job;
        const facts = { session, sequence, acknowledgedThrough, timeMs, seed };
        return { kind: "answer", result: Buffer.from(JSON.stringify(facts)), index: 7 };
      }
      begin();
      try {
        database.exec(text);
        return { kind: "proposal", payload: batch, result: Buffer.from(`did ${job.id}`) };
      } catch (error) {
        return { kind: database.inTransaction ? "failure" : "broken", failure: failure(error) };
      }
    },
    apply(entries) {
      begin();
      for (const entry of entries) {
        if (entry.kind === "command") database.exec(Buffer.from(entry.payload).toString());
      }
      const last = entries.at(-1);
      commit(last);
      const { index, term } = last;
      const detail = "an injected difference";
      const mismatch = term === 666 ? { index, expected: 1, found: 2, detail } : null;
      return { last: { index, term }, mismatch };
    },
    commit(last, committed) {
      commit(last);
      committed();
    },
    walSize() {
      if (database.inTransaction) return { all: 0, uncopied: 0 };
      const [row] = database.pragma("wal_checkpoint(NOOP)");
      return { all: row.log * 4096, uncopied: (row.log - row.checkpointed) * 4096 };
    },
    checkpoint() {
      if (!database.inTransaction) database.pragma("wal_checkpoint(PASSIVE)");
    },
    detectChange() {},
    shutDown: () => true,
    close() {
      if (database.inTransaction) database.exec("ROLLBACK");
      database.close();
    },
  };
}

/** A seal that detects nothing. */
const NO_SEAL = {
  break: () => ({ kind: "unsealed" }),
  opened() {},
  checkSameFile() {},
  note() {},
  close(engine) {
    engine.close();
    return "";
  },
};

function openReader() {
  const database = new Database(join(given.dir, "main.db"), { readonly: true });
  let rows = null;
  const next = () => {
    const taken = [];
    while (taken.length < CHUNK_ROWS) {
      const { value, done } = rows.next();
      if (done) {
        rows = null;
        return { bytes: Buffer.from(JSON.stringify(taken)), done: true };
      }
      taken.push(value);
    }
    return { bytes: Buffer.from(JSON.stringify(taken)), done: false };
  };
  return {
    appliedIndex: 0,
    start(statement) {
      const text = Buffer.from(statement).toString();
      if (text === "crash") process.abort();
      if (text === "pid") return { bytes: Buffer.from(String(process.pid)), done: true };
      rows = database.prepare(text).raw().iterate();
      return next();
    },
    next,
    stop() {
      rows.return();
      rows = null;
    },
    hold: () => database.exec("BEGIN"),
    release: () => database.inTransaction && database.exec("COMMIT"),
    close: () => database.close(),
  };
}

const given = awaitRole();
if (given.role === "writer") {
  const takeLock = (onSlow) => takeWriterLock(given.dir, given.lockWaitMs, onSlow);
  await runWriter(given, { takeLock, open: openWriter, seal: NO_SEAL });
} else {
  if (process.argv.includes("--no-readers")) throw new Error("no luck");
  runReader(openReader);
}
