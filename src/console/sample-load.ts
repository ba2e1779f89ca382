/**
 * The sample load of `balsa cluster`: it inserts rows into its own table, and checks that no
 * acknowledged row disappears.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Database } from "../client/index.ts";
import { BalsaError } from "../model/errors.ts";
import { messageOf } from "../std/error-message.ts";
import type { SampleLoad } from "./protocol.ts";

const TABLE = "db_console_load";
/**
 * The comment distinguishes this table, which a killed process may have left behind, from a user's
 * table with the same name.
 */
const CREATE = `CREATE TABLE ${TABLE} (id INTEGER PRIMARY KEY /* the console's sample load */)`;
const WRITERS = 4;
/** Each writer pauses this long between writes, which leaves the machine responsive. */
const PAUSE_MS = 15;
const WRITE_DEADLINE_MS = 10_000;
const CHECK_MS = 1_000;
/**
 * Each check looks for this many of the latest rows, so a row is checked again after a failover.
 * Older rows are deleted. Writing this many takes longer than a write's deadline, so no row is
 * deleted before it has been checked.
 */
const KEPT_ROWS = 10_000;
/** How long a pause is remembered. */
const PAUSE_WINDOW_MS = 30_000;

export const NO_LOAD: SampleLoad = {
  ...{ running: false, table: TABLE, error: null },
  ...{ acknowledged: 0, failed: 0, checked: 0, lost: 0, longestPauseMs: 0 },
};

/** One run of the load. */
export class LoadRun {
  /** Resolves when the run has stopped and has tried to drop its table. */
  readonly ended: Promise<void>;
  readonly #db: Database;
  readonly #stop = new AbortController();
  readonly #counts = { ...NO_LOAD };
  /** The ids of the acknowledged rows that must be in the table. */
  readonly #expected = new Set<number>();
  #lastId = 0;
  #acknowledgedAtMs = performance.now();
  /** Recent pauses, each longer than all later ones. */
  #pauses: { readonly endMs: number; readonly ms: number }[] = [];

  private constructor(db: Database) {
    this.#db = db;
    this.ended = this.#run();
  }

  /**
   * @throws BalsaError REFUSED if the name of the table is taken; or the same errors as
   *   `db.transaction`
   */
  static async start(given: Database): Promise<LoadRun> {
    const db = given.with({ deadlineMs: WRITE_DEADLINE_MS });
    await replaceTable(db, CREATE);
    return new LoadRun(db);
  }

  get state(): SampleLoad {
    const running = !this.#stop.signal.aborted;
    const nowMs = performance.now();
    const past = this.#pauses.find(({ endMs }) => nowMs - endMs < PAUSE_WINDOW_MS)?.ms ?? 0;
    const longestPauseMs = Math.round(Math.max(past, running ? nowMs - this.#acknowledgedAtMs : 0));
    return { ...this.#counts, running, longestPauseMs };
  }

  stop(): void {
    this.#stop.abort();
  }

  async #run(): Promise<void> {
    const writers = Array.from({ length: WRITERS }, () =>
      this.#repeat(PAUSE_MS, () => this.#write()),
    );
    await Promise.all([...writers, this.#repeat(CHECK_MS, () => this.#check())]);
    await this.#check().catch(this.#note);
    await replaceTable(this.#db, null).catch(this.#note);
  }

  async #repeat(pauseMs: number, step: () => Promise<void>): Promise<void> {
    const { signal } = this.#stop;
    while (!signal.aborted) {
      await step().catch(this.#note);
      await sleep(pauseMs, null, { signal }).catch(() => {});
    }
  }

  readonly #note = (error: unknown): void => {
    this.#counts.error = messageOf(error);
  };

  async #write(): Promise<void> {
    const id = ++this.#lastId;
    try {
      await this.#db.prepare(`INSERT INTO ${TABLE} VALUES (?)`).run(id);
    } catch (error) {
      this.#counts.failed += 1;
      throw error;
    }
    this.#expected.add(id);
    this.#counts.acknowledged += 1;
    this.#counts.error = null;
    const endMs = performance.now();
    const ms = endMs - this.#acknowledgedAtMs;
    this.#acknowledgedAtMs = endMs;
    const longer = this.#pauses.filter(
      (pause) => pause.ms > ms && endMs - pause.endMs < PAUSE_WINDOW_MS,
    );
    this.#pauses = [...longer, { endMs, ms }];
  }

  async #check(): Promise<void> {
    const { acknowledged } = this.#counts;
    const expected = [...this.#expected];
    const oldest = this.#lastId - KEPT_ROWS;
    const found = new Set((await this.#db.prepare(`SELECT id FROM ${TABLE}`).raw().all()).flat());
    for (const id of expected) {
      if (!found.has(id)) this.#counts.lost += 1;
      if (!found.has(id) || id < oldest) this.#expected.delete(id);
    }
    this.#counts.checked = acknowledged;
    if (oldest > 1) await this.#db.prepare(`DELETE FROM ${TABLE} WHERE id < ?`).run(oldest);
  }
}

/** Drops the load's table if it exists, and then runs `create`. */
function replaceTable(db: Database, create: string | null): Promise<void> {
  return db.transaction(
    async (tx) => {
      const found = await tx.sql<{
        sql: string;
      }>`SELECT sql FROM sqlite_schema WHERE name = ${TABLE} COLLATE NOCASE`.get();
      if (found !== undefined && found.sql !== CREATE) {
        throw new BalsaError(
          "REFUSED",
          `the sample load needs the name ${TABLE}: rename the table that has it`,
        );
      }
      if (found !== undefined) await tx.exec(`DROP TABLE ${TABLE}`);
      if (create !== null) await tx.exec(create);
    },
    { retries: 3 },
  );
}
