/** An app that knows only its URL, writes the numbers 1, 2, 3 and so on, and reads them back. */

import { setTimeout } from "node:timers/promises";
import { expect } from "vitest";
import { connect, type Database } from "../../../src/client/index.ts";
import { until } from "../../cli/command.ts";

const PACE_MS = 200;
const DEADLINE_MS = 60_000;

export class App {
  url = "";
  /** The SQL function that each write calls, so that a restore needs the extension too. */
  function = "abs";
  /** The last acknowledged number, with the log index of its write. */
  acknowledged = { number: 0, index: 0 };
  /** The last number that the cluster has reported as archived. */
  archived = 0;
  #run: { db: Database; stop: AbortController; ended: Promise<void> } | null = null;
  #failure: unknown = null;

  get db(): Database {
    if (this.#run === null) throw new Error("the app is not running");
    return this.#run.db;
  }

  /** Starts or restarts the app, which must find its writes up to `kept`. */
  async deploy(url = this.url, kept?: number): Promise<void> {
    await this.stop();
    this.url = url;
    const [db, stop] = [connect(url, { deadlineMs: DEADLINE_MS }), new AbortController()];
    const ended = this.#write(db, kept ?? this.acknowledged.number, stop.signal).catch((error) => {
      this.#failure = error;
    });
    this.#run = { db, stop, ended };
    await this.progress();
  }

  async #write(db: Database, kept: number, signal: AbortSignal): Promise<void> {
    await db.exec("CREATE TABLE IF NOT EXISTS writes (number INTEGER PRIMARY KEY, value)");
    const count = () => db.prepare("SELECT count(*) FROM writes").pluck().get();
    let number = Number(await count());
    expect(number, "the writes that the app finds").toBeGreaterThanOrEqual(kept);
    while (!signal.aborted) {
      number += 1;
      const insert = db.prepare(`INSERT INTO writes VALUES (?, ${this.function}(7))`);
      this.acknowledged = { number, index: (await insert.run(number)).index };
      expect(await count(), "the writes that the app reads back").toBe(number);
      await setTimeout(PACE_MS);
    }
  }

  /** Waits for another acknowledged write. @throws if any call of the app has failed */
  async progress(): Promise<void> {
    const before = this.acknowledged;
    const isDone = () => this.acknowledged !== before || this.#failure !== null;
    await until(isDone, () => "the app makes no progress", 2 * DEADLINE_MS);
    this.#requireNoFailure();
  }

  /** @throws if any call of the app has failed */
  async stop(): Promise<void> {
    this.#run?.stop.abort();
    await this.#run?.ended;
    this.#requireNoFailure();
    await this.abandon();
  }

  /** Stops the app in an outage, in which its calls may fail. */
  async abandon(): Promise<void> {
    this.#run?.stop.abort();
    await this.#run?.db.close({ deadlineMs: 0 });
    await this.#run?.ended;
    this.#run = null;
    this.#failure = null;
  }

  #requireNoFailure(): void {
    if (this.#failure !== null) throw new Error("the app has failed", { cause: this.#failure });
  }
}
