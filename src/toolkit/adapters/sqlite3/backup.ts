/** The `Backup` class of the `sqlite3` package, on top of an export. */

import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { open, rename, rm } from "node:fs/promises";
import { Worker } from "node:worker_threads";
import { resolvePeer } from "../../../client/adapter/peer-packages.ts";
import { Databases } from "../../../client/database/databases.ts";
import { readFromCluster } from "../../../client/database/load-database.ts";
import type { Database } from "../../../client/index.ts";
import { BalsaError } from "../../../model/errors.ts";
import { PRIVATE_FILE, writeFully } from "../../../std/files.ts";
import { driverError, toDriverError } from "./errors.ts";
import { respond, type Scheduler } from "./scheduler.ts";

/** It runs in a thread without the preload, which would refuse to open the file. */
const DROP_OWN_TABLES = `
  const { driver, path } = require("node:worker_threads").workerData;
  const db = new (require(driver))(path);
  db.exec("PRAGMA journal_mode = DELETE; PRAGMA foreign_keys = OFF; PRAGMA secure_delete = ON");
  const own = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB 'balsa_*'";
  for (const name of db.prepare(own).pluck().all()) db.exec("DROP TABLE " + name);
  db.close();`;

/** A copy of a database into a local file, as returned by `Database.backup`. */
export class Backup extends EventEmitter {
  completed = false;
  failed = false;
  /** The pages of the copy, and how many of them are missing. Both are -1 until it is complete. */
  pageCount = -1;
  remaining = -1;
  readonly #scheduler: Scheduler;
  readonly #copy: () => Promise<number>;
  #pending = 0;
  #isFinished = false;
  #last: Promise<unknown> = Promise.resolve();

  /** Use `Database.backup` to create an instance. @internal */
  constructor(scheduler: Scheduler, copy: () => Promise<number>) {
    super();
    this.#scheduler = scheduler;
    this.#copy = copy;
  }

  /** Whether no call is pending. */
  get idle(): boolean {
    return this.#pending === 0;
  }

  /**
   * Copies the whole database, unless `pages` is 0. The callback receives whether the copy is
   * complete, or the error.
   *
   * @example
   * new Database("app.db").backup("copy.db").step(-1, (error, done) => console.log(error ?? done));
   */
  step(pages: number, callback?: (error: Error | null, completed: boolean) => void): this {
    return this.#enqueue(callback, async () => {
      if (this.#isFinished) throw driverError("MISUSE", "Backup is already finished");
      if (pages === 0) return;
      this.#isFinished = true;
      this.pageCount = await this.#copy();
      this.remaining = 0;
      this.completed = true;
    });
  }

  /**
   * Ends the backup after its pending steps. Unless it is complete, it has then failed.
   *
   * @example
   * new Database("app.db").backup("copy.db").step(-1).finish(() => console.log("finished"));
   */
  finish(callback?: (error: Error | null) => void): this {
    return this.#enqueue(callback, async () => {
      this.#isFinished = true;
    });
  }

  /** A call follows the database's earlier calls, and delays `close`, but not other statements. */
  #enqueue(callback: Parameters<Backup["step"]>[1], work: () => Promise<void>): this {
    this.#pending += 1;
    const run = async () => {
      const error = await work().then(() => null, toDriverError);
      this.#pending -= 1;
      this.failed = this.#isFinished && !this.completed;
      // Applications poll `failed`, and would crash on an `error` event without a listener.
      if (callback !== undefined || this.listenerCount("error") > 0)
        respond(this, callback, error, this.completed);
      else if (error !== null) process.emitWarning(`backup() has failed: ${error.message}`);
    };
    this.#scheduler.schedule(() =>
      this.#scheduler.executeBeside(() => {
        this.#last = this.#last.then(run);
        return this.#last;
      }),
    );
    return this;
  }
}

/** Replaces the file with a plain copy of the database, and returns the number of its pages. */
export async function copyToFile(db: Database, target: string): Promise<number> {
  const driver = resolvePeer("better-sqlite3");
  if (driver === null)
    throw new BalsaError(
      "REFUSED",
      "backup() needs better-sqlite3: install it, or use balsa export",
    );
  const path = `${target}.${randomUUID()}.part`;
  const file = await open(path, "wx+", PRIVATE_FILE);
  try {
    const write = async (part: Uint8Array, [offset = 0]: readonly number[]) => {
      if (offset === 0) await file.truncate();
      await writeFully(file, part, offset);
    };
    const [client, options] = Databases.partsOf(db.databases);
    const read = { database: db.databaseName, bytes: 0, onProgress() {} };
    await readFromCluster(client, read, options, { hasFailed: false, write });
    const thread = { eval: true, execArgv: [], env: {}, workerData: { driver, path } };
    await once(new Worker(DROP_OWN_TABLES, thread), "exit");
    const { buffer: header } = await file.read(Buffer.alloc(32), 0, 32, 0);
    // SQLite would apply the journal of an earlier file to the new one.
    for (const suffix of ["-wal", "-journal"]) await rm(target + suffix, { force: true });
    await rename(path, target);
    return header.readUInt32BE(28);
  } finally {
    await file.close();
    await rm(path, { force: true });
  }
}
