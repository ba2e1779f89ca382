/** Adds a job whenever a cron pattern is due. Any number of instances can run the same schedule. */

import { Cron } from "croner";
import type { Database } from "../client/index.ts";
import { checkNames } from "../model/option-names.ts";
import { messageOf } from "../std/error-message.ts";
import { Alarm, ERROR_PAUSE_MS } from "./alarm.ts";
import { checkText, invalid, resolveJob, type ScheduleOptions } from "./job-options.ts";
import * as sql from "./job-tables.ts";

/** Log time is read at least this often, because local timers drift and stop while the machine is suspended. */
const SLEEP_MS_MAX = 600_000;

export class Schedule {
  readonly id: string;
  readonly #db: Database;
  readonly #cron: Cron;
  readonly #job: ReturnType<typeof resolveJob> & { readonly name: string };
  readonly #alarm = new Alarm();
  #isStopping = false;

  constructor(db: Database, name: string, pattern: string, options: ScheduleOptions) {
    checkNames("schedule", options, ["timezone", "payload", "id", "priority", "maxAttempts"]);
    const { id = name, timezone = "UTC", payload = null } = options;
    this.#db = db;
    this.#job = { name: checkText("name", name), ...resolveJob({ ...options, payload }) };
    this.id = checkText("id", id);
    this.#cron = parsePattern(checkText("pattern", pattern), checkText("timezone", timezone));
  }

  /** Runs until `stop` is called. Never rejects. */
  async run(onError: (error: unknown) => void): Promise<void> {
    let next: Run | null = null;
    while (!this.#isStopping) {
      let delayMs = ERROR_PAUSE_MS;
      try {
        const { lastAt, now } = await this.#advance(next);
        const runAt = this.#cron.nextRun(new Date(lastAt))?.getTime();
        if (runAt === undefined) return;
        next = { lastAt, runAt };
        delayMs = Math.min(runAt - now, SLEEP_MS_MAX);
      } catch (error) {
        onError(error);
      }
      if (!this.#isStopping) await this.#alarm.sleep(delayMs);
    }
  }

  stop(): void {
    this.#isStopping = true;
    this.#alarm.wake();
  }

  /** Adds the job for `run` if it is due and no other instance has added it, and returns the schedule's state. */
  async #advance(run: Run | null): Promise<ScheduleState> {
    const { id } = this;
    const statements = [
      { sql: sql.REGISTER_SCHEDULE, args: { id } },
      ...(run === null
        ? []
        : [
            { sql: sql.ADD_SCHEDULED, args: { id, ...run, ...this.#job } },
            { sql: sql.ADVANCE_SCHEDULE, args: { id, ...run } },
          ]),
      { sql: sql.READ_SCHEDULE, args: { id } },
    ];
    const results = await sql.withJobTables(this.#db, () => this.#db.batch<object>(statements));
    return results.at(-1)?.rows[0] as ScheduleState;
  }
}

/** The first run after the schedule last added a job. */
interface Run {
  readonly lastAt: number;
  readonly runAt: number;
}

interface ScheduleState {
  readonly lastAt: number;
  readonly now: number;
}

function parsePattern(pattern: string, timezone: string): Cron {
  try {
    new Intl.DateTimeFormat("en", { timeZone: timezone }).format();
  } catch {
    throw invalid("timezone", `must be an IANA time zone such as Europe/Lisbon, not ${timezone}`);
  }
  try {
    // Croner would treat it as a single date.
    if (pattern.includes(":")) throw new Error("to run a job once, add it with runAt");
    const cron = new Cron(pattern, { timezone });
    if (cron.nextRun() === null) throw new Error("it matches no future time");
    return cron;
  } catch (error) {
    throw invalid("pattern", `is not a valid cron pattern: ${messageOf(error)}`);
  }
}
